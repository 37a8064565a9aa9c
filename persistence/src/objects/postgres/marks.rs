//! Crash marks in PostgreSQL.

use super::{PostgresObjectStore, SCHEMA, Statement, each, fenced};
use crate::objects::Error;
use crate::objects::marks::{Cursor, Entry, MARKS_KEPT_MS, MAX_SURVEYED, MarkStore, MarkWrite, Marked, Scope, Survey};
use crate::postgres::{Pool, TableGroup};
use async_trait::async_trait;
use sqlx::postgres::PgRow;
use sqlx::{FromRow, query_as};
use std::sync::atomic::Ordering;

const TABLES: TableGroup = TableGroup::new(
    "crash_marks_versions",
    &[(1, "crash marks", include_str!("../../../migrations/objects_postgres/marks_0001.sql"))],
);

/// The SQL by which an administrator adds the tables of crash marks. It may be run again.
#[must_use]
pub fn script() -> String {
    TABLES.script(&SCHEMA, include_str!("grant_marks.sql"))
}

impl PostgresObjectStore {
    /// Whether this login may use the tables, and whether it may create them.
    async fn mark_privileges(&self) -> Result<(bool, bool), Error> {
        const ASK: &str = "SELECT bool_and(coalesce(has_table_privilege(to_regclass(name), privilege), false)) \
                 AND coalesce(has_table_privilege(to_regclass('crash_marks_versions'), 'SELECT'), false), \
             to_regclass('crash_marks_versions') IS NULL AND coalesce(has_schema_privilege(to_regnamespace($1), 'CREATE'), false) \
             FROM unnest('{begun_work,crash_marks}'::text[]) name, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege";
        Ok(self.run(&self.readers, query_as(ASK).bind(SCHEMA.name)).await?.pop().unwrap_or_default())
    }

    async fn prepare_marks(&self) -> Result<(), Error> {
        if self.mark_privileges().await? == (false, false) {
            return Err(Error::Invalid(format!(
                "this login may not create or write the tables begun_work and crash_marks in the schema {}; \
                 let an administrator run the SQL that `shard-manager objects schema` prints",
                SCHEMA.name
            )));
        }
        Ok(self.writers.prepare(&TABLES).await?)
    }

    /// The tables are checked before the first statement and after each failure, since a restore may have removed them.
    async fn run_on_marks<T>(&self, sessions: &Pool, statement: Statement<'_, T>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        if !self.has_marks.load(Ordering::Relaxed) {
            self.prepare_marks().await?;
        }
        let rows = self.run(sessions, statement).await;
        self.has_marks.store(rows.is_ok(), Ordering::Relaxed);
        rows
    }
}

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
        Ok(self.run_on_marks(&self.readers, statement).await?.into_iter().map(survey).collect())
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
        Ok(self.run_on_marks(&self.writers, statement).await?.pop().map(|(due, key)| Cursor { due, key }))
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
        Ok(self.run_on_marks(&self.writers, statement).await?.into_iter().map(marked).collect())
    }

    async fn remove_expired_marks(&self, below: u32, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM crash_marks WHERE ctid = ANY (ARRAY(SELECT ctid FROM crash_marks \
             WHERE expires_at < now() AND marks < $1 ORDER BY expires_at LIMIT $2 FOR UPDATE SKIP LOCKED)) RETURNING 1";
        let statement = query_as(REMOVE).bind(below.cast_signed()).bind(i64::from(limit));
        Ok(self.run_on_marks::<()>(&self.writers, statement).await?.len() as u64)
    }
}
