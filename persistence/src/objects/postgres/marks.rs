//! Crash marks in PostgreSQL.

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
    add_columns: None,
};

pub(super) const BREAKERS: LateGroup = LateGroup {
    group: TableGroup::new(
        "breakers_versions",
        &[(1, "circuit breakers", include_str!("../../../migrations/objects_postgres/breakers_0001.sql"))],
    ),
    tables: &["breakers"],
    views: &[],
    trigger: None,
    add_columns: None,
};

/// The action and marks of write_marks.sql.
const fn action(entry: &Entry) -> (&'static str, i32) {
    match entry {
        Entry::Begin => ("begin", 0),
        Entry::End => ("end", 0),
        Entry::Mark(_, marks) => ("mark", marks.cast_signed()),
        Entry::Forget(_) => ("forget", 0),
    }
}

#[async_trait]
impl MarkStore for PostgresObjectStore {
    async fn survey(&self, namespace: &str, scopes: &[&Scope]) -> Result<Vec<Survey>, Error> {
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
        let statement = fenced(include_str!("write_marks.sql"), namespace, &each(writes, |(scope, _)| &scope.fence))
            .bind(each(writes, |(scope, _)| scope.work.as_str()))
            .bind(each(writes, |(scope, _)| &*scope.kind))
            .bind(each(writes, |(_, entry)| action(entry).0))
            .bind(each(writes, |(_, entry)| entry.key()))
            .bind(each(writes, |(_, entry)| action(entry).1))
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
