//! Oplogs in a PostgreSQL database, shared by all executors of a cluster; many clusters share one database.
//!
//! # The fence
//! Every write is one statement, which first locks the oplog's record on the condition that it names the writer (see
//! `writes`). PostgreSQL gives that lock to one transaction at a time, and checks the condition on the newest row. So
//! an append and a claim are ordered: either the claim finds the appended entries, or the append finds the claim.
//!
//! An append writes only its entries. Their primary key ensures that the indexes are free. To rule out a gap, the
//! append checks that the previous entry exists, unless this process already knows where the oplog ends (see `ends`).
//!
//! # Commits that hang
//! A commit can hang in the server, for example on a full disk or a replica that does not answer. It keeps the record
//! locked, and its entries are not visible yet. The next owner's claim skips the locked record and is retried. It
//! succeeds as soon as that transaction ends, or fails with `Unavailable` after `lock_timeout`. The server itself ends
//! a statement that exceeds `statement_timeout`, even if the executor that sent it is frozen or gone.
//!
//! # Unknown outcomes
//! A statement that was cancelled, or whose session was lost, may have been committed. Before the caller learns that,
//! the session is ended at the server, so that a later read shows the final outcome. Ending the session may fail. It is
//! also unsafe while the commit waits for a synchronous standby. In both cases the session is watched instead, and
//! reads of the oplogs that it wrote are unavailable until it has ended (see `unsettled`).
//!
//! # Sessions
//! Writes and reads have separate sessions. Writes of different agents are grouped into one statement and one commit. A
//! pooler in transaction mode is refused when the store is opened.

mod audit;
mod chunks;
mod dispatch;
mod ends;
mod error;
mod mark;
mod rows;
mod schedule;
mod setup;
mod writes;

pub use audit::PostgresAudit;

use super::call::Call;
use super::layers::ChunkStore;
use super::{Append, Claimed, Entry, EntryIndex, Error, Fencing, Gate, OplogStore, Warning, Writer, check_writer};
use crate::postgres::unsettled::Unsettled;
use crate::postgres::{Pool, Purpose, durability};
use crate::queue::{self, Submitter};
use async_trait::async_trait;
use dispatch::{Dispatcher, Job};
use ends::Ends;
use leasehold_model::{AgentId, ClusterName, ShardId};
use sqlx::Postgres;
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The store's limits and timeouts.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The number of sessions that write, each one statement at a time. Default 2, at least 1.
    pub writers: usize,
    /// Sessions that read. Default 3, at least 1.
    pub readers: usize,
    /// How long making a connection may take. Default 5 s.
    pub connect_timeout: Duration,
    /// How long a call waits for a lock that another session has on its record or on a table. Default 2 s.
    pub lock_timeout: Duration,
    /// How long the server works on one statement. Default 5 s.
    pub statement_timeout: Duration,
    /// A session is given up if the server does not answer for this long. Default 10 s. Keep it above
    /// `statement_timeout`.
    pub silence: Duration,
    /// Always on, except in benchmarks.
    pub fencing: Fencing,
    /// A gate at which tests pause appends.
    pub hold: Option<Gate>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            writers: 2,
            readers: 3,
            connect_timeout: Duration::from_secs(5),
            lock_timeout: Duration::from_secs(2),
            statement_timeout: Duration::from_secs(5),
            silence: Duration::from_secs(10),
            fencing: Fencing::On,
            hold: None,
        }
    }
}

/// What a handle did since it was opened.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Statements that were committed.
    commits: AtomicU64,
    /// Calls that were fenced.
    fenced: AtomicU64,
}

/// A process's handle on the store. When it is dropped, the queued calls are still carried out.
pub struct PostgresOplogStore {
    jobs: Submitter<Job>,
    readers: Pool,
    unsettled: Arc<Unsettled<AgentId>>,
    cluster: i32,
    counters: Arc<Counters>,
    warnings: Vec<Warning>,
}

impl fmt::Debug for PostgresOplogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresOplogStore").field("place", &self.place()).finish_non_exhaustive()
    }
}

type Asked = Query<'static, Postgres, PgArguments>;

impl PostgresOplogStore {
    /// Opens the oplogs of `cluster` at `url`, and makes the tables if there are none. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Invalid`] when the URL, the credentials or the database are wrong, when a newer build made the tables,
    /// or when a pooler in transaction mode is in front of the server; [`Error::Corrupt`] when the tables are not as we
    /// made them; [`Error::Unavailable`] otherwise.
    pub async fn open(url: &str, cluster: &ClusterName, settings: Settings) -> Result<Self, Error> {
        let settings = Settings { writers: settings.writers.max(1), readers: settings.readers.max(1), ..settings };
        let server = setup::server(url, cluster, &settings)?;
        let mut first = server.connect_first().await?;
        let second = server.connect_first().await?;
        let warnings = durability::check(&server, &mut first.connection).await?;
        let writers = Pool::open(&server, settings.writers, Purpose::Writes, first).await?;
        let readers = Pool::open(&server, settings.readers, Purpose::Reads, second).await?;

        // Use a reading session, because it waits longer for a lock, and another executor may be creating the tables.
        readers.prepare(&setup::TABLES).await?;
        let number = setup::cluster_number(&readers, cluster).await?;

        let counters = Arc::new(Counters::default());
        let (jobs, queue) = queue::channel(&server.place, schedule::BATCH);
        let unsettled = Unsettled::new();
        let dispatcher = Dispatcher {
            sessions: writers,
            settings,
            cluster: number,
            counters: Arc::clone(&counters),
            ends: Ends::default(),
            unsettled: Arc::clone(&unsettled),
        };
        tokio::spawn(schedule::run(Arc::new(dispatcher), queue));
        Ok(Self { jobs, readers, unsettled, cluster: number, counters, warnings })
    }

