//! The values that the units of a cluster agree on, such as its secret, in the table `cluster_values`. A *unit* is one
//! `shard-manager up`. The first unit makes the table.
//!
//! Operators' commands also use this module, to find the clusters in a database and their managers.

use super::PostgresOptions;
use super::database::{Database, Query};
use super::join_tokens::TokenTable;
use super::link::Link;
use super::presence::ManagerProof;
use super::units::UNITS;
use crate::cause::Cause;
use crate::cluster::Error;
use crate::postgres::Failed;
use crate::postgres::causes::{cause_of, find_lock};
use crate::postgres::error::{code, is_full};
use crate::postgres::schema::Table;
use leasehold_model::{Address, ClusterName};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{FromRow, query_as, raw_sql};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const VALUES: Table = ("cluster_values", "cluster TEXT, name TEXT, value TEXT NOT NULL, PRIMARY KEY (cluster, name)");

/// How long an operator's command waits for a manager to renew its row. A renewal proves that the manager uses this
/// database. The command checks every `PROOF_POLL`.
const PROOF_PATIENCE: Duration = Duration::from_secs(3);
const PROOF_POLL: Duration = Duration::from_millis(100);
/// The most managers that `live_managers` returns.
const MAX_MANAGERS: usize = 16;

/// A table, and whether it is known to exist. After a failure it is looked for again, since a restore can remove it.
pub(super) struct LazyTable(Table, AtomicBool);

/// The named values of one cluster. It keeps one session, and checks the server as a manager does.
pub struct ClusterValues {
    pub(super) database: Arc<Database>,
    pub(super) link: Link,
    tokens: TokenTable,
    values: LazyTable,
    pub(super) units: LazyTable,
}

/// A cluster as an operator's command finds it.
#[derive(Clone, PartialEq, Eq)]
pub struct FoundCluster {
    /// Its name.
    pub name: String,
    /// The value that was asked for, if it has one.
    pub value: Option<String>,
    /// Whether any manager has a row. [`ClusterValues::live_managers`] says which of them use this database.
    pub has_managers: bool,
}

impl ClusterValues {
    /// Connects when it is first used.
    ///
    /// # Errors
    /// The URL is wrong.
    pub fn new(options: &PostgresOptions, cluster: &ClusterName) -> Result<Self, Error> {
        let database = Arc::new(Database::new(options, cluster)?);
        let link = Link::new(Arc::clone(&database));
        let tokens = TokenTable::new(Arc::clone(&database));
        let values = LazyTable(VALUES, AtomicBool::new(false));
        let units = LazyTable(UNITS, AtomicBool::new(false));
        Ok(Self { database, link, tokens, values, units })
    }

    /// Each server of the URL as `HOST:PORT`. A Unix socket has its path as the host.
    pub async fn endpoints(&self) -> Vec<String> {
        self.database.server.address().await.hosts.iter().map(|host| host.endpoint()).collect()
    }

    /// Whether the password was refused, and no login has succeeded since.
    pub fn was_password_refused(&self) -> bool {
        self.database.server.primary.logins.were_refused()
    }

    /// Whether the last login has succeeded.
    pub fn was_password_accepted(&self) -> bool {
        self.database.server.primary.logins.were_accepted()
    }

    /// Whether the password is refused. This logs in to find out, unless a refusal is too recent for a retry.
    pub async fn refuses_password(&self) -> bool {
        self.database.server.refuses_password().await
    }

    /// Whether the server answers a new login in time. A refusal is an answer too, since it shows that the way to the
    /// server works.
    ///
    /// Here the time limit is for the whole login. A unit asks only if it has lost the database while others have it,
    /// and must then also step aside if its link is too slow to serve over.
    pub async fn answers_login(&self) -> bool {
        let server = &self.database.server;
        let limit = server.address().await.connect_timeout.unwrap_or(self.database.request_timeout);
        match timeout(limit, server.connect_briefly()).await.unwrap_or(Err(Failed::Silent(limit))) {
            Ok(session) => {
                server.close(session).await;
                true
            }
            Err(failed) => {
                tracing::debug!(error = %failed, "a login has failed");
                code(&failed).is_some() || is_full(&failed) || self.was_password_refused()
            }
        }
    }

