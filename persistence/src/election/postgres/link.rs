//! One session that several users share, one statement at a time.

use super::database::{Database, Query};
use crate::cluster::Error;
use crate::postgres::error::{DENIED, code, is_transient};
use crate::postgres::schema::{Table, add_table};
use crate::postgres::{Failed, Session};
use crate::silence::{self, Silent};
use leasehold_model::timeline::ServerTimeline;
use sqlx::postgres::PgRow;
use sqlx::{Execute, FromRow, query_as_with};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::Instant;

/// A shared session that is opened when it is needed.
///
/// The session is replaced after a failover, and after any failure other than overload or a missing privilege.
#[derive(Clone)]
pub(super) struct Link {
    database: Arc<Database>,
    session: Arc<Mutex<Option<Session>>>,
    /// Notified whenever a query on the session has been answered.
    answered: Arc<Notify>,
}

fn keeps_session<T>(answer: &Result<T, Failed>) -> bool {
    answer.as_ref().err().is_none_or(|failed| is_transient(failed) || code(failed) == Some(DENIED))
}

impl Link {
    pub fn new(database: Arc<Database>) -> Self {
        Self { database, session: Arc::default(), answered: Arc::default() }
    }

    /// A link with the same session, and with the timeouts of `database`, which must have the same URL.
    pub fn shared_with(&self, database: Arc<Database>) -> Self {
        Self { database, ..self.clone() }
    }

    /// As [`silence::timeout`], for a `call` that uses this link. The answers to other users count as its progress,
    /// because it may be queued behind them.
    pub async fn timeout<F: Future>(&self, limit: Duration, call: F) -> Result<F::Output, Silent> {
        let call = async {
            let mut call = pin!(call);
            loop {
                tokio::select! {
                    output = &mut call => return output,
                    () = self.answered.notified() => {}
                }
            }
        };
        silence::timeout(limit, call).await
    }

    /// Returns the session `kept`. Opens a new one if there is none, or if a failover has replaced its server.
    async fn current(&self, kept: Option<Session>) -> Result<Session, Error> {
        match kept.filter(|it| self.database.server.is_current(it)) {
            Some(session) => Ok(session),
            None => self.database.session().await,
        }
    }

    pub async fn fetch<T>(&self, query: Query<'_, T>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin + 'static,
    {
        self.fetch_on(Arc::clone(&self.session).lock_owned().await, query).await
    }

    /// As [`Self::fetch`], and also returns which server has answered. `None` if the server hides its timeline.
    pub async fn fetch_with_server<T>(&self, query: Query<'_, T>) -> Result<Option<(ServerTimeline, Vec<T>)>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin + 'static,
    {
        let mut kept = Arc::clone(&self.session).lock_owned().await;
        let mut session = self.current(kept.take()).await?;
        let system = match session.system {
            Some(system) => system,
            None => self.database.server.system(&mut session.connection).await?,
        };
        session.system = Some(system);
        let timeline = session.timeline;
        *kept = Some(session);

        let Some(number) = timeline else { return Ok(None) };
        let rows = self.fetch_on(kept, query).await?;
        Ok(Some((ServerTimeline { system, number }, rows)))
    }

    /// Runs `query` in a task of its own, which goes on if the caller stops waiting. Dropping the statement would close
    /// the session. That would free the locks that show a unit to be live, and the next user would wait for a login.
    async fn fetch_on<T>(
        &self,
        mut kept: OwnedMutexGuard<Option<Session>>,
        mut query: Query<'_, T>,
    ) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin + 'static,
    {
        let failed = |error| self.database.outage(&Failed::Sql(error));
        let arguments = query.take_arguments().map_err(|error| failed(sqlx::Error::Encode(error)))?;
        let query = query_as_with(query.sql(), arguments.unwrap_or_default());

        let mut session = self.current(kept.take()).await?;
        let link = self.clone();
        let task = tokio::spawn(async move {
            let rows = link.database.fetch(&mut session, query).await;
            if rows.is_ok() {
                link.answered.notify_waiters();
            }
            *kept = keeps_session(&rows).then_some(session);
            rows.map_err(|failed| link.database.outage(&failed))
        });
        task.await.map_err(|error| failed(sqlx::Error::Io(error.into())))?
    }

    /// Sends an empty query if a session is open, unless one that was sent after `since` has been answered on it.
    /// [`Database::has_answered`] then tells whether the session works.
    pub async fn ping(&self, since: Instant) {
        let kept = Arc::clone(&self.session).lock_owned().await;
        if kept.as_ref().is_some_and(|session| !self.database.has_answered(&session.endpoint, since)) {
            self.fetch_on(kept, sqlx::query_as::<_, ()>("SELECT")).await.ok();
        }
    }

    /// Makes `table` unless it is there.
    pub async fn add_table(&self, table: Table) -> Result<(), Error> {
        let mut kept = self.session.lock().await;
        let mut session = self.current(kept.take()).await?;
        let added = self.database.server.bounded(add_table(&mut session.connection, table)).await;
        *kept = keeps_session(&added).then_some(session);
        added.map_err(|failed| self.database.outage(&failed))
    }

    /// Takes the session out of the link, or opens one if it has none.
    pub async fn take(&self) -> Result<Session, Error> {
        self.current(self.session.lock().await.take()).await
    }

    /// Puts `session` into the link. With `None`, the next use opens a new one.
    pub async fn replace(&self, session: Option<Session>) {
        *self.session.lock().await = session;
    }
}

/// A table that is made when it is first used.
pub(super) struct LateTable {
    table: Table,
    exists: AtomicBool,
}

impl LateTable {
    pub const fn new(table: Table) -> Self {
        Self { table, exists: AtomicBool::new(false) }
    }

    /// Whether the last use of the table has succeeded.
    pub fn exists(&self) -> bool {
        self.exists.load(Ordering::Relaxed)
    }

    /// Makes the table if need be, and then runs `call`. After a failure the table is looked for again, because a
    /// failover can lose it.
    pub async fn with<T>(&self, link: &Link, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if !self.exists() {
            link.add_table(self.table).await?;
            self.exists.store(true, Ordering::Relaxed);
        }
        call.await.inspect_err(|_| self.exists.store(false, Ordering::Relaxed))
    }
}
