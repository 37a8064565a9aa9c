//! The server: how it is reached, what every session is set to, and what it should be like.

use super::Settings;
use super::error::{corrupt, of_driver, unusable, unwritten};
use crate::cluster::postgres::address::Address;
use crate::cluster::postgres::error::{Failed, is_misconfiguration};
use crate::cluster::postgres::primary::{self, Primary};
use crate::cluster::postgres::{SESSION_OVERRIDES, columns, pooler};
use crate::cluster::schema::{migrator, newest_known};
use crate::oplog::{Error, Warning};
use leasehold_credentials::Reread;
use leasehold_model::ClusterName;
use sqlx::migrate::{MigrateError, Migrator};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{Row, query, raw_sql};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::timeout;

/// The tables of one kind of store.
pub(crate) struct Schema {
    pub name: &'static str,
    /// The advisory lock by which processes take turns to create it.
    pub lock: &'static str,
    /// The `application_name` of its sessions.
    pub application: &'static str,
    pub migrations: LazyLock<Migrator>,
}

pub(super) static OPLOGS: Schema = Schema {
    name: "leasehold_oplogs",
    lock: "leasehold oplog schema",
    application: "leasehold-executor",
    migrations: LazyLock::new(|| {
        migrator(&[(3, "oplogs", include_str!("../../../migrations/oplog_postgres/0003_oplogs.sql"))])
    }),
};

/// What a session is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Statements that find what belongs to one record.
    Reads,
    /// Statements of [`super::rows`] for many agents at once. What they look up one by one they say themselves, with LATERAL; joins
    /// are of the calls with their records, which would be compared each with each if they were not hashed.
    Writes,
    /// Statements that look up every row by its key. They are planned once.
    Lookups,
}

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

/// How long a statement that writes waits for a lock, before its calls wait here: other calls stand behind it.
const WRITERS_WAIT: Duration = Duration::from_millis(50);

/// Where the store is.
pub(crate) struct Server {
    address: Reread<Address>,
    primary: Primary,
    schema: &'static Schema,
    pub settings: Settings,
    /// Names the store in errors; without a password.
    pub place: String,
}

/// # Errors
/// [`Error::Invalid`] when `url` is none, or names a file that cannot be used.
pub(in crate::oplog) fn address(url: &str) -> Result<Address, Error> {
    Address::parse(url).map_err(|error| Error::Invalid(error.to_string()))
}

impl Server {
    /// `cluster` is named in errors.
    ///
    /// # Errors
    /// As [`address`].
    pub fn new(
        url: &str,
        schema: &'static Schema,
        cluster: Option<&ClusterName>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let address = Address::for_sessions(url, schema.application.to_owned());
        let address = address.map_err(|error| Error::Invalid(error.to_string()))?;
        let place = cluster.map_or_else(|| address.last().database(), |cluster| address.last().place(cluster));
        Ok(Self { address, primary: Primary::default(), schema, settings, place })
    }

    /// A new connection, as the server makes it.
    pub async fn connect(&self) -> Result<PgConnection, Failed> {
        Ok(self.primary.connect(&self.address.fresh().await, self.settings.connect_timeout).await?.connection)
    }

    /// Checks the server, and makes the tables unless they are there. Returns two sessions for reads.
    pub async fn open(&self) -> Result<([(PgConnection, Backend); 2], Vec<Warning>), Error> {
        let mut first = self.connect().await.map_err(|failed| self.refused(&failed))?;
        let mut second = self.connect().await.map_err(|failed| self.refused(&failed))?;
        // Before any setting is made: a pooler would give it to others.
        self.refuse_pooler(&mut first, &mut second).await?;
        let warnings = self.warnings(&mut first).await?;
        let unset = |failed: Failed| unwritten(&self.place, &failed);
        let backends = (
            self.set_up(&mut first, Purpose::Reads).await.map_err(unset)?,
            self.set_up(&mut second, Purpose::Reads).await.map_err(unset)?,
        );
        // Others may be making the tables: that is waited for with a reader's patience.
        self.migrate(&mut first).await?;
        Ok(([(first, backends.0), (second, backends.1)], warnings))
    }

    /// What a connection that could not be made means at the start: wrong credentials will not get right by waiting.
    pub fn refused(&self, failed: &Failed) -> Error {
        if is_misconfiguration(failed) { unusable(&self.place, failed) } else { unwritten(&self.place, failed) }
    }

