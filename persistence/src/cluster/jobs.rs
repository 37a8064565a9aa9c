//! The queue of jobs for the one worker of an SQL store, which owns the connection.
//!
//! The worker does one job at a time, in order. So the lookup of a write's outcome never overtakes the write. A job
//! runs to its end even if its caller has stopped waiting, so no transaction is left open.

use super::{Counters, Error, Transaction};
use leasehold_model::history::Entry;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The most jobs that wait for the worker. Further callers wait for room.
const MAX_JOBS: usize = 64;

/// Where an answer goes.
pub(super) type Reply<T> = oneshot::Sender<Result<T, Error>>;

#[derive(Debug)]
pub(super) enum Job {
    Load {
        cluster: ClusterName,
        shard_count: ShardCount,
        reply: Reply<ClusterState>,
    },
    Commit {
        write: Box<Transaction>,
        reply: Reply<()>,
    },
    History {
        after: Revision,
        reply: Reply<Vec<Entry>>,
    },
    Outcome {
        tag: u128,
        reply: Reply<bool>,
    },
    #[cfg(feature = "conformance")]
    Sql {
        sql: String,
        reply: Reply<()>,
    },
}

/// The owner of a store's connection, which carries out the jobs.
pub(super) trait Worker {
    async fn load(&mut self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error>;

    /// Returns how many rows were written.
    async fn commit(&mut self, write: &Transaction) -> Result<u64, Error>;

    async fn history(&mut self, after: Revision) -> Result<Vec<Entry>, Error>;

    async fn outcome(&mut self, tag: u128) -> Result<bool, Error>;

    /// Runs `sql` on the connection, for tests.
    #[cfg(feature = "conformance")]
    async fn execute(&mut self, sql: String) -> Result<(), Error>;
}

impl Job {
    /// Runs the job on `worker`, and sends the answer to its caller.
    pub async fn run_on(self, worker: &mut impl Worker, counters: &Counters) {
        // A caller that has stopped waiting is no error: it can look up the outcome of its write later.
        match self {
            Self::Load { cluster, shard_count, reply } => {
                let _ = reply.send(worker.load(&cluster, shard_count).await);
            }
            Self::Commit { write, reply } => {
                let written = worker.commit(&write).await;
                match &written {
                    Ok(rows) => counters.committed(*rows, write.bytes()),
                    Err(_) => Counters::add(&counters.refused, 1),
                }
                let _ = reply.send(written.map(drop));
            }
            Self::History { after, reply } => {
                let _ = reply.send(worker.history(after).await);
            }
            Self::Outcome { tag, reply } => {
                let _ = reply.send(worker.outcome(tag).await);
            }
            #[cfg(feature = "conformance")]
            Self::Sql { sql, reply } => {
                let _ = reply.send(worker.execute(sql).await);
            }
        }
    }
}

/// The callers' side of the queue. When it is dropped, the worker finishes the queued jobs and ends.
#[derive(Debug)]
pub(super) struct Jobs {
    sender: mpsc::Sender<Job>,
    counters: Arc<Counters>,
}

impl Jobs {
    pub fn new(counters: &Arc<Counters>) -> (Self, mpsc::Receiver<Job>) {
        let (sender, received) = mpsc::channel(MAX_JOBS);
        (Self { sender, counters: Arc::clone(counters) }, received)
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        Counters::add(&self.counters.loads, 1);
        let cluster = cluster.clone();
        self.ask(|reply| Job::Load { cluster, shard_count, reply }, ended()).await
    }

    pub async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        write.check()?;
        let write = Box::new(write.clone());
        let lost = Error::Unknown("the store's worker ended during the write".into());
        self.ask(|reply| Job::Commit { write, reply }, lost).await
    }

    pub async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        self.ask(|reply| Job::History { after, reply }, ended()).await
    }

    pub async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        Counters::add(&self.counters.outcomes, 1);
        self.ask(|reply| Job::Outcome { tag, reply }, ended()).await
    }

    #[cfg(feature = "conformance")]
    pub async fn execute(&self, sql: &str) -> Result<(), Error> {
        self.ask(|reply| Job::Sql { sql: sql.to_owned(), reply }, ended()).await
    }

    /// Queues `job` and waits for its answer. Returns `lost` if the worker ends without answering the queued job.
    async fn ask<T>(&self, job: impl FnOnce(Reply<T>) -> Job, lost: Error) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        if self.sender.send(job(reply)).await.is_err() {
            // The job was not queued, so it had no effect.
            return Err(ended());
        }
        answer.await.unwrap_or(Err(lost))
    }
}

/// The error that callers get once the worker has ended. It is also used if the worker ends while opening the store.
pub(super) fn ended() -> Error {
    Error::Unavailable("the store's worker has ended".into())
}
