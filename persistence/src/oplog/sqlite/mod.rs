//! Oplogs in SQLite, shared by all executors of one machine.
//!
//! The store is a directory on a local file system (never a network share: it needs working locks and shared memory).
//! Any number of executor processes may open it. Each has one task that writes, and groups the calls of all its agents
//! into one transaction (WAL, `synchronous=FULL`, `BEGIN IMMEDIATE`). Another task batches their reads.
//!
//! # The frozen writer
//!
//! A process that is frozen in the middle of a commit (SIGSTOP, a paused VM) holds SQLite's write lock until it wakes.
//! Its successor could not write, however high its epoch. So the directory holds *generations* of the database,
//! `gen-000001.db` and on. The current one is the highest that is complete, provided that no higher one is being made.
//!
//! A writer that has waited `step_around_after` for the lock, and has seen no commit in that time, *steps around* the
//! frozen process by making the next generation. Such a *stepper* does this:
//!
//! 1. It creates the *marker* `gen-N.pending` (O_EXCL), with N above every database and marker, and locks it (flock).
//! 2. Only then does it look for the highest complete generation. It copies that into `gen-N.copy`, and syncs the copy.
//!    The copy is a read, which no writer can block in WAL mode.
//! 3. It renames the copy to `gen-N.db`, makes the name durable, and removes the marker.
//!
//! After each COMMIT and before it acknowledges, every process looks for a marker or a database above its own
//! generation. If there is one, it waits for the new generation, and checks whether its entries are there. If the
//! entries are missing, they can never appear later. So the process repeats the call in the new generation, under the
//! fence as usual. Reads make the same check, and are repeated too.
//!
//! **Why no acknowledged write is lost.** A write that was committed before the stepper took its snapshot is in the
//! copy. A write that was committed later is also checked later, and so after the marker was created. That check finds
//! the marker, or else the new database, because the rename comes before the marker's removal.
//!
//! **Why "not found there" is final.** Let g be the highest complete generation, with no marker above it. Every later
//! stepper creates its marker before it chooses its source, so its source is g or above. So a write that missed g is in
//! no later generation either.
//!
//! **A frozen or dead stepper.** A frozen stepper still holds its marker's lock, but its heartbeat in the marker stops.
//! It is stepped around in turn, with a higher number. If it wakes and completes its generation, a higher generation or
//! marker already exists. So no commit in its generation is acknowledged.
//!
//! A dead stepper has lost its marker's lock. The first process that gets the lock removes the marker. The dead
//! stepper's copy is never put in place: a copy is renamed only by the process that holds its marker's lock, and never
//! over an existing generation.
//!
//! An old generation is deleted once nobody holds the shared lock on its `gen-N.inuse`, so no open connection loses its
//! file.
//!
//! # Limits
//! - A process can also freeze where it blocks readers: while it recovers a WAL after a crash, closes the store's last
//!   connection, or updates the header of the WAL index. Calls then fail with `Unavailable` until it wakes or is
//!   killed. These moments are short, but `make trial NAME=zombie`, which aims its freezes at commits, hit one in 2 of about 54.
//! - A copy takes time in proportion to the data, and writes wait meanwhile.
//! - No other program may write to these files, because its transaction is lost if it is stepped around.

mod audit;
mod chunks;
mod generation;
pub(super) mod owner;
mod reader;
mod rows;
mod writer;

pub use audit::SqliteAudit;

use super::call::Call;
use super::layers::ChunkStore;
use super::{Append, Claimed, Entry, EntryIndex, Error, Fencing, OplogStore, Writer, check_writer};
use crate::queue::{self, Submitter};
use async_trait::async_trait;
use futures::future::BoxFuture;
use generation::Directory;
use leasehold_model::{AgentId, ShardId};
use reader::{Ask, ReaderTask, Request, Statement};
use rows::arguments;
use sqlx::sqlite::{SqliteArguments, SqliteRow};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use writer::{Job, WriterTask};

/// The most calls that wait for the reader. Further callers wait for room.
const QUEUE: usize = 1024;

/// Moments at which a test may stop a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// The transaction is written, not committed.
    Written,
    /// The transaction is committed. The check for a newer generation has not been made yet.
    Committed,
    /// A marker is in place.
    Marked,
    /// The copy is complete, not in place.
    Copied,
    /// The copy has been renamed into place. Its marker has not been removed yet.
    Renamed,
}

/// Called at every [`Point`].
pub type Probe = Arc<dyn Fn(Point) -> BoxFuture<'static, ()> + Send + Sync>;

/// The store's limits and timeouts.
#[derive(Clone)]
pub struct Settings {
    /// If another process holds the write lock this long without a commit, it counts as frozen and is stepped around.
    /// The default is 1 s, or 500 ms in the lease profile `fast`.
    pub step_around_after: Duration,
    /// A call that is not carried out within this time fails with `Unavailable`. If it may have been written, it fails
    /// with `Unknown` instead. Default 10 s.
    pub give_up_after: Duration,
    /// The most pages that the database may have, at 2 KiB each. A call that needs more fails with `Unavailable`. By
    /// default, only the size of the disk limits the database.
    pub max_pages: Option<u32>,
    /// Always on, except in benchmarks.
    pub fencing: Fencing,
    /// A callback with which tests pause the process.
    pub probe: Option<Probe>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            step_around_after: Duration::from_secs(1),
            give_up_after: Duration::from_secs(10),
            max_pages: None,
            fencing: Fencing::On,
            probe: None,
        }
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("step_around_after", &self.step_around_after)
            .field("give_up_after", &self.give_up_after)
            .field("max_pages", &self.max_pages)
            .finish_non_exhaustive()
    }
}

