//! Sets up an executor's PostgreSQL sessions, and defines the tables that it needs.

use super::Settings;
use super::error::corrupt;
use crate::oplog::Error;
use crate::postgres::server::Keepalives;
use crate::postgres::{Pool, Schema, Server, Setup, TableGroup, Timeouts};
use leasehold_model::ClusterName;
use sqlx::{query, query_scalar};
use std::sync::Arc;

const SCHEMA: Schema = Schema { name: "leasehold_oplogs", lock: "leasehold oplog schema" };

pub(super) const TABLES: TableGroup =
    TableGroup::first(&[(3, "oplogs", include_str!("../../../migrations/oplog_postgres/0003_oplogs.sql"))]);

/// The database of the oplogs of `cluster`.
///
/// # Errors
/// [`Error::Invalid`] if `url` is malformed, or names a file that cannot be used.
pub(super) fn server(url: &str, cluster: &ClusterName, settings: &Settings) -> Result<Arc<Server>, Error> {
    let timeouts = Timeouts {
        connect: settings.connect_timeout,
        lock: settings.lock_timeout,
        statement: settings.statement_timeout,
        idle_transaction: settings.statement_timeout,
        silence: settings.silence,
        keepalives: Keepalives::RELAXED,
    };
    let setup = Setup { application: "leasehold-executor".into(), schema: &SCHEMA, timeouts, always_replicate: false };
    Ok(Arc::new(Server::new(url, Some(cluster), setup)?))
}

/// The number under which the oplogs of `cluster` are stored.
pub(super) async fn cluster_number(pool: &Pool, cluster: &ClusterName) -> Result<i32, Error> {
    // Read before inserting, because even an insert that does nothing uses up a number of the sequence.
    const NUMBER: &str = "SELECT id FROM clusters WHERE name = $1";
    const ENTER: &str = "INSERT INTO clusters (name) VALUES ($1) ON CONFLICT DO NOTHING";

    let server = &pool.server;
    let mut lent = pool.lend().await?;
    let place = format!("{}, table clusters", server.place);
    for _ in 0..2 {
        let number =
            server.bounded(query_scalar(NUMBER).bind(cluster.as_str()).fetch_optional(lent.connection())).await;
        if let Some(number) = number.map_err(|failed| server.unwritten(&place, &failed))? {
            pool.put_back(lent);
            return Ok(number);
        }
        let entered = server.bounded(query(ENTER).bind(cluster.as_str()).execute(lent.connection())).await;
        entered.map_err(|failed| server.refused(&failed))?;
    }
    Err(corrupt(&place, "the cluster's row cannot be made"))
}
