//! A session's process at the server, as another session sees and ends it.

use super::durability::WAITS_FOR_REPLICA;
use super::session::fetch_as_login;
use sqlx::postgres::PgConnection;

/// When a row of `pg_stat_activity` began, in µs since 1970.
const BEGAN: &str = "(extract(epoch FROM backend_start) * 1000000)::bigint";

/// Whom a session talks to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backend {
    /// Its process at the server.
    pub process: i32,
    /// When that process was started, in µs since 1970: numbers of processes are used again.
    began: i64,
    /// When that server was started, in µs since 1970: another server, and one that was restarted, has another.
    pub started: i64,
}

/// What becomes of a session that was told to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It is not there any more: what it had under way is committed, or never will be.
    Ended,
    /// It was told to.
    Ending,
    /// It was not told, because it may be committing.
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

    /// SQL that ends those of `backends` that nobody else uses now. The one that runs it comes last.
    pub fn end_idle(backends: &[Self]) -> String {
        let listed =
            backends.iter().map(|Self { process, began, .. }| format!(" OR (pid, {BEGAN}) = ({process}, {began})"));
        format!(
            "SET LOCAL role = none; SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE (state = 'idle' OR pid = pg_backend_pid()) AND (false{}) ORDER BY pid = pg_backend_pid()",
            String::from_iter(listed)
        )
    }

    /// Whether it is working on a statement, as the session `other` sees it.
    pub async fn is_working(self, other: &mut PgConnection) -> sqlx::Result<bool> {
        Ok(self.select("state = 'active'", other).await? == Some(Some(true)))
    }

    /// Tells it to end, from the session `other`, unless that could cut short its commit's wait for a synchronous replica:
    /// PostgreSQL then shows everybody what no replica may have. Where commits wait, only a session that waits for its client is
    /// surely not committing.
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

    /// `value` of its row in `pg_stat_activity`, or `None` if it has ended. A pooler may have given it to `other`: then what it
    /// had under way is over.
    async fn select(self, value: &str, other: &mut PgConnection) -> sqlx::Result<Option<Option<bool>>> {
        let Self { process, began, .. } = self;
        let query = format!(
            "SELECT {value} FROM pg_stat_activity WHERE pid = {process} AND {BEGAN} = {began} AND pid <> pg_backend_pid()"
        );
        Ok(fetch_as_login(other, &query).await?.map(|(value,)| value))
    }
}