impl Settings {
    async fn at(&self, point: Point) {
        if let Some(probe) = &self.probe {
            probe(point).await;
        }
    }
}

/// What a handle did since it was opened.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Transactions acknowledged.
    commits: AtomicU64,
    /// Calls that were fenced.
    fenced: AtomicU64,
}

/// A process's handle on the store. When it is dropped, the queued calls are still carried out.
#[derive(Debug)]
pub struct SqliteOplogStore {
    directory: Directory,
    jobs: Submitter<Job>,
    asks: mpsc::Sender<Request>,
    counters: Arc<Counters>,
}

impl SqliteOplogStore {
    /// Opens the store in `folder`, which is created if it is not there. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Unavailable`] naming the path when it is no directory, cannot be written, or has a newer build's
    /// schema; [`Error::Corrupt`] if the file is not a valid database.
    pub async fn open(folder: impl AsRef<Path>, settings: Settings) -> Result<Self, Error> {
        let path = folder.as_ref().to_path_buf();
        std::fs::create_dir_all(&path).map_err(|e| generation::io(&path, "is no usable directory", &e))?;
        let directory = Directory { path, settings };
        let counters = Arc::new(Counters::default());

        let mut writer = WriterTask::new(directory.clone(), Arc::clone(&counters));
        writer.open().await?;
        let (jobs, queue) = queue::channel(&directory.path.display().to_string(), writer::BATCH);
        tokio::spawn(writer.run(queue));

        let (asks, questions) = mpsc::channel(QUEUE);
        tokio::spawn(ReaderTask::new(directory.clone()).run(questions));
        Ok(Self { directory, jobs, asks, counters })
    }

    /// Transactions that this handle has committed and acknowledged.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.counters.commits.load(Ordering::Relaxed)
    }

    /// Calls through this handle that were fenced.
    #[must_use]
    pub fn fenced(&self) -> u64 {
        self.counters.fenced.load(Ordering::Relaxed)
    }

    /// Whether the store has no oplog, not even a deleted one.
    pub(crate) async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.rows("SELECT 1 FROM records LIMIT 1", SqliteArguments::default()).await?.is_empty())
    }

    fn counted<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if matches!(outcome, Err(Error::Fenced { .. })) {
            self.counters.fenced.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }

    async fn call(&self, call: Call) -> Result<Claimed, Error> {
        self.counted(self.jobs.submit(|answer| Job { call, answer }).await)
    }

    /// Sends `question` to the reader. The answer comes from a generation that was still current after the read.
    async fn ask<Q, A>(&self, question: Q, request: fn(Ask<Q, A>) -> Request) -> Result<A, Error> {
        let (answer, answered) = oneshot::channel();
        let stopped =
            || Error::Unavailable(format!("{}: the reader of this process has stopped", self.directory.path.display()));
        let until = Instant::now() + self.directory.settings.give_up_after;
        self.asks.send(request(Ask { question, until, answer })).await.map_err(|_| stopped())?;
        answered.await.unwrap_or_else(|_| Err(stopped()))
    }

    async fn rows(&self, sql: &'static str, arguments: SqliteArguments) -> Result<Vec<SqliteRow>, Error> {
        self.ask(Statement(sql, arguments), Request::Statement).await
    }

    fn place(&self) -> String {
        self.directory.path.display().to_string()
    }
}

#[async_trait]
impl OplogStore for SqliteOplogStore {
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
        let after = after.map_or("", AgentId::as_str);
        let values = arguments!(i64::from(shard.0), after, i64::from(limit));
        let place = format!("{}: shard {shard}", self.place());
        self.rows(rows::RUNNING, values).await?.iter().map(|row| rows::agent(row, &place)).collect()
    }

    async fn agents(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<(AgentId, bool)>, Error> {
        let after = after.map_or("", AgentId::as_str);
        let values = arguments!(i64::from(shard.0), after, i64::from(limit));
        let place = format!("{}: shard {shard}", self.place());
        self.rows(rows::AGENTS, values).await?.iter().map(|row| rows::listed(row, &place)).collect()
    }

    async fn agents_of(
        &self,
        shards: &[ShardId],
        after: Option<&AgentId>,
        limit: u32,
    ) -> Result<Vec<(ShardId, AgentId, bool)>, Error> {
        let Some(first) = shards.first() else { return Ok(Vec::new()) };
        let all: serde_json::Value = shards.iter().map(|shard| shard.0).collect();
        let values =
            arguments!(all.to_string(), i64::from(first.0), after.map_or("", AgentId::as_str), i64::from(limit));
        let place = self.place();
        self.rows(rows::AGENTS_OF, values).await?.iter().map(|row| rows::listed_with_shard(row, &place)).collect()
    }

    async fn recorded(&self, agent: &AgentId) -> Result<Option<Writer>, Error> {
        let rows = self.rows(rows::RECORDED, arguments!(agent.as_str())).await?;
        let place = rows::at_oplog(&self.place(), agent);
        rows.first().map(|row| rows::writer(row, "epoch", "executor", &place)).transpose()
    }
}
