//! The server: how it is reached, and what every session is set to.

use super::address::Address;
use super::error::{Failed, code, is_misconfiguration, is_tls, of_statement, unwritten};
use super::primary::{Connected, Primary};
use super::{Options, SESSION_OVERRIDES, primary, timeline};
use crate::cluster::{Error, schema};
use leasehold_credentials::Reread;
use leasehold_model::ClusterName;
use sqlx::migrate::Migrator;
use sqlx::postgres::{PgConnection, PgSslMode};
use sqlx::{Row, query, raw_sql};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::timeout;

static MIGRATIONS: LazyLock<Migrator> = LazyLock::new(|| {
    schema::migrator(&[(1, "cluster", include_str!("../../../migrations/cluster_postgres/0001_cluster.sql"))])
});

const REPLICATE: &str =
    "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'local';";

/// PostgreSQL cuts names of applications there.
const MAX_NAME: usize = 63;

/// Where the store is, for one cluster.
pub(crate) struct Server {
    address: Reread<Address>,
    pub cluster: ClusterName,
    pub options: Options,
    /// Names the store in errors; without a password.
    pub place: String,
    pub primary: Primary,
    /// See [`Self::outlast_errors`].
    outlasts_errors: AtomicBool,
}

impl Server {
    /// # Errors
    /// [`Error::Incompatible`] when `url` is none, or names a file that cannot be used.
    pub fn new(url: &str, cluster: &ClusterName, options: Options) -> Result<Self, Error> {
        let mut name = match &options.address {
            Some(address) => format!("leasehold-manager {address}"),
            None => "leasehold-manager".to_owned(),
        };
        name.truncate(name.floor_char_boundary(MAX_NAME));
        let address = Address::for_sessions(url, name)?;
        let place = address.last().place(cluster);
        Ok(Self {
            address,
            cluster: cluster.clone(),
            options,
            place,
            primary: Primary::default(),
            outlasts_errors: false.into(),
        })
    }

    /// How each host of the URL is reached now.
    pub async fn address(&self) -> Address {
        self.address.fresh().await
    }

    pub fn host_count(&self) -> usize {
        self.address.last().hosts.len()
    }

    /// A new connection, as the server makes it.
    pub async fn connect(&self) -> Result<Connected, Failed> {
        self.primary.connect(&self.address().await, self.options.connect_timeout).await
    }

    /// From now on every error of the server counts as an outage, which ends no process.
    pub fn outlast_errors(&self) {
        self.outlasts_errors.store(true, Ordering::Relaxed);
    }

    /// What a statement means that failed at `place` and wrote nothing.
    pub fn failure(&self, place: &str, failed: &Failed) -> Error {
        if self.outlasts_errors.load(Ordering::Relaxed) && code(failed).is_some() {
            return Error::Unavailable(format!("{place}: {failed}"));
        }
        unwritten(place, failed)
    }

    /// What a connection that could not be made means to a manager that starts: wrong credentials or certificates will not get right
    /// by waiting.
    pub fn refused(&self, failed: &Failed) -> Error {
        if !is_misconfiguration(failed) {
            return unwritten(&self.place, failed);
        }
        let Address { hosts, has_password, tls, .. } = self.address.last();
        let hint = match code(failed) {
            _ if is_tls(failed) => format!(" ({tls})"),
            Some("28P01") if !has_password => {
                "; no password was found: set PGPASSWORD, or name a passfile in PGPASSFILE or by passfile=FILE in the URL".into()
            }
            Some("28P01") => "; a password in the URL must be percent-encoded, such as %25 for %".into(),
            // No line of pg_hba.conf fits: whether it asks for TLS is not said.
            Some("28000") if matches!(hosts[0].driver.get_ssl_mode(), PgSslMode::Disable) => {
                format!(
                    " ({tls}: if the server takes only connections over TLS, ask for them with sslmode=verify-full and sslrootcert=FILE)"
                )
            }
            _ => String::new(),
        };
        let why = format!("{}: {failed}{hint}", self.place);
        if self.outlasts_errors.load(Ordering::Relaxed) { Error::Unavailable(why) } else { Error::Incompatible(why) }
    }

