//! Opens the sessions of the election.
//!
//! Each session is on the primary, and opening it creates any missing tables. The server ends a session that is idle
//! for the leadership's ttl.

use super::slowness::Slowness;
use super::{PostgresOptions, locked};
use crate::cause::Cause;
use crate::cluster::Error;
use crate::cluster::postgres::{Options, setup};
use crate::postgres::primary::Role;
use crate::postgres::schema::Table;
use crate::postgres::{Failed, Server, Session, within};
use crate::silence;
use futures::FutureExt;
use leasehold_model::{ClusterName, Ttl};
use sqlx::postgres::{PgArguments, PgConnection, PgRow};
use sqlx::{AssertSqlSafe, FromRow, Postgres, raw_sql};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The first version of PostgreSQL that has `idle_session_timeout`.
const OLDEST_VERSION: u32 = 14;

/// The last heartbeat of each cluster. `server` is the start time of the server on which the heartbeat was committed.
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

/// Turns `Error::Corrupt` into `Error::Unavailable`. A server that is being restored or replaced can look damaged for a
/// while, so the caller should retry.
pub(super) fn as_outage(error: Error) -> Error {
    if let Error::Corrupt { place, what } = error { Error::Unavailable(format!("{place}: {what}")) } else { error }
}

/// The database of an election.
pub(super) struct Database {
    pub server: Arc<Server>,
    pub cluster: ClusterName,
    pub ttl: Ttl,
    pub request_timeout: Duration,
    pub has_demotion_time: bool,
    pub is_unit: bool,
    /// The host that last answered a query, and when that query was sent.
    answered: std::sync::Mutex<Option<(String, Instant)>>,
    slowness: Slowness,
}

impl Database {
    pub fn new(options: &PostgresOptions, cluster: &ClusterName) -> Result<Self, Error> {
        let PostgresOptions { url, ttl, request_timeout, is_witness, has_demotion_time, is_unit } = options.clone();
        let options = Options { connect_timeout: request_timeout, always_replicate: true, ..Options::default() };
        let server = Arc::new(setup::server(&url, cluster, &options)?);
        if is_witness {
            server.outlast_errors();
        }
        Ok(Self {
            slowness: Slowness::new(Arc::clone(&server), ttl.as_duration()),
            server,
            cluster: cluster.clone(),
            ttl,
            request_timeout,
            has_demotion_time,
            is_unit,
            answered: None.into(),
        })
    }

    /// How often an otherwise idle session must be used, so that the server does not end it after the ttl.
    pub fn renewal_pause(&self) -> Duration {
        (self.ttl.as_duration() / 2).clamp(Duration::from_secs(1), Duration::from_secs(2))
    }

    /// A new session.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the configuration is wrong, or a newer build wrote the tables.
    pub async fn session(&self) -> Result<Session, Error> {
        let ttl = self.ttl.as_duration();
        let began = Instant::now();
        let opened = silence::timeout(ttl, self.open().boxed()).await;
        let opened = opened.unwrap_or_else(|_| Err(self.outage(&Failed::Silent(ttl))));
        if opened.is_err() {
            self.slowness.note_wait(began.elapsed());
        }
        opened.map_err(as_outage)
    }

    async fn open(&self) -> Result<Session, Error> {
        let server = &self.server;
        let mut session = server.connect_first().await?;
        let role = server.primary.role(&mut session, self.request_timeout).await;
        if role.map_err(|failed| self.outage(&failed))? == Role::ReadOnly {
            return Err(Error::Unavailable(format!("{}: {}", server.place, Cause::ReadOnly)));
        }

        let connection = &mut session.connection;
        if let Some(version) = connection.server_version_num().map(|it| it / 10_000).filter(|it| *it < OLDEST_VERSION) {
            let why = format!("leadership.standbys needs PostgreSQL {OLDEST_VERSION} or later, and this is {version}");
            return Err(Error::Incompatible(format!("{}: {why}", server.place)));
        }

        setup::session(server, connection).await?;
        setup::tables(server, connection, &[HEARTBEATS, MANAGERS]).await?;
        self.set_idle_timeout(connection, Some(self.ttl)).await?;

        // One login has worked, so a later refusal counts as an outage. For example, a promoted server may lack a line
        // in `pg_hba.conf`.
        server.outlast_errors();
        Ok(session)
    }

    /// Makes the server end the session after a silence of `after`. With `None`, it never does.
    pub async fn set_idle_timeout(&self, connection: &mut PgConnection, after: Option<Ttl>) -> Result<(), Error> {
        let set = raw_sql(AssertSqlSafe(format!("SET idle_session_timeout = {}", after.map_or(0, |it| it.as_ms()))));
        within(self.request_timeout, set.execute(connection)).await.map(drop).map_err(|failed| self.outage(&failed))
    }

    /// Whether the host `endpoint` has answered a query that was sent after `since`.
    pub fn has_answered(&self, endpoint: &str, since: Instant) -> bool {
        locked(&self.answered).as_ref().is_some_and(|(host, sent)| host == endpoint && *sent >= since)
    }

    pub fn outage(&self, failed: &Failed) -> Error {
        self.server.outage(&self.server.place, failed).into()
    }

    /// The rows of `query`. Each exchange may take the request timeout.
    pub async fn fetch<T>(&self, session: &mut Session, query: Query<'_, T>) -> Result<Vec<T>, Failed>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let sent = Instant::now();
        let rows = within(self.request_timeout, query.fetch_all(&mut session.connection)).await;
        self.slowness.note_wait(sent.elapsed());

        let rows = rows?;
        *locked(&self.answered) = Some((session.endpoint.clone(), sent));
        Ok(rows)
    }
}
