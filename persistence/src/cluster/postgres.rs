//! A cluster store in a PostgreSQL database, for a manager that runs alone or was elected. Many clusters share one
//! database.
//!
//! The owner holds an advisory lock on one connection (see `lock`), and writes on a second one (see `writer`), so that
//! a blocked write does not hold up confirmations of the leadership. The lock could be lost just before a write, so
//! each write also checks the owner's token in the cluster's row. `docs/internals/decisions/0007` has the alternatives.
//!
//! An acknowledged write is on the server's disk.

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
    /// This process's gRPC address. Another process that finds the store taken shows it in its error.
    pub address: Option<String>,
    /// How long each exchange of a login may take. 5 s by default.
    pub connect_timeout: Duration,
    /// How long to wait for a lock on a row or a table, or for the store's advisory lock. 2 s by default.
    pub lock_timeout: Duration,
    /// How long the server works on one statement. 5 s by default.
    pub statement_timeout: Duration,
    /// A connection is given up if the server does not answer for this long. 10 s by default. Keep it above
    /// `statement_timeout`.
    pub silence: Duration,
    /// Like `silence`, but for the connection that holds the lock. Giving that connection up ends the ownership. 30 s
    /// by default.
    pub lock_silence: Duration,
    /// Whether commits wait for synchronous replicas even if the server's default is `synchronous_commit = local`.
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

/// The managers' store in PostgreSQL. Dropping it gives up the ownership, once the queued jobs are done.
#[derive(Debug)]
pub struct PostgresClusterStore {
    cluster: ClusterName,
    jobs: Jobs,
    lock: LockHandle,
    timeline: Option<u32>,
    system: u64,
    /// The tasks that watch the URL's hosts for a promoted replica. There are none if the URL has only one host. There
    /// are none for an elected manager either, because its election watches the hosts.
    _promotions: JoinSet<()>,
}

impl PostgresClusterStore {
    /// Opens the store of `cluster` at `url`, makes its tables if there are none, and takes ownership of it. It needs a
    /// tokio runtime.
    ///
    /// The URL has the form `postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full&sslrootcert=FILE`. The password may
    /// also come from PGPASSWORD or a passfile.
    ///
    /// # Errors
    /// [`Error::NotOwner`], which names the owner, if another process has the store. [`Error::Incompatible`] if the
    /// URL, the credentials, a certificate or the database are wrong, if a newer build wrote the tables, or if a pooler
    /// is in transaction mode. [`Error::Corrupt`] if the tables were altered. Otherwise [`Error::Unavailable`].
    pub async fn open(url: &str, cluster: &ClusterName, options: Options) -> Result<Self, Error> {
        let server = Arc::new(setup::server(url, cluster, &options)?);
        let mut lock_connection = server.connect_first().await?.connection;
        let mut write_connection = server.connect_first().await?.connection;
        durability::check(&server, &mut lock_connection).await?;
        setup::session(&server, &mut lock_connection).await?;
        setup::session(&server, &mut write_connection).await?;

        let key = lock::take(&server, cluster, &mut lock_connection).await?;
        setup::tables(&server, &mut lock_connection, &[]).await?;
        let token = uuid::Uuid::new_v4().into_bytes();
        let timeline = server.timeline(&mut lock_connection).await?;
        let address = options.address.as_deref();
        let title = lock::take_over(&server, cluster, &mut lock_connection, timeline, token, address).await?;
        let lock = lock::spawn(&server, lock_connection, key, title.timeline, options.lock_silence);

        let runtime = Handle::current();
        let promotions = if server.host_count() > 1 {
            promotions::watch(&server, &runtime, promotions::MANAGER)
        } else {
            JoinSet::new()
        };
        let store = Self::owning(server, cluster, lock, title, write_connection, &runtime);
        Ok(Self { _promotions: promotions, ..store })
    }

    /// Builds the store for a manager that has the lock and has taken over. Its writer runs on `runtime`, and uses
    /// `connection`.
    pub(crate) fn owning(
        server: Arc<Server>,
        cluster: &ClusterName,
        lock: LockHandle,
        title: Title,
        connection: PgConnection,
        runtime: &Handle,
    ) -> Self {
        let cluster = cluster.clone();
        let counters = Arc::<Counters>::default();
        let (jobs, received) = Jobs::new(&counters);
        let writer = writer::Writer::new(server, cluster.clone(), lock.clone(), title, connection);
        runtime.spawn(writer::run(writer, counters, received));
        Self { cluster, jobs, lock, timeline: title.timeline, system: title.system, _promotions: JoinSet::new() }
    }

    /// The store of a leadership that is over: every confirmation and every write fails.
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

    /// Queries the connection that holds the lock. All callers that are waiting share one query. The query reads none
    /// of our tables, so leases can be renewed even while a table is locked.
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
