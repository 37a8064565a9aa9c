//! A connection to one host, and how a call on it is bounded.

use super::error::Failed;
use crate::silence;
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Decode, FromRow, Postgres, Row, Type, raw_sql};
use std::time::Duration;

/// SQL for whether the session is read-only.
pub(super) const IS_READ_ONLY: &str = "current_setting('transaction_read_only')::boolean";

/// A connection, and the server that it reaches.
pub(crate) struct Session {
    pub connection: PgConnection,
    /// `HOST:PORT`, as the URL has it.
    pub endpoint: String,
    /// The server's timeline. It is `None` until `Primary::role` has asked for it, and if the server refuses to report
    /// it.
    pub timeline: Option<u32>,
    /// The identifier that the server shares with its replicas. It is `None` until somebody has asked for it.
    pub system: Option<u64>,
}

/// Awaits the driver, for at most `limit` in each of its exchanges with the server.
pub(crate) async fn within<T>(limit: Duration, call: impl Future<Output = sqlx::Result<T>>) -> Result<T, Failed> {
    silence::timeout(limit, call).await.map_or(Err(Failed::Silent(limit)), |answer| answer.map_err(Failed::Sql))
}

/// Quotes `text` as a string of SQL.
///
/// A statement with parameters costs two round trips when a session first sends it, because the driver prepares it. So
/// statements that a session sends only once have their values written in.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Whether the SQL expression `condition` is true. This takes one round trip.
pub(crate) async fn is_true(connection: &mut PgConnection, condition: &str) -> sqlx::Result<bool> {
    raw_sql(AssertSqlSafe(format!("SELECT {condition}"))).fetch_one(connection).await?.try_get(0)
}

/// Whether the session is read-only. The query is not prepared, so that it also works through a pooler that refuses
/// prepared statements. Such a pooler is refused later, with advice.
pub(crate) async fn is_read_only(connection: &mut PgConnection) -> sqlx::Result<bool> {
    is_true(connection, IS_READ_ONLY).await
}

/// Runs `statements` in one round trip, and returns the first value of the last row.
pub(super) async fn fetch_last<T>(connection: &mut PgConnection, statements: String) -> sqlx::Result<T>
where
    T: for<'r> Decode<'r, Postgres> + Type<Postgres>,
{
    let rows = raw_sql(AssertSqlSafe(statements)).fetch_all(connection).await?;
    rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
}

/// The first row of `query`, which runs with the rights of the role that logged in.
///
/// A session belongs to the role that logged in. After a `SET role` to another role, our sessions can neither see each
/// other in `pg_stat_activity` nor end each other.
pub(crate) async fn fetch_as_login<T>(connection: &mut PgConnection, query: &str) -> sqlx::Result<Option<T>>
where
    T: for<'r> FromRow<'r, PgRow>,
{
    // Both statements are one transaction, so the change of role ends with the query.
    let rows = raw_sql(AssertSqlSafe(format!("SET LOCAL role = none; {query}"))).fetch_all(connection).await?;
    rows.first().map(T::from_row).transpose()
}
