//! Finds the primary among the hosts of a URL.

use super::error::{Failed, is_misconfiguration};
use futures::stream::{FuturesUnordered, StreamExt};
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{ConnectOptions, Connection, Row, raw_sql};
use std::future::ready;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the other hosts may take to answer once one accepts writes.
const OTHERS_WITHIN: Duration = Duration::from_millis(200);

/// `HOST:PORT`, for people.
pub(crate) fn endpoint(host: &PgConnectOptions) -> String {
    let name = host.get_socket().map_or_else(|| host.get_host().to_owned(), |it| it.display().to_string());
    format!("{name}:{}", host.get_port())
}

/// Connects to the only host, or to the one of several that accepts writes. All are tried at once, so that a dead one costs little time.
pub(crate) async fn connect(hosts: &[PgConnectOptions], limit: Duration) -> Result<PgConnection, Failed> {
    if let [only] = hosts {
        return within(limit, only.connect()).await;
    }
    let attempt = |host| async move { (endpoint(host), within(limit, connect_if_writable(host)).await) };
    let mut attempts: FuturesUnordered<_> = hosts.iter().map(attempt).collect();
    let (mut reasons, mut misconfigured) = (Vec::new(), None);
    while let Some((endpoint, result)) = attempts.next().await {
        match result {
            Ok(Some(first)) => {
                let others = attempts.take_until(sleep(OTHERS_WITHIN)).filter_map(|(_, it)| ready(it.ok().flatten()));
                return within(limit, last_promoted(first, others.collect().await)).await;
            }
            Ok(None) => reasons.push(format!("{endpoint} is read-only")),
            Err(failed) if is_misconfiguration(&failed) => misconfigured = Some(failed),
            Err(failed) => reasons.push(format!("{endpoint}: {failed}")),
        }
    }
    reasons.sort();
    Err(misconfigured.unwrap_or(Failed::NoPrimary(reasons)))
}

/// A former primary that was started again accepts writes too. Each promotion begins a higher timeline.
async fn last_promoted(mut newest: PgConnection, others: Vec<PgConnection>) -> sqlx::Result<PgConnection> {
    for mut other in others {
        if timeline(&mut other).await? > timeline(&mut newest).await? {
            newest = other;
        }
    }
    Ok(newest)
}

/// Eight hexadecimal digits.
async fn timeline(connection: &mut PgConnection) -> sqlx::Result<String> {
    raw_sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)").fetch_one(connection).await?.try_get(0)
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