    /// Sets the session's timeouts, durability and keepalives. The server frees the lock of a vanished machine after 6 s, so a
    /// successor can renew `lan` leases before they lapse.
    pub async fn set_up(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let ms = |span: Duration| span.as_millis().max(1);
        let (lock, statement) = (ms(self.options.lock_timeout), ms(self.options.statement_timeout));
        let replicate = if self.options.always_replicate { REPLICATE } else { "" };
        let sql = format!(
            "SET search_path TO leasehold; SET lock_timeout = {lock}; SET statement_timeout = {statement}; \
             SET idle_in_transaction_session_timeout = {statement}; SET default_transaction_isolation = 'read committed'; \
             SET tcp_keepalives_idle = 3; SET tcp_keepalives_interval = 1; SET tcp_keepalives_count = 3; \
             SET tcp_user_timeout = 6000; {replicate} {SESSION_OVERRIDES}"
        );
        let done = self.bounded(raw_sql(sqlx::AssertSqlSafe(sql)).execute(connection)).await;
        done.map(drop).map_err(|failed| self.failure(&self.place, &failed))
    }

    /// The timeline of the primary behind `connection`.
    pub async fn timeline(&self, connection: &mut PgConnection) -> Result<Option<u32>, Error> {
        timeline::read(connection, self.options.silence).await.map_err(|failed| self.failure(&self.place, &failed))
    }

    /// Awaits an answer for as long as a connection may be silent.
    pub async fn bounded<T>(&self, ask: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, Failed> {
        primary::within(self.options.silence, ask).await
    }

    /// Makes the tables, unless they are there; refuses those of a newer build.
    pub async fn prepare(&self, connection: &mut PgConnection) -> Result<(), Error> {
        self.migrate(connection).await?;
        for column in ["oplog_mark", "oplog_location"] {
            let added = self.bounded(super::columns::add_text(connection, "head", column)).await;
            added.map_err(|failed| self.refused(&failed))?;
        }
        self.bounded(super::rows::add_table(connection, super::rows::HISTORY))
            .await
            .map_err(|failed| self.refused(&failed))
    }

    async fn migrate(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let newest = self.bounded(newest_version(connection)).await;
        let newest = newest.map_err(|failed| self.refused(&failed))?;
        schema::refuse_newer(&self.place, newest, &MIGRATIONS)?;
        if newest >= schema::newest_known(&MIGRATIONS) {
            return Ok(());
        }
        let created = self.bounded(super::columns::add_schema(connection, "leasehold", "leasehold schema")).await;
        created.map_err(|failed| self.refused(&failed))?;
        let migrated = timeout(self.options.silence, MIGRATIONS.run_direct(None, connection, false)).await;
        match migrated {
            Ok(migrated) => migrated.map_err(|error| schema::migration(&self.place, &error, of_statement)),
            Err(_) => Err(unwritten(&self.place, &Failed::Silent(self.options.silence))),
        }
    }
}

async fn newest_version(connection: &mut PgConnection) -> Result<i64, sqlx::Error> {
    let there =
        query("SELECT to_regclass('leasehold._sqlx_migrations') IS NOT NULL").fetch_one(&mut *connection).await?;
    if !there.try_get::<bool, _>(0)? {
        return Ok(0);
    }
    let newest =
        query("SELECT coalesce(max(version), 0) FROM leasehold._sqlx_migrations").fetch_one(connection).await?;
    newest.try_get(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Postgres;
    use leasehold_model::lease::Profile;

    #[tokio::test]
    async fn a_sessions_tcp_timeouts_are_below_two_thirds_of_a_lan_lease() {
        const LONGEST_MS: &str = "SELECT greatest(current_setting('tcp_user_timeout')::int, 1000 * \
            (current_setting('tcp_keepalives_idle')::int \
            + current_setting('tcp_keepalives_interval')::int * current_setting('tcp_keepalives_count')::int))";
        let postgres = Postgres::start();
        let server = Server::new(&postgres.url(), &ClusterName::new("c").unwrap(), Options::default()).unwrap();
        let mut connection = server.connect().await.unwrap().connection;
        server.set_up(&mut connection).await.unwrap();
        let longest: i32 = query(LONGEST_MS).fetch_one(&mut connection).await.unwrap().get(0);
        assert!(Duration::from_millis(longest.try_into().unwrap()) < Profile::Lan.duration() * 2 / 3, "{longest} ms");
    }
}
