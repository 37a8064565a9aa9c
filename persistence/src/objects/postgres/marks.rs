//! Crash marks and circuit breakers in PostgreSQL. [`crate::objects::marks`] explains them.
//!
//! The table `begun_work` has a row for each scope from its `Begin` to its `End`. The table `crash_marks` has a row for
//! each watched key, with the number of its marks.

use super::late::LateGroup;
use super::{PostgresObjectStore, each, fenced};
use crate::objects::marks::{Cursor, Entry, MARKS_KEPT_MS, MAX_SURVEYED, MarkStore, MarkWrite, Marked, Scope, Survey};
use crate::objects::messages::Routine;
use crate::objects::{Error, columns};
use crate::postgres::TableGroup;
use async_trait::async_trait;
use sqlx::query_as;

pub(super) const TABLES: LateGroup = LateGroup {
    group: TableGroup::new(
        "crash_marks_versions",
        &[(1, "crash marks", include_str!("../../../migrations/objects_postgres/marks_0001.sql"))],
    ),
    tables: &["begun_work", "crash_marks"],
    views: &[],
    trigger: None,
    add_columns: &[],
};

pub(super) const BREAKERS: LateGroup = LateGroup {
    group: TableGroup::new(
        "breakers_versions",
        &[(1, "circuit breakers", include_str!("../../../migrations/objects_postgres/breakers_0001.sql"))],
    ),
    tables: &["breakers"],
    views: &[],
    trigger: None,
    add_columns: &[],
};

/// The name that write_marks.sql has for `entry`.
const fn action(entry: &Entry) -> &'static str {
    match entry {
        Entry::Begin => "begin",
        Entry::End => "end",
        Entry::Mark(..) => "mark",
        Entry::Forget(_) => "forget",
    }
}

/// The number of marks that `entry` sets, or 0.
const fn mark_count(entry: &Entry) -> i32 {
    if let Entry::Mark(_, marks) = entry { marks.cast_signed() } else { 0 }
}

#[async_trait]
impl MarkStore for PostgresObjectStore {
    async fn survey(&self, namespace: &str, scopes: &[&Scope]) -> Result<Vec<Survey>, Error> {
        // For each scope, the statement returns whether it has begun, whether any key is watched, and the marked keys
        // with their counts.
        let statement = query_as(include_str!("survey.sql"))
            .bind(namespace)
            .bind(each(scopes, |it| it.fence.shard.cast_signed()))
            .bind(each(scopes, |it| it.work.as_str()))
            .bind(each(scopes, |it| &*it.kind))
            .bind(i64::from(MAX_SURVEYED));

        let survey = |(is_begun, is_watched, keys, marks): (bool, bool, Vec<String>, Vec<i32>)| {
            let marks = keys.into_iter().zip(marks).map(|(key, marks)| (key.into(), marks.unsigned_abs()));
            Survey { is_begun, is_watched, marks: marks.collect() }
        };
        Ok(self.run_on(&self.marks, &self.readers, statement, 0).await?.into_iter().map(survey).collect())
    }

    async fn watch_alarms(
        &self,
        namespace: &str,
        scope: &Scope,
        after: Option<&Cursor>,
        limit: u32,
    ) -> Result<Option<Cursor>, Error> {
        // The statement takes one page of alarms, in the order of due time and key. It gives each key a row in
        // `crash_marks`, or extends the expiry of the row that the key has.
        let (due, key) = after.map_or(("-infinity", ""), |it| (&it.due, &it.key));
        let statement = query_as(include_str!("watch_alarms.sql"))
            .bind(namespace)
            .bind(scope.work.as_str())
            .bind(&*scope.kind)
            .bind(scope.fence.shard.cast_signed())
            .bind(due)
            .bind(key)
            .bind(i64::from(limit))
            .bind(MARKS_KEPT_MS);
        Ok(self.run_on(&self.marks, &self.writers, statement, 0).await?.pop().map(|(due, key)| Cursor { due, key }))
    }

    async fn write_marks(&self, namespace: &str, writes: &[&MarkWrite]) -> Result<Vec<Marked>, Error> {
        // The statement checks each fence, and applies the entries whose fence is confirmed. It returns two flags for
        // each entry. The first says whether the fence was confirmed. The second is `false` if the entry marks a key
        // that is not watched.
        let statement = fenced(include_str!("write_marks.sql"), namespace, &each(writes, |(scope, _)| &scope.fence))
            .bind(each(writes, |(scope, _)| scope.work.as_str()))
            .bind(each(writes, |(scope, _)| &*scope.kind))
            .bind(each(writes, |(_, entry)| action(entry)))
            .bind(each(writes, |(_, entry)| entry.key()))
            .bind(each(writes, |(_, entry)| mark_count(entry)))
            .bind(MARKS_KEPT_MS);

        let marked = |is_owner_and_watched| match is_owner_and_watched {
            (false, _) => Marked::OtherFence,
            (true, false) => Marked::NotWatched,
            (true, true) => Marked::Applied,
        };
        Ok(self.run_on(&self.marks, &self.writers, statement, 0).await?.into_iter().map(marked).collect())
    }

    async fn remove_expired_marks(&self, below: u32, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM crash_marks WHERE ctid = ANY (ARRAY(SELECT ctid FROM crash_marks \
             WHERE expires_at < now() AND marks < $1 ORDER BY expires_at LIMIT $2 FOR UPDATE SKIP LOCKED)) RETURNING 1";
        let statement = query_as(REMOVE).bind(below.cast_signed()).bind(i64::from(limit));
        Ok(self.run_on::<()>(&self.marks, &self.writers, statement, 0).await?.len() as u64)
    }

    async fn breakers(&self, namespace: &str) -> Result<Vec<(Routine, String)>, Error> {
        if !self.look_for(&self.breakers).await? {
            return Ok(Vec::new());
        }
        let rows = self.run_on(&self.breakers, &self.readers, query_as(columns::BREAKERS).bind(namespace), 0).await?;
        Ok(rows.into_iter().map(columns::breaker).collect())
    }

    async fn swap_breaker(
        &self,
        namespace: &str,
        routine: &Routine,
        old: Option<&str>,
        new: &str,
    ) -> Result<bool, Error> {
        let statement = query_as(columns::SWAP_BREAKER).bind(namespace).bind(&*routine.kind);
        let statement = statement.bind(routine.method.as_deref()).bind(new).bind(old);
        Ok(!self.run_on::<()>(&self.breakers, &self.writers, statement, 0).await?.is_empty())
    }
}
