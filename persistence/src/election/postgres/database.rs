//! The sessions of the election: each is on the primary, finds the tables made, and is ended by the server when it falls silent.

use super::PostgresOptions;
use crate::cluster::Error;
use crate::cluster::postgres::error::unwritten;
use crate::cluster::postgres::primary::within;
use crate::cluster::postgres::rows::{Table, add_table};
use crate::cluster::postgres::server::Server;
use crate::cluster::postgres::{Options, pooler};
use leasehold_model::{ClusterName, Ttl};
use sqlx::postgres::{PgArguments, PgConnection, PgRow};
use sqlx::{AssertSqlSafe, FromRow, Postgres, raw_sql};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

/// The first version with `idle_session_timeout`.
const OLDEST_VERSION: u32 = 14;

/// The last heartbeat of each cluster. `server` is the start time of the server that took it.
const HEARTBEATS: Table = (
    "heartbeats",
    "cluster INTEGER PRIMARY KEY, owner BYTEA NOT NULL, number BIGINT NOT NULL, ttl_ms BIGINT NOT NULL, \
     server TIMESTAMPTZ NOT NULL",
);
/// The managers, for `status`. No lease depends on it.
const MANAGERS: Table = (
    "managers",
    "cluster TEXT, address TEXT, http_port INTEGER NOT NULL, pid INTEGER NOT NULL, seen TIMESTAMPTZ NOT NULL, \
     PRIMARY KEY (cluster, address)",
);

/// A statement whose rows are read as `T`.
pub(super) type Query<'q, T> = sqlx::query::QueryAs<'q, Postgres, T, PgArguments>;

/// The database of an election.
pub(super) struct Database {
    pub server: Arc<Server>,
    pub ttl: Ttl,
    request_timeout: Duration,
    /// Whether a session was opened once, which shows that the configuration is right.
    reached: AtomicBool,
}

impl Database {
    pub fn new(options: &PostgresOptions, cluster: &ClusterName) -> Result<Self, Error> {
        let PostgresOptions { url, ttl, request_timeout } = options.clone();
        let (connect_timeout, lock_silence) = (request_timeout, ttl.as_duration());
        let options = Options { connect_timeout, lock_silence, always_replicate: true, ..Options::default() };
        let server = Arc::new(Server::new(&url, cluster, options)?);
        Ok(Self { server, ttl, request_timeout, reached: AtomicBool::new(false) })
    }

    /// A new session.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the configuration is wrong, or a newer build wrote the tables.
    pub async fn session(&self) -> Result<PgConnection, Error> {
        let server = &self.server;
        let mut session = self.connect().await?;
        if !self.reached.load(Ordering::Relaxed) {
            pooler::refuse(server, &mut session, &mut self.connect().await?).await?;
        }
        if let Some(version) = session.server_version_num().map(|it| it / 10_000).filter(|it| *it < OLDEST_VERSION) {
            let why = format!("leadership.standbys needs PostgreSQL {OLDEST_VERSION} or later, and this is {version}");
            return Err(Error::Incompatible(format!("{}: {why}", server.place)));
        }
        server.set_up(&mut session).await?;
        server.prepare(&mut session).await?;
        for table in [HEARTBEATS, MANAGERS] {
            server.bounded(add_table(&mut session, table)).await.map_err(|failed| server.refused(&failed))?;
        }
        let timeout = raw_sql(AssertSqlSafe(format!("SET idle_session_timeout = {}", self.ttl.as_ms())));
        server.bounded(timeout.execute(&mut session)).await.map_err(|failed| unwritten(&server.place, &failed))?;
        self.reached.store(true, Ordering::Relaxed);
        Ok(session)
    }

    /// A refusal ends a process only at its start. Later it is an outage, such as a promoted server that lacks a line in `pg_hba.conf`.
    async fn connect(&self) -> Result<PgConnection, Error> {
        let (server, reached) = (&self.server, self.reached.load(Ordering::Relaxed));
        let failed = |failed| if reached { unwritten(&server.place, &failed) } else { server.refused(&failed) };
        server.connect().await.map_err(failed)
    }

    /// The rows of `query`, within the request timeout.
    pub async fn fetch<T>(&self, session: &mut PgConnection, query: Query<'_, T>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let rows = within(self.request_timeout, query.fetch_all(session)).await;
        rows.map_err(|failed| unwritten(&self.server.place, &failed))
    }
}

/// One session that is opened again whenever a statement on it fails or is cancelled.
pub(super) struct Link {
    database: Arc<Database>,
    session: Mutex<Option<PgConnection>>,
}

impl Link {
    pub fn new(database: Arc<Database>) -> Self {
        Self { database, session: Mutex::default() }
    }

    pub async fn fetch<T>(&self, query: Query<'_, T>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let mut kept = self.session.lock().await;
        let mut session = match kept.take() {
            Some(session) => session,
            None => self.database.session().await?,
        };
        let rows = self.database.fetch(&mut session, query).await?;
        *kept = Some(session);
        Ok(rows)
    }

    pub async fn disconnect(&self) {
        *self.session.lock().await = None;
    }
}
