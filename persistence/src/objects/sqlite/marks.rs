//! Crash marks and circuit breakers in SQLite. [`crate::objects::marks`] explains them.
//!
//! The table `begun_work` has a row for each scope from its `Begin` to its `End`. The table `crash_marks` has a row for
//! each watched key, with the number of its marks.

use super::{Group, SqliteObjectStore, recorded};
use crate::objects::marks::{Cursor, Entry, MARKS_KEPT_MS, MAX_SURVEYED, MarkStore, MarkWrite, Marked, Scope, Survey};
use crate::objects::messages::Routine;
use crate::objects::{Error, columns};
use async_trait::async_trait;
use sqlx::query::Query;
use sqlx::sqlite::{SqliteArguments, SqliteConnection};
use sqlx::{Row, Sqlite, query, query_as};

/// A statement whose first four parameters are the namespace, work, kind and shard.
fn scoped(sql: &'static str, namespace: &str, scope: &Scope) -> Query<'static, Sqlite, SqliteArguments> {
    query(sql).bind(namespace).bind(scope.work.as_str()).bind(&*scope.kind).bind(scope.fence.shard)
}

async fn survey(db: &mut SqliteConnection, namespace: &str, scopes: &[&Scope]) -> sqlx::Result<Vec<Survey>> {
    const FLAGS: &str = "SELECT EXISTS (SELECT 1 FROM begun_work WHERE (namespace, work, kind, shard) = (?1, ?2, ?3, ?4)), \
         EXISTS (SELECT 1 FROM crash_marks WHERE (namespace, work, kind, shard) = (?1, ?2, ?3, ?4))";
    const MARKS: &str = "SELECT key, marks FROM crash_marks INDEXED BY crash_marks_marked \
         WHERE namespace = ?1 AND work = ?2 AND kind = ?3 AND shard = ?4 AND marks > 0 ORDER BY marks DESC LIMIT ?5";

    let mut surveys = Vec::new();
    for scope in scopes {
        let flags = scoped(FLAGS, namespace, scope).fetch_one(&mut *db).await?;
        let mut survey = Survey { is_begun: flags.try_get(0)?, is_watched: flags.try_get(1)?, marks: Vec::new() };
        if survey.is_watched {
            for row in scoped(MARKS, namespace, scope).bind(MAX_SURVEYED).fetch_all(&mut *db).await? {
                survey.marks.push((row.try_get::<&str, _>(0)?.into(), row.try_get(1)?));
            }
        }
        surveys.push(survey);
    }
    Ok(surveys)
}

async fn watch_alarms(
    db: &mut SqliteConnection,
    namespace: &str,
    scope: &Scope,
    after: Option<&Cursor>,
    limit: u32,
) -> sqlx::Result<Option<Cursor>> {
    // `page` has the next ?7 alarms after the cursor, whose due time is ?5 and whose key is ?6. The time is bound as
    // text, and `+ 0` makes it a number.
    macro_rules! with_page {
        ($sql:literal) => {
            concat!(
                "WITH page AS (SELECT key, max(alarm_at, coalesce(alarm_retry_at, 0)) AS due FROM objects INDEXED BY alarms \
                 WHERE namespace = ?1 AND kind = ?3 AND shard = ?4 AND alarm_at IS NOT NULL AND due >= ?5 + 0 \
                 AND (due > ?5 + 0 OR key > ?6) ORDER BY due, key LIMIT ?7) ",
                $sql
            )
        };
    }
    // Gives each key of the page a row with no marks, which expires ?8 ms after its alarm is due. A key that has a row
    // keeps its marks.
    const WATCH: &str = with_page!(
        "INSERT INTO crash_marks SELECT ?1, ?2, ?3, ?4, key, 0, max(due, unixepoch() * 1000) + ?8 FROM page WHERE true \
         ON CONFLICT DO UPDATE SET expires_at = excluded.expires_at WHERE expires_at < excluded.expires_at"
    );
    // The last alarm of the page, if the page is full.
    const LAST: &str = with_page!("SELECT CAST(due AS TEXT), key FROM page ORDER BY due, key LIMIT 1 OFFSET ?7 - 1");

    let (due, key) = after.map_or(("-1", ""), |it| (&it.due, &it.key));
    let page = |sql| scoped(sql, namespace, scope).bind(due).bind(key).bind(limit);
    page(WATCH).bind(MARKS_KEPT_MS).execute(&mut *db).await?;
    let last = page(LAST).fetch_optional(db).await?;
    last.map(|row| Ok(Cursor { due: row.try_get(0)?, key: row.try_get(1)? })).transpose()
}

async fn write(db: &mut SqliteConnection, namespace: &str, writes: &[&MarkWrite]) -> sqlx::Result<Vec<Marked>> {
    const BEGIN: &str = "INSERT OR IGNORE INTO begun_work VALUES (?1, ?2, ?3, ?4)";
    const END: &str = "DELETE FROM begun_work WHERE (namespace, work, kind, shard) = (?1, ?2, ?3, ?4)";
    // Sets the marks of the key ?5 to ?6, and keeps its row for at least ?7 ms. A key that is not watched has no row.
    const MARK: &str = "UPDATE crash_marks SET marks = ?6, expires_at = max(expires_at, unixepoch() * 1000 + ?7) \
         WHERE (namespace, work, kind, shard, key) = (?1, ?2, ?3, ?4, ?5)";
    const FORGET: &str = "DELETE FROM crash_marks WHERE (namespace, work, kind, shard, key) = (?1, ?2, ?3, ?4, ?5)";

    let mut answers = Vec::new();
    for (scope, entry) in writes {
        if !scope.fence.is_confirmed_by(recorded(db, namespace, scope.fence.shard).await?.as_ref()) {
            answers.push(Marked::OtherFence);
            continue;
        }

        let statement = match entry {
            Entry::Begin => scoped(BEGIN, namespace, scope),
            Entry::End => scoped(END, namespace, scope),
            Entry::Mark(key, marks) => scoped(MARK, namespace, scope).bind(&**key).bind(marks).bind(MARKS_KEPT_MS),
            Entry::Forget(key) => scoped(FORGET, namespace, scope).bind(&**key),
        };
        let changed_rows = statement.execute(&mut *db).await?.rows_affected();
        let is_unwatched = changed_rows == 0 && matches!(entry, Entry::Mark(..));
        answers.push(if is_unwatched { Marked::NotWatched } else { Marked::Applied });
    }
    Ok(answers)
}

impl SqliteObjectStore {
    pub(super) async fn prepare_breakers(&self) -> Result<(), Error> {
        let tables = include_str!("../../../migrations/objects/breakers_0001.sql");
        self.prepare_group(&self.breakers, Group { versions: "breakers_versions", tables }).await
    }

    pub(super) async fn prepare_marks(&self) -> Result<(), Error> {
        let tables = include_str!("../../../migrations/objects/marks_0001.sql");
        self.prepare_group(&self.marks, Group { versions: "crash_marks_versions", tables }).await
    }
}

#[async_trait]
impl MarkStore for SqliteObjectStore {
    async fn survey(&self, namespace: &str, scopes: &[&Scope]) -> Result<Vec<Survey>, Error> {
        self.prepare_marks().await?;
        self.reader
            .transaction((namespace, scopes), |db, (namespace, scopes)| Box::pin(survey(db, namespace, scopes)))
            .await
    }

    async fn watch_alarms(
        &self,
        namespace: &str,
        scope: &Scope,
        after: Option<&Cursor>,
        limit: u32,
    ) -> Result<Option<Cursor>, Error> {
        self.prepare_marks().await?;
        self.writer
            .transaction((namespace, scope, after), |db, (namespace, scope, after)| {
                Box::pin(watch_alarms(db, namespace, scope, *after, limit))
            })
            .await
    }

    async fn write_marks(&self, namespace: &str, writes: &[&MarkWrite]) -> Result<Vec<Marked>, Error> {
        self.prepare_marks().await?;
        self.writer
            .transaction((namespace, writes), |db, (namespace, writes)| Box::pin(write(db, namespace, writes)))
            .await
    }

    async fn remove_expired_marks(&self, below: u32, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM crash_marks WHERE rowid IN \
             (SELECT rowid FROM crash_marks WHERE expires_at < unixepoch() * 1000 AND marks < ? LIMIT ?)";
        self.prepare_marks().await?;
        let remove = query(REMOVE).bind(below).bind(limit);
        Ok(self.writer.transaction((), |db, ()| Box::pin(remove.execute(db))).await?.rows_affected())
    }

    async fn breakers(&self, namespace: &str) -> Result<Vec<(Routine, String)>, Error> {
        if !self.has_table("breakers").await? {
            return Ok(Vec::new());
        }
        let select = query_as(columns::BREAKERS).bind(namespace.to_owned());
        let rows = self.reader.transaction((), |db, ()| Box::pin(select.fetch_all(db))).await?;
        Ok(rows.into_iter().map(columns::breaker).collect())
    }

    async fn swap_breaker(
        &self,
        namespace: &str,
        routine: &Routine,
        old: Option<&str>,
        new: &str,
    ) -> Result<bool, Error> {
        self.prepare_breakers().await?;

        let swap = query(columns::SWAP_BREAKER).bind(namespace).bind(&*routine.kind);
        let swap = swap.bind(routine.method.as_deref()).bind(new).bind(old);
        Ok(!self.writer.transaction((), |db, ()| Box::pin(swap.fetch_all(db))).await?.is_empty())
    }
}