    /// Awaits an answer for as long as a connection may be silent.
    pub async fn bounded<T>(&self, ask: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, Failed> {
        primary::within(self.settings.silence, ask).await
    }

    /// Sets a session up: bounds on everything, durability, the plans that never read a whole table, and the server's own look-out for a
    /// dead peer.
    pub async fn set_up(&self, connection: &mut PgConnection, purpose: Purpose) -> Result<Backend, Failed> {
        let ms = |span: Duration| span.as_millis().max(1);
        let (wait, nested, plans) = match purpose {
            Purpose::Reads => (self.settings.lock_timeout, "on", "DEFAULT"),
            Purpose::Writes => (WRITERS_WAIT, "off", "DEFAULT"),
            Purpose::Lookups => (self.settings.lock_timeout, "on", "force_generic_plan"),
        };
        let (schema, lock, statement) = (self.schema.name, ms(wait), ms(self.settings.statement_timeout));
        let sql = format!(
            "SET search_path TO {schema}; SET lock_timeout = {lock}; SET statement_timeout = {statement}; \
             SET idle_in_transaction_session_timeout = {statement}; SET default_transaction_isolation = 'read committed'; \
             SET enable_seqscan = off; SET enable_mergejoin = off; SET enable_nestloop = {nested}; \
             SET enable_hashjoin = on; SET jit = off; SET plan_cache_mode = {plans}; \
             SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 2; SET tcp_keepalives_count = 4; \
             SET tcp_user_timeout = 13000; {SESSION_OVERRIDES}; \
             SELECT pid, (extract(epoch FROM backend_start) * 1000000)::bigint, \
             (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint FROM pg_stat_activity WHERE pid = pg_backend_pid()"
        );
        let rows = self.bounded(raw_sql(sqlx::AssertSqlSafe(sql)).fetch_all(connection)).await?;
        let backend =
            |row: &PgRow| Ok(Backend { process: row.try_get(0)?, began: row.try_get(1)?, started: row.try_get(2)? });
        rows.last().map_or(Err(sqlx::Error::RowNotFound), backend).map_err(Failed::Sql)
    }

    /// Tells a session of ours to end, unless that could cut short its commit's waiting for a synchronous standby: PostgreSQL then shows
    /// everybody what no standby may have. Where there are such standbys, only a session that waits for its client is surely not committing.
    /// (A pooler may have given it to `connection`: then what it had under way is over.)
    pub async fn end(&self, connection: &mut PgConnection, session: Backend) -> Result<Fate, Failed> {
        const END: &str = "SELECT CASE WHEN current_setting('synchronous_standby_names') = '' OR wait_event_type = 'Client' \
             THEN pg_terminate_backend(pid) END FROM pg_stat_activity \
             WHERE pid = $1 AND (extract(epoch FROM backend_start) * 1000000)::bigint = $2 AND pid <> pg_backend_pid()";
        let ask = query(END).bind(session.process).bind(session.began);
        let there = self.bounded(ask.fetch_optional(connection)).await?;
        Ok(match there.map(|row| row.try_get::<Option<bool>, _>(0)).transpose().map_err(Failed::Sql)? {
            None => Fate::Ended,
            Some(Some(_)) => Fate::Ending,
            Some(None) => Fate::Committing,
        })
    }

    /// Refuses a pooler that gives each statement any session: it would lose the settings and the prepared statements.
    pub async fn refuse_pooler(&self, first: &mut PgConnection, second: &mut PgConnection) -> Result<(), Error> {
        match pooler::seen(self.settings.silence, first, second).await {
            Ok(None) => Ok(()),
            Ok(Some(seen)) => Err(unusable(
                &self.place,
                format!(
                    "a pooler in transaction mode is between ({seen}); this process relies on what its sessions are set to. Connect \
                     to PostgreSQL itself, or let the pooler use session mode (pgbouncer: pool_mode = session)"
                ),
            )),
            Err(failed) => Err(unwritten(&format!("{} (or a pooler before it)", self.place), &failed)),
        }
    }

    /// What weakens the server's promises. On a connection that is not set up yet.
    pub async fn warnings(&self, connection: &mut PgConnection) -> Result<Vec<Warning>, Error> {
        const ASK: &str = "SELECT current_setting('fsync'), current_setting('full_page_writes'), current_setting('synchronous_commit')";
        let row = self.bounded(raw_sql(ASK).fetch_one(connection)).await;
        let off = |row: &PgRow, at: usize| row.try_get::<String, _>(at).map(|text| text == "off");
        let read = row.and_then(|row| {
            let warnings = [
                (off(&row, 0), Warning::PostgresUnsafe("fsync")),
                (off(&row, 1), Warning::PostgresUnsafe("full_page_writes")),
                (off(&row, 2), Warning::PostgresAsynchronous),
            ];
            let found = warnings.into_iter().filter_map(|(off, warning)| match off {
                Ok(true) => Some(Ok(warning)),
                Ok(false) => None,
                Err(error) => Some(Err(Failed::Sql(error))),
            });
            found.collect()
        });
        read.map_err(|failed| unwritten(&self.place, &failed))
    }

    /// Makes the tables, unless they are there; refuses those of another build.
    pub async fn migrate(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let newest =
            self.bounded(self.schema.stored_version(connection)).await.map_err(|failed| self.refused(&failed))?;
        let known = self.schema.known_version();
        if newest > known {
            let why = format!("schema version {newest}, this build knows up to {known}: use a newer build");
            return Err(unusable(&self.place, why));
        }
        if newest > 0 && newest < known {
            let why = format!(
                "schema version {newest}, an older build's, and this build reads {known}: use the older build, or name another database"
            );
            return Err(unusable(&self.place, why));
        }
        if newest < known {
            let created = self.bounded(columns::add_schema(connection, self.schema.name, self.schema.lock)).await;
            created.map_err(|failed| self.refused(&failed))?;
            let limit = self.settings.silence;
            match timeout(limit, self.schema.migrations.run_direct(None, connection, false)).await {
                Ok(migrated) => migrated.map_err(|error| self.migration(&error))?,
                Err(_) => return Err(unwritten(&self.place, &Failed::Silent(limit))),
            }
        }
        Ok(())
    }

    /// The number under which the oplogs of `cluster` are stored.
    pub async fn cluster_number(&self, connection: &mut PgConnection, cluster: &ClusterName) -> Result<i32, Error> {
        // Read first: a number is not to be used up by every start.
        const NUMBER: &str = "SELECT id FROM clusters WHERE name = $1";
        const ENTER: &str = "INSERT INTO clusters (name) VALUES ($1) ON CONFLICT DO NOTHING";
        let place = format!("{}, table clusters", self.place);
        for _ in 0..2 {
            let row = self.bounded(query(NUMBER).bind(cluster.as_str()).fetch_optional(&mut *connection)).await;
            if let Some(row) = row.map_err(|failed| unwritten(&place, &failed))? {
                return row.try_get(0).map_err(|error| corrupt(&place, of_driver(&error)));
            }
            let entered = self.bounded(query(ENTER).bind(cluster.as_str()).execute(&mut *connection)).await;
            entered.map_err(|failed| self.refused(&failed))?;
        }
        Err(corrupt(&place, "the cluster's row cannot be made"))
    }

    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "the type is open: whatever is added, the schema is not known to be right"
    )]
    fn migration(&self, error: &MigrateError) -> Error {
        match error {
            MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => {
                Error::Unavailable(format!("{}: making the tables: {}", self.place, of_driver(error)))
            }
            other => unusable(&self.place, format!("schema: {other}")),
        }
    }
}

impl Schema {
    /// The newest version that this build makes.
    pub fn known_version(&self) -> i64 {
        newest_known(&self.migrations)
    }

    /// The version that is there; 0: none.
    pub async fn stored_version(&self, connection: &mut PgConnection) -> Result<i64, sqlx::Error> {
        let table = format!("{}._sqlx_migrations", self.name);
        let there = query("SELECT to_regclass($1) IS NOT NULL").bind(&table).fetch_one(&mut *connection).await?;
        if !there.try_get::<bool, _>(0)? {
            return Ok(0);
        }
        let newest = format!("SELECT coalesce(max(version), 0) FROM {table}");
        query(sqlx::AssertSqlSafe(newest)).fetch_one(connection).await?.try_get(0)
    }
}
