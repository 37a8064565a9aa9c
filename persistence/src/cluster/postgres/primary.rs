//! Finds the primary among the hosts of a URL.

use super::error::{Failed, is_misconfiguration};
use futures::stream::{FuturesUnordered, StreamExt};
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{ConnectOptions, Connection, Row, raw_sql};
use std::time::Duration;
use tokio::time::timeout;

/// `HOST:PORT`, for people.
pub(crate) fn endpoint(host: &PgConnectOptions) -> String {
    let name = host.get_socket().map_or_else(|| host.get_host().to_owned(), |it| it.display().to_string());
    format!("{name}:{}", host.get_port())
}

/// Connects to the only host, or to the first of several that accepts writes. All are tried at once, so that a dead one costs no time.
pub(crate) async fn connect(hosts: &[PgConnectOptions], limit: Duration) -> Result<PgConnection, Failed> {
    if let [only] = hosts {
        return within(limit, only.connect()).await;
    }
    let attempt = |host| async move { (endpoint(host), within(limit, connect_if_writable(host)).await) };
    let mut attempts: FuturesUnordered<_> = hosts.iter().map(attempt).collect();
    let (mut reasons, mut misconfigured) = (Vec::new(), None);
    while let Some((endpoint, result)) = attempts.next().await {
        match result {
            Ok(Some(connection)) => return Ok(connection),
            Ok(None) => reasons.push(format!("{endpoint} is read-only")),
            Err(failed) if is_misconfiguration(&failed) => misconfigured = Some(failed),
            Err(failed) => reasons.push(format!("{endpoint}: {failed}")),
        }
    }
    reasons.sort();
    Err(misconfigured.unwrap_or(Failed::NoPrimary(reasons)))
}

/// Awaits the driver for at most `limit`.
pub(crate) async fn within<T>(limit: Duration, call: impl Future<Output = sqlx::Result<T>>) -> Result<T, Failed> {
    timeout(limit, call).await.map_or(Err(Failed::Silent(limit)), |answer| answer.map_err(Failed::Sql))
}

async fn connect_if_writable(host: &PgConnectOptions) -> sqlx::Result<Option<PgConnection>> {
    let mut connection = host.connect().await?;
    // Not prepared: a pooler that takes no prepared statements is refused later, with advice.
    let row = raw_sql("SELECT current_setting('transaction_read_only')::boolean").fetch_one(&mut connection).await?;
    if row.try_get(0)? {
        return connection.close().await.map(|()| None);
    }
    Ok(Some(connection))
}
