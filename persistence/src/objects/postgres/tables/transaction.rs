//! A transaction on the user's tables, with the settings that their triggers expect.

use super::super::{PostgresObjectStore, SCHEMA, Statement, TIMEOUTS};
use crate::objects::Error;
use crate::objects::tables::TIME_SHARE;
use crate::postgres::Failed;
use crate::postgres::error::keeps_session;
use crate::postgres::pool::Lent;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, FromRow, raw_sql};
use std::time::Duration;

/// A session that may have an open transaction. If it is dropped, the session is closed, which rolls that back.
pub(super) struct Transaction<'a> {
    store: &'a PostgresObjectStore,
    lent: Lent,
    is_open: bool,
    is_commit_sent: bool,
}

impl<'a> Transaction<'a> {
    pub const fn new(store: &'a PostgresObjectStore, lent: Lent) -> Self {
        Self { store, lent, is_open: false, is_commit_sent: false }
    }

    /// Begins a transaction, and first rolls back one that is open. Each lock may be awaited for `lock_wait`.
    ///
    /// Deferred constraints are checked after each statement, since a statement is a whole turn. Without hash joins, a
    /// plan that was made for an empty table stays good when the table grows.
    pub async fn begin(&mut self, lock_wait: Duration) -> Result<(), Failed> {
        let rollback = if std::mem::replace(&mut self.is_open, true) { "ROLLBACK; " } else { "" };
        let lock_ms = lock_wait.as_millis();
        let statement_ms = self.store.table_timeout().as_millis();
        self.command(format!(
            "{rollback}BEGIN; SET LOCAL search_path TO DEFAULT; SET LOCAL lock_timeout = {lock_ms}; \
             SET LOCAL statement_timeout = {statement_ms}; SET LOCAL enable_hashjoin = off; \
             SET LOCAL extra_float_digits = 1; SET CONSTRAINTS ALL IMMEDIATE"
        ))
        .await
    }

    /// Returns to the settings of our own statements.
    pub async fn leave_users_tables(&mut self) -> Result<(), Failed> {
        let schema = SCHEMA.name;
        let lock_ms = TIMEOUTS.lock.as_millis();
        let statement_ms = self.store.writers.server.timeouts().statement.as_millis();
        self.command(format!(
            "SET LOCAL search_path TO {schema}; SET LOCAL lock_timeout = {lock_ms}; \
             SET LOCAL statement_timeout = {statement_ms}; SET LOCAL enable_hashjoin = on"
        ))
        .await
    }

    pub async fn commit(&mut self) -> Result<(), Failed> {
        self.is_open = false;
        self.is_commit_sent = true;
        self.command("COMMIT".to_owned()).await
    }

    /// Until this is so, no failure can leave anything stored.
    pub const fn is_commit_sent(&self) -> bool {
        self.is_commit_sent
    }

    pub async fn roll_back(&mut self) -> Result<(), Failed> {
        self.is_open = false;
        self.command("ROLLBACK".to_owned()).await
    }

    async fn command(&mut self, sql: String) -> Result<(), Failed> {
        let backend = self.lent.backend();
        let command = raw_sql(AssertSqlSafe(sql)).execute(self.lent.connection());
        self.store.table_writers.await_answer(backend, 0, command).await.map(drop)
    }

    /// Runs a statement that sends up to `bytes` of data.
    pub async fn run<T>(&mut self, statement: Statement<'_, T>, bytes: usize) -> Result<Vec<T>, Failed>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let backend = self.lent.backend();
        self.store.table_writers.await_answer(backend, bytes, statement.fetch_all(self.lent.connection())).await
    }

    /// Rolls back what is open, gives the session back, and passes `answer` on.
    pub async fn end<T>(mut self, answer: Result<T, Failed>) -> Result<T, Failed> {
        let store = self.store;
        if self.is_open
            && keeps_session(&answer)
            && let Err(failed) = self.roll_back().await
        {
            // Closing the session rolls the transaction back too.
            tracing::debug!(error = %failed, "a session is closed, because its rollback has failed");
            return answer;
        }
        store.give_back(self.lent, &store.table_writers, answer).await
    }
}

impl PostgresObjectStore {
    /// How long the rows of one batch may take.
    pub(super) fn table_timeout(&self) -> Duration {
        self.writers.server.timeouts().statement / TIME_SHARE
    }

    /// The error for a failure before `COMMIT`, after which nothing is stored.
    pub(super) fn uncommitted(&self, failed: &Failed) -> Error {
        let server = &self.writers.server;
        server.outage(&server.place, failed).into()
    }
}