    /// Tries a new login, and returns why the database gives no session, if the cause is a known one.
    pub async fn login_obstacle(&self) -> Option<Cause> {
        let server = &self.database.server;
        match server.connect_briefly().await {
            Ok(session) => {
                server.close(session).await;
                None
            }
            Err(failed) => cause_of(&failed),
        }
    }

    /// Runs a query on a table, which it first makes if that is not known to exist.
    pub(super) async fn fetch_from<T>(
        &self,
        LazyTable(table, exists): &LazyTable,
        query: Query<'_, T>,
    ) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin + 'static,
    {
        if !exists.load(Ordering::Relaxed) {
            self.link.add_table(*table).await?;
            exists.store(true, Ordering::Relaxed);
        }
        self.link.fetch(query).await.inspect_err(|_| exists.store(false, Ordering::Relaxed))
    }

    /// Runs a statement on `cluster_values` that returns at most one text. $1 is the cluster, and `arguments` follow.
    async fn fetch(&self, sql: &'static str, arguments: &[Option<&str>]) -> Result<Option<String>, Error> {
        let query = query_as::<_, (String,)>(sql).bind(self.database.cluster.as_str());
        let query = arguments.iter().fold(query, |query, argument| query.bind(*argument));
        Ok(self.fetch_from(&self.values, query).await?.pop().map(|(value,)| value))
    }

    /// The value of `name`, if the cluster has one.
    ///
    /// # Errors
    /// [`Error::Incompatible`] if the URL or the server is wrong, and else [`Error::Unavailable`].
    pub async fn read(&self, name: &str) -> Result<Option<String>, Error> {
        self.fetch("SELECT value FROM cluster_values WHERE cluster = $1 AND name = $2", &[Some(name)]).await
    }

    /// Stores `new` if `name` has no value, or has the `expected` one. Returns whether it did.
    ///
    /// # Errors
    /// As [`Self::read`]. The value may have been stored, so read it again.
    pub async fn swap(&self, name: &str, expected: Option<&str>, new: &str) -> Result<bool, Error> {
        const SWAP: &str = "INSERT INTO cluster_values AS stored VALUES ($1, $2, $3) ON CONFLICT (cluster, name) \
             DO UPDATE SET value = excluded.value WHERE stored.value = $4 RETURNING name";
        Ok(self.fetch(SWAP, &[Some(name), Some(new), expected]).await?.is_some())
    }

