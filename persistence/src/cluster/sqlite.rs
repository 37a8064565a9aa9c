//! A cluster store in one SQLite file, for a manager that runs alone on its machine.
//!
//! One process owns the file for its whole life (see `owner`); one thread does all work on it (see `worker`).
//! Everything that was acknowledged is on the disk: WAL with `synchronous = FULL`.

mod error;
mod owner;
mod rows;
mod worker;

use super::jobs::{self, Jobs};
use super::{Counters, Error, StateStore, Transaction};
use async_trait::async_trait;
use leasehold_model::history::Entry;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use owner::Title;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc as blocking};
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long dropping the store waits for the file to be released. That is enough for a commit on a healthy disk. The
/// wait is limited so that a hung disk does not keep the process from ending.
const MAX_CLOSING: Duration = Duration::from_secs(2);

/// How a store is opened.
#[derive(Debug, Clone)]
pub struct Options {
    /// How long to wait for a lock that another process has on the database. 2 s by default. After that, the call fails
    /// with [`Error::Unavailable`].
    pub busy_timeout: Duration,
    /// This process's gRPC address. Another process that finds the store taken shows it in its error.
    pub address: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self { busy_timeout: Duration::from_secs(2), address: None }
    }
}

fn absolute(path: &Path) -> Result<PathBuf, Error> {
    std::path::absolute(path).map_err(|why| Error::Unavailable(format!("{}: {why}", path.display())))
}

/// Refuses a `path` whose folder is not there, as [`SqliteClusterStore::open`] would.
///
/// # Errors
/// [`Error::Incompatible`].
pub(super) fn check_folder(path: &Path) -> Result<(), Error> {
    owner::check_folder(&absolute(path)?)
}

/// The managers' store in SQLite. Dropping it releases the file, once the queued jobs are done.
#[derive(Debug)]
pub struct SqliteClusterStore {
    /// `None` only while it is being dropped.
    jobs: Option<Jobs>,
    title: Title,
    /// Disconnected when the thread has ended.
    ended: Mutex<blocking::Receiver<()>>,
}

impl SqliteClusterStore {
    /// Opens the file at `path`, creating it if there is none, and takes ownership of it.
    ///
    /// # Errors
    /// - [`Error::NotOwner`], which names the owner, if another process has the file.
    /// - [`Error::Corrupt`] if the file is damaged, or is not a database.
    /// - [`Error::Incompatible`] if another application or a newer build wrote the file. Also if the folder is missing,
    ///   or this user may not write there.
    /// - [`Error::Unavailable`] if the file is locked, or cannot be opened for another reason.
    ///
    /// A file that is refused is not changed.
    pub async fn open(path: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        // Make the path absolute, because the process may change its directory, and because SQLite treats a name that
        // begins with "file:" as a URI.
        let path = absolute(path.as_ref())?;
        if path.to_str().is_none() {
            return Err(Error::Incompatible(format!("{} is not UTF-8, which SQLite needs", path.display())));
        }

        let counters = Arc::<Counters>::default();
        let (jobs, received) = Jobs::new(&counters);
        let (opened, title) = oneshot::channel();
        let (alive, ended) = blocking::channel::<()>();
        thread::Builder::new()
            .name("cluster-store".into())
            .spawn(move || {
                worker::run(&path, &options, counters, opened, received);
                drop(alive);
            })
            .map_err(|why| Error::Unavailable(format!("cannot start the store's thread: {why}")))?;

        let title = title.await.unwrap_or_else(|_| Err(jobs::ended()))?;
        Ok(Self { jobs: Some(jobs), title, ended: Mutex::new(ended) })
    }

    /// How often the store was used since it was opened.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(self.jobs().counters())
    }

    /// Runs `sql` on the store's own connection, for tests of faults that only a pragma can cause.
    ///
    /// # Errors
    /// What SQLite says.
    #[cfg(feature = "conformance")]
    pub async fn execute(&self, sql: &str) -> Result<(), Error> {
        self.jobs().execute(sql).await
    }

    fn jobs(&self) -> &Jobs {
        self.jobs.as_ref().expect("a store in use is not being dropped")
    }
}

impl Drop for SqliteClusterStore {
    fn drop(&mut self) {
        self.jobs = None;
        // Wait for the worker to end, so that the file can be opened again at once, even by this process.
        let ended = self.ended.get_mut().unwrap_or_else(abort_or_recover);
        let _ = ended.recv_timeout(MAX_CLOSING);
    }
}

#[async_trait]
impl StateStore for SqliteClusterStore {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        self.jobs().load(cluster, shard_count).await
    }

    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        self.jobs().commit(write).await
    }

    fn keeps_records(&self) -> bool {
        true
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        self.jobs().history(after).await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        self.jobs().outcome(tag).await
    }

    /// The lock cannot be lost while the file is open. So this only checks that the worker runs, and that the path
    /// still leads to the locked file.
    async fn confirm_leadership(&self) -> Result<(), Error> {
        let jobs = self.jobs();
        Counters::add(&jobs.counters().confirmations, 1);
        if jobs.is_closed() {
            return Err(Error::NotOwner("the store's thread has ended, and its lock with it".into()));
        }
        self.title.check()
    }

    /// Nothing to do: the rows are the present state, and SQLite checkpoints its log by itself.
    async fn compact(&self, _upto: Revision) -> Result<(), Error> {
        Ok(())
    }
}
