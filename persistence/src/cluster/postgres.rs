//! A cluster store in a PostgreSQL database, for a manager that runs alone or was elected. Many clusters share one database.
//!
//! Ownership is a session advisory lock on a connection of its own (see `lock`), and a token in the cluster's row that
//! every write compares (see `writer`): docs/internals/decisions/0007. What is acknowledged is on the server's disk.

pub(crate) mod lock;
mod rows;
pub(crate) mod setup;
mod writer;

use super::jobs::Jobs;
use super::{Counters, Error, StateStore, Transaction};
use crate::postgres::{Server, durability, promotions};
use async_trait::async_trait;
use leasehold_model::history::Entry;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use lock::{LockHandle, Title};
use sqlx::postgres::PgConnection;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// How a store is opened.
#[derive(Debug, Clone)]
pub struct Options {
    /// Where this process is reached over gRPC, shown to whoever finds the store taken.
    pub address: Option<String>,
    /// How long making a connection may take. 5 s by default.
    pub connect_timeout: Duration,
    /// How long a statement waits for a lock that somebody has on a row or a table, and an opening for the ownership. 2 s by default.
    pub lock_timeout: Duration,
    /// How long the server works on one statement. 5 s by default.
    pub statement_timeout: Duration,
    /// After how long without an answer a connection is given up. 10 s by default; above the statement timeout.
    pub silence: Duration,
    /// The same for the connection that holds the lock: giving it up ends the ownership. 30 s by default.
    pub lock_silence: Duration,
    /// Whether commits wait for synchronous replicas even where the server's default is `synchronous_commit = local`.
    pub always_replicate: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            address: None,
            connect_timeout: Duration::from_secs(5),
            lock_timeout: Duration::from_secs(2),
            statement_timeout: Duration::from_secs(5),
            silence: Duration::from_secs(10),
            lock_silence: Duration::from_secs(30),
            always_replicate: false,
        }
    }
}

/// The store. Dropping it lets go of the ownership, once what was asked of it is done.
#[derive(Debug)]
pub struct PostgresClusterStore {
    cluster: ClusterName,
    jobs: Jobs,
    lock: LockHandle,
    timeline: Option<u32>,
    system: u64,
    /// Empty with one host, and after an election, which watches by itself.
    _promotions: JoinSet<()>,
}

impl PostgresClusterStore {
    /// Opens the store of `cluster` at `url` (`postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full&sslrootcert=FILE`; the password
    /// also from PGPASSWORD or a passfile), makes its tables if there are none, and takes ownership of it. Works inside a tokio runtime.
    ///
    /// # Errors
    /// [`Error::NotOwner`] when another process has it, naming whom; [`Error::Incompatible`] when the URL, the
    /// credentials, a certificate or the database are wrong, when a newer build wrote the tables, or when a pooler in transaction mode is
    /// between; [`Error::Corrupt`] when the tables are not as we made them; [`Error::Unavailable`] otherwise.
    pub async fn open(url: &str, cluster: &ClusterName, options: Options) -> Result<Self, Error> {
        let server = Arc::new(setup::server(url, cluster, &options)?);
        let (holder, second) = (server.connect_first().await?, server.connect_first().await?);
        let (mut holder, mut second) = (holder.connection, second.connection);
        durability::check(&server, &mut holder).await?;
        setup::session(&server, &mut holder).await?;
        setup::session(&server, &mut second).await?;
        let key = lock::take(&server, cluster, &mut holder).await?;
        setup::tables(&server, &mut holder).await?;
        let token = uuid::Uuid::new_v4().into_bytes();
        let title = lock::take_over(&server, cluster, &mut holder, token, options.address.as_deref()).await?;
        let (lock, runtime) =
            (lock::spawn(&server, holder, key, title.timeline, options.lock_silence), Handle::current());
        let promotions = if server.host_count() > 1 {
            promotions::watch(&server, &runtime, promotions::MANAGER)
        } else {
            JoinSet::new()
        };
        Ok(Self { _promotions: promotions, ..Self::owning(server, cluster, (lock, title), second, &runtime) })
    }

    /// The store of whoever has taken over. It writes on `runtime`, by `connection`.
    pub(crate) fn owning(
        server: Arc<Server>,
        cluster: &ClusterName,
        (lock, title): (LockHandle, Title),
        connection: PgConnection,
        runtime: &Handle,
    ) -> Self {
        let (cluster, counters) = (cluster.clone(), Arc::<Counters>::default());
        let (jobs, received) = Jobs::new(&counters);
        runtime.spawn(writer::run((server, cluster.clone()), connection, title, (lock.clone(), counters), received));
        Self { cluster, jobs, lock, timeline: title.timeline, system: title.system, _promotions: JoinSet::new() }
    }

    /// The store of a leadership that is over: it confirms nothing and takes no write.
    pub(crate) fn lost(cluster: &ClusterName) -> Self {
        Self {
            cluster: cluster.clone(),
            jobs: Jobs::new(&Arc::default()).0,
            lock: LockHandle::released(),
            timeline: None,
            system: 0,
            _promotions: JoinSet::new(),
        }
    }

    pub(crate) const fn lock(&self) -> &LockHandle {
        &self.lock
    }

    /// How often the store was used since it was opened.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(self.jobs.counters())
    }
}

#[async_trait]
impl StateStore for PostgresClusterStore {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        if *cluster != self.cluster {
            return Err(Error::Incompatible(format!(
                "the store was opened for cluster {:?}, not for cluster {:?}",
                self.cluster.as_str(),
                cluster.as_str()
            )));
        }
        self.jobs.load(cluster, shard_count).await
    }

    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        self.jobs.commit(write).await
    }

    fn keeps_records(&self) -> bool {
        true
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        self.jobs.history(after).await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        self.jobs.outcome(tag).await
    }

    /// On the connection that holds the lock, one query for everybody who waits; no table is touched, so that a table
    /// that somebody has locked ends no lease.
    async fn confirm_leadership(&self) -> Result<(), Error> {
        Counters::add(&self.jobs.counters().confirmations, 1);
        self.lock.confirm().await
    }

    async fn timeline(&self) -> Result<Option<u32>, Error> {
        Ok(self.timeline)
    }

    fn system(&self) -> u64 {
        self.system
    }

    /// Nothing to do: the rows are the present state, and PostgreSQL's own autovacuum clears what was replaced.
    async fn compact(&self, _upto: Revision) -> Result<(), Error> {
        Ok(())
    }
}
