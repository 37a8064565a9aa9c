//! Sets up a manager's PostgreSQL sessions, and creates the tables that it needs.

use super::{Options, rows};
use crate::cluster::{Error, schema};
use crate::postgres::schema::{Table, add_table, add_text, has_column, has_table};
use crate::postgres::server::Keepalives;
use crate::postgres::session::is_true;
use crate::postgres::{self, Schema, Server, Setup, TableGroup, Timeouts};
use leasehold_model::ClusterName;
use sqlx::postgres::PgConnection;

const SCHEMA: Schema = Schema { name: "leasehold", lock: "leasehold schema" };

const TABLES: TableGroup = TableGroup {
    newest_usable: schema::WITH_QUOTAS,
    ..TableGroup::first(&[(1, "cluster", include_str!("../../../migrations/cluster_postgres/0001_cluster.sql"))])
};

/// With these TCP keepalives, the server notices a vanished machine after 6 s, and frees its lock. That leaves the next
/// leader time to renew leases of the profile `lan`, which last 12 s.
const KEEPALIVES: Keepalives = Keepalives { idle: 3, interval: 1, count: 3 };

/// The database of `cluster`.
///
/// # Errors
/// [`Error::Incompatible`] if `url` is malformed, or names a file that cannot be used.
pub(crate) fn server(url: &str, cluster: &ClusterName, options: &Options) -> Result<Server, Error> {
    let application = match &options.address {
        Some(address) => format!("leasehold-manager {address}"),
        None => "leasehold-manager".to_owned(),
    };
    let timeouts = Timeouts {
        connect: options.connect_timeout,
        lock: options.lock_timeout,
        statement: options.statement_timeout,
        idle_transaction: options.statement_timeout,
        silence: options.silence,
        keepalives: KEEPALIVES,
    };
    let setup = Setup { application, schema: &SCHEMA, timeouts, always_replicate: options.always_replicate };
    Ok(Server::new(url, Some(cluster), setup)?)
}

/// Sets a new session up.
pub(crate) async fn session(server: &Server, connection: &mut PgConnection) -> Result<(), Error> {
    Ok(server.set_up(connection).await.map_err(|failed| server.failure(&server.place, &failed))?)
}

/// Makes the store's tables and `more`, unless they are there; refuses those of a newer build.
pub(crate) async fn tables(server: &Server, connection: &mut PgConnection, more: &[Table]) -> Result<(), Error> {
    TABLES.prepare(server, connection).await?;

    let tables = [&[rows::HISTORY], more].concat();
    let added = server.bounded(add_unversioned(connection, &tables)).await;
    Ok(added.map_err(|failed| server.refused(&failed))?)
}

/// Adds `tables`, and the columns that no schema version covers. If all are there, this takes one round trip.
async fn add_unversioned(connection: &mut PgConnection, tables: &[Table]) -> sqlx::Result<()> {
    const COLUMNS: [&str; 2] = ["oplog_mark", "oplog_location"];

    let mut conditions = Vec::from(COLUMNS.map(|column| has_column("head", column)));
    conditions.extend(tables.iter().map(|(name, _)| has_table(name)));
    if is_true(connection, &conditions.join(" AND ")).await? {
        return Ok(());
    }

    for column in COLUMNS {
        add_text(connection, "head", column).await?;
    }
    for table in tables {
        add_table(connection, *table).await?;
    }
    Ok(())
}

impl From<postgres::Error> for Error {
    fn from(error: postgres::Error) -> Self {
        match error {
            postgres::Error::Unavailable(why) => Self::Unavailable(why),
            postgres::Error::Unknown(why) => Self::Unknown(why),
            postgres::Error::Corrupt { place, what } => Self::Corrupt { place, what },
            postgres::Error::Misconfigured(why) => Self::Incompatible(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Postgres;
    use leasehold_model::lease::Profile;
    use sqlx::{Row, query};
    use std::time::Duration;

    #[tokio::test]
    async fn a_sessions_tcp_timeouts_are_below_two_thirds_of_a_lan_lease() {
        const LONGEST_MS: &str = "SELECT greatest(current_setting('tcp_user_timeout')::int, 1000 * \
            (current_setting('tcp_keepalives_idle')::int \
            + current_setting('tcp_keepalives_interval')::int * current_setting('tcp_keepalives_count')::int))";
        let postgres = Postgres::start();
        let server = server(&postgres.url(), &ClusterName::new("c").unwrap(), &Options::default()).unwrap();
        let mut connection = server.connect().await.unwrap().connection;
        server.set_up(&mut connection).await.unwrap();
        let longest: i32 = query(LONGEST_MS).fetch_one(&mut connection).await.unwrap().get(0);
        assert!(Duration::from_millis(longest.try_into().unwrap()) < Profile::Lan.duration() * 2 / 3, "{longest} ms");
    }
}