    /// Whether a manager of the cluster runs with a join token.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn has_live_manager(&self) -> Result<bool, Error> {
        Ok(!self.tokens.read(&self.link).await?.is_empty())
    }

    /// The managers that prove within a few seconds that they use this database, the most recently seen first. It
    /// changes nothing.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn live_managers(&self) -> Result<Vec<Address>, Error> {
        let Database { server, cluster, .. } = &*self.database;
        let mut session = server.connect_briefly().await.map_err(|failed| server.refused(&failed))?;
        let began = Instant::now();
        let mut proof = ManagerProof::default();
        loop {
            let rows = server.bounded(look_up(&mut session.connection, ManagerProof::query(cluster.as_str()))).await;
            let rows = rows.map_err(|failed| server.refused(&failed))?;
            let live = proof.accepted(&rows);

            // One unit's manager is enough, because it can name the leader. Without a unit, wait for all managers,
            // because other standbys may have their ports closed.
            let has_unit = rows.iter().any(|(.., holds_lock)| *holds_lock);
            let are_all_live = !live.is_empty() && live.len() >= rows.len();
            if has_unit || are_all_live || began.elapsed() >= PROOF_PATIENCE {
                return Ok(live.into_iter().take(MAX_MANAGERS).collect());
            }
            sleep(PROOF_POLL).await;
        }
    }

    /// The HTTP port of the manager that serves gRPC at `address`, if it has a row. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn http_port(&self, address: &Address) -> Result<Option<u16>, Error> {
        const PORT: &str = "SELECT http_port FROM leasehold.managers WHERE cluster = $1 AND address = $2";
        let Database { server, cluster, .. } = &*self.database;
        let mut session = server.connect_briefly().await.map_err(|failed| server.refused(&failed))?;
        let query = query_as::<_, (i32,)>(PORT).bind(cluster.as_str()).bind(address.as_str());
        let ports = server.bounded(look_up(&mut session.connection, query)).await;
        Ok(ports.map_err(|failed| server.refused(&failed))?.pop().and_then(|(port,)| port.try_into().ok()))
    }

    /// Why no unit can work on this database, and what to do about it, if the cause is a known one. It changes nothing.
    pub async fn diagnose(&self) -> Option<String> {
        let server = &self.database.server;
        let examine = async {
            let mut session = server.connect().await?;
            server.check_writable(&mut session, self.database.request_timeout).await?;
            server.bounded(find_lock(&mut session.connection)).await
        };
        let failed = match examine.await {
            Ok(None) => return None,
            Ok(Some(failed)) | Err(failed) => failed,
        };
        Some(format!("{} ({}: {failed})", cause_of(&failed)?, server.place))
    }

    /// Finds the clusters of this database that have the value `name`, and those that have a row in the table
    /// `managers`. Only managers that run with standbys write such rows. It reads up to 1,000 clusters from each table.
    /// It changes nothing.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn find_clusters(&self, name: &str) -> Result<Vec<FoundCluster>, Error> {
        let server = &self.database.server;
        let mut session = server.connect_briefly().await.map_err(|failed| server.refused(&failed))?;
        let found = server.bounded(find_clusters(&mut session.connection, name)).await;
        Ok(found.map_err(|failed| server.refused(&failed))?)
    }
}

/// Runs a query in one transaction, without preparing it. Nothing stays on the session, so this works through any
/// pooler.
pub(super) async fn look_up<T>(connection: &mut PgConnection, query: Query<'_, T>) -> sqlx::Result<Vec<T>>
where
    T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
{
    raw_sql("BEGIN; SET LOCAL lock_timeout = '5s'; SET LOCAL row_security = off").execute(&mut *connection).await?;
    let rows = query.persistent(false).fetch_all(&mut *connection).await?;
    raw_sql("COMMIT").execute(connection).await.map(|_| rows)
}

async fn find_clusters(connection: &mut PgConnection, name: &str) -> sqlx::Result<Vec<FoundCluster>> {
    const TABLES: &str = "SELECT tablename::text FROM pg_tables WHERE schemaname = 'leasehold'";
    const READ_VALUES: &str = "SELECT cluster, value FROM leasehold.cluster_values WHERE name = $1 LIMIT 1000";
    const READ_MANAGERS: &str = "SELECT DISTINCT cluster FROM leasehold.managers LIMIT 1000";

    let mut found = std::collections::BTreeMap::new();
    let new = |name: &String| FoundCluster { name: name.clone(), value: None, has_managers: false };
    let tables: Vec<(String,)> = look_up(connection, query_as(TABLES)).await?;

    if tables.iter().any(|(it,)| it == VALUES.0) {
        for (cluster, value) in look_up(connection, query_as(READ_VALUES).bind(name)).await? {
            found.entry(cluster).or_insert_with_key(new).value = Some(value);
        }
    }

    if tables.iter().any(|(it,)| it == "managers") {
        for (cluster,) in look_up(connection, query_as(READ_MANAGERS)).await? {
            found.entry(cluster).or_insert_with_key(new).has_managers = true;
        }
    }
    Ok(found.into_values().collect())
}
