//! A *backend* is the server's process for one session. This module identifies it, so that another session can watch
//! and end it after its own connection is lost.

use super::durability::WAITS_FOR_REPLICA;
use super::session::fetch_as_login;
use sqlx::postgres::PgConnection;

/// SQL for the start time of the backend in a row of `pg_stat_activity`, in µs since 1970.
const BEGAN: &str = "(extract(epoch FROM backend_start) * 1000000)::bigint";

/// Identifies the server's process for one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backend {
    /// The process id at the server.
    pub process: i32,
    /// When that process was started, in µs since 1970. It is needed because process ids are used again.
    began: i64,
    /// When the server was started, in µs since 1970. It differs for another server, and after a restart.
    pub started: i64,
}

/// The result of trying to end a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The session is gone. Its last statement is committed, or never will be.
    Ended,
    /// The session was told to end, and may still be there.
    Ending,
    /// The session was left alone, because it may be committing.
    Committing,
}

impl Backend {
    /// The backend of `connection`.
    pub async fn of(connection: &mut PgConnection) -> sqlx::Result<Self> {
        Self::running(connection, "").await
    }

    /// Runs `sql`, and returns the backend that has run it.
    pub async fn running(connection: &mut PgConnection, sql: &str) -> sqlx::Result<Self> {
        let own = format!(
            "SELECT pid, {BEGAN}, (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint \
             FROM pg_stat_activity WHERE pid = pg_backend_pid(); {sql}"
        );
        let (process, began, started) = fetch_as_login(connection, &own).await?.ok_or(sqlx::Error::RowNotFound)?;
        Ok(Self { process, began, started })
    }

    /// SQL that ends those of `backends` that are idle. If the backend that runs it is one of them, it ends itself
    /// last.
    pub fn end_idle(backends: &[Self]) -> String {
        let listed =
            backends.iter().map(|Self { process, began, .. }| format!(" OR (pid, {BEGAN}) = ({process}, {began})"));
        format!(
            "SET LOCAL role = none; SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE (state = 'idle' OR pid = pg_backend_pid()) AND (false{}) ORDER BY pid = pg_backend_pid()",
            String::from_iter(listed)
        )
    }

    /// Whether this backend is running a statement, as the session `other` sees it.
    pub async fn is_working(self, other: &mut PgConnection) -> sqlx::Result<bool> {
        Ok(self.select("state = 'active'", other).await? == Some(Some(true)))
    }

    /// Tells this backend to end, from the session `other`, unless its commit may be waiting for a synchronous replica.
    ///
    /// Ending that wait would make the commit visible although no replica may have it. On a server whose commits wait,
    /// only a backend that waits for its client is certainly not committing.
    pub async fn end(self, other: &mut PgConnection) -> sqlx::Result<Fate> {
        let end = format!(
            "CASE WHEN wait_event_type = 'Client' OR NOT ({WAITS_FOR_REPLICA} OR wait_event IS NOT DISTINCT FROM 'SyncRep') \
             THEN pg_terminate_backend(pid) END"
        );
        Ok(match self.select(&end, other).await? {
            None => Fate::Ended,
            Some(Some(_)) => Fate::Ending,
            Some(None) => Fate::Committing,
        })
    }

    /// Selects `value` from this backend's row in `pg_stat_activity`, or returns `None` if the backend has ended.
    ///
    /// A pooler may have given this backend to the connection `other`. The backend then counts as ended too, because
    /// its earlier statement must have finished.
    async fn select(self, value: &str, other: &mut PgConnection) -> sqlx::Result<Option<Option<bool>>> {
        let Self { process, began, .. } = self;
        let query = format!(
            "SELECT {value} FROM pg_stat_activity WHERE pid = {process} AND {BEGAN} = {began} AND pid <> pg_backend_pid()"
        );
        Ok(fetch_as_login(other, &query).await?.map(|(value,)| value))
    }
}