    /// What an operator should know of the server's settings, as they were when the store was opened.
    #[must_use]
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Statements that this handle has committed.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.counters.commits.load(Ordering::Relaxed)
    }

    /// Calls through this handle that were fenced.
    #[must_use]
    pub fn fenced(&self) -> u64 {
        self.counters.fenced.load(Ordering::Relaxed)
    }

    fn place(&self) -> &str {
        &self.readers.server.place
    }

    fn counted<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if matches!(outcome, Err(Error::Fenced { .. })) {
            self.counters.fenced.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }

    async fn call(&self, call: Call) -> Result<Claimed, Error> {
        self.counted(self.jobs.submit(|answer| Job::new(call, answer)).await)
    }

    /// Runs a statement that only reads, and returns its rows.
    async fn rows(&self, asked: Asked) -> Result<Vec<PgRow>, Error> {
        Ok(self.readers.read(asked).await?)
    }

    /// Fails while a write to `agent` with an unknown outcome may still be committed. See [`Unsettled::settled`].
    async fn settled(&self, agent: &AgentId) -> Result<(), Error> {
        Ok(self.unsettled.settled(agent, &self.readers, || rows::at_oplog(self.place(), agent)).await?)
    }
}

#[async_trait]
impl OplogStore for PostgresOplogStore {
    async fn claim(&self, agent: &AgentId, shard: ShardId, writer: Writer) -> Result<Claimed, Error> {
        check_writer(writer)?;
        self.call(Call::Claim { agent: agent.clone(), shard, writer }).await
    }

    async fn append(&self, append: Append) -> Result<EntryIndex, Error> {
        append.check()?;
        self.call(Call::Append(append)).await.map(|done| done.next)
    }

    async fn read(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Entry>, Error> {
        self.page(agent, writer, from, limit).await?.primary_only(agent, from)
    }

    async fn find(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Entry>, Error> {
        let found = self.look_up(agent, writer, key).await?;
        found.map(|found| found.primary_only(agent)).transpose()
    }

    async fn delete(&self, agent: &AgentId, writer: Writer, expected: EntryIndex) -> Result<(), Error> {
        self.call(Call::Delete { agent: agent.clone(), writer, expected }).await.map(drop)
    }

    async fn suspend(&self, agent: &AgentId, writer: Writer) -> Result<(), Error> {
        self.call(Call::Suspend { agent: agent.clone(), writer }).await.map(drop)
    }

    async fn running(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<AgentId>, Error> {
        let after = after.map_or_else(String::new, |agent| agent.as_str().to_owned());
        let asked = sqlx::query(rows::RUNNING).bind(self.cluster).bind(i64::from(shard.0));
        let place = format!("{}: shard {shard}", self.place());
        let rows = self.rows(asked.bind(after).bind(i64::from(limit))).await?;
        rows.iter().map(|row| rows::agent(row, &place)).collect()
    }

    async fn agents(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<(AgentId, bool)>, Error> {
        let after = after.map_or_else(String::new, |agent| agent.as_str().to_owned());
        let asked = sqlx::query(rows::AGENTS).bind(self.cluster).bind(i64::from(shard.0));
        let place = format!("{}: shard {shard}", self.place());
        let rows = self.rows(asked.bind(after).bind(i64::from(limit))).await?;
        rows.iter().map(|row| rows::listed(row, &place)).collect()
    }

    async fn agents_of(
        &self,
        shards: &[ShardId],
        after: Option<&AgentId>,
        limit: u32,
    ) -> Result<Vec<(ShardId, AgentId, bool)>, Error> {
        let all: Vec<_> = shards.iter().map(|shard| i64::from(shard.0)).collect();
        let asked = sqlx::query(rows::AGENTS_OF).bind(self.cluster).bind(all).bind(after.map_or("", AgentId::as_str));
        let rows = self.rows(asked.bind(i64::from(limit))).await?;
        rows.iter().map(|row| rows::listed_with_shard(row, self.place())).collect()
    }

    async fn recorded(&self, agent: &AgentId) -> Result<Option<Writer>, Error> {
        let asked = sqlx::query(rows::RECORDED).bind(self.cluster).bind(agent.as_str().to_owned());
        let rows = self.rows(asked).await?;
        let place = rows::at_oplog(self.place(), agent);
        rows.first().map(|row| rows::writer(row, "epoch", "executor", &place)).transpose()
    }
}
