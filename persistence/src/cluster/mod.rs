//! The managers' store, which keeps the cluster's state across restarts and changes of leader.
//!
//! Only one manager may write, and it must be able to learn the outcome of a write whose answer was lost. So each write
//! is a [`Transaction`]: a compare-and-swap on the state's revision, with a unique *tag* by which it can be looked up.
//! [`StateStore`] is the interface, with backends in memory, SQLite, PostgreSQL and etcd.
//!
//! The *head* is the row or key that has the cluster's name, its shard count, the revision and the last write's tag.
//! *Records* are key-value pairs that are stored beside the shards and executors, such as those of quotas.

mod counters;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(any(feature = "sqlite", feature = "postgres", feature = "etcd"))]
mod history;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod jobs;
pub mod memory;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod rows;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod schema;
#[cfg(feature = "sqlite")]
pub mod sqlite;

pub use counters::{Counters, Counts};
#[cfg(feature = "etcd")]
pub use etcd::EtcdClusterStore;
pub use memory::MemoryClusterStore;
#[cfg(feature = "postgres")]
pub use postgres::PostgresClusterStore;
#[cfg(feature = "sqlite")]
pub use sqlite::SqliteClusterStore;

use crate::url::StoreUrl;
use async_trait::async_trait;
use leasehold_model::command::Changes;
use leasehold_model::history::{Entry, HistoryWrite};
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::records::RecordChanges;
use leasehold_model::state::{ClusterState, Head, ShardState};
use leasehold_model::{ClusterName, Revision, ShardCount};
use std::sync::Arc;

/// One compare-and-swap: `changes` take the store from revision `expected` to `next`.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Transaction {
    /// Identifies this write, so that [`StateStore::outcome`] can look it up.
    pub tag: u128,
    /// The revision the writer believes is stored; 0 on an empty store.
    pub expected: Revision,
    /// The revision after this write.
    pub next: Revision,
    /// The changes of shards and executors.
    pub changes: Changes,
    /// The cluster's oplog store, if it changes. [`StateStore::load`] gives it back by
    /// [`ClusterState::with_oplog_store`].
    pub oplog_store: Option<OplogStoreRef>,
    /// Changes of the history. [`StateStore::history`] gives it back.
    pub history: HistoryWrite,
    /// Changes of the records of quotas and gateways. [`StateStore::load`] gives them back by
    /// [`ClusterState::with_records`].
    pub records: RecordChanges,
}

impl Transaction {
    /// A transaction that changes only shards and executors.
    #[must_use]
    pub fn new(tag: u128, expected: Revision, next: Revision, changes: Changes) -> Self {
        Self {
            tag,
            expected,
            next,
            changes,
            oplog_store: None,
            history: HistoryWrite::default(),
            records: RecordChanges::default(),
        }
    }

    /// Checks the assumptions that every store makes about a transaction. Stores call this before they write.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when a revision does not fit a signed column of 64 bits.
    ///
    /// # Panics
    /// If `next` is not above `expected`. Also if the first write lacks a head with the revision `next`, or if a later
    /// write has a head.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let releasing = self.changes.shards.values().filter_map(|shard| match shard.state {
            ShardState::Releasing { since, .. } => Some(since),
            ShardState::Unassigned | ShardState::Owned(_) => None,
        });
        let mut revisions = [self.expected, self.next].into_iter().chain(releasing);
        if let Some(too_high) = revisions.find(|revision| *revision > Revision::MAX) {
            return Err(Error::Incompatible(format!("revision {too_high} is above the greatest, {}", Revision::MAX)));
        }

        assert!(self.next > self.expected, "a write from revision {} to {}", self.expected, self.next);

        // The first write brings a head, and no other write does.
        let head_revision = self.changes.first.as_ref().map(|head| head.revision);
        let required = (self.expected == Revision(0)).then_some(self.next);
        assert_eq!(head_revision, required, "the head of a write from revision {} to {}", self.expected, self.next);
        Ok(())
    }

    /// An estimate of the size of the rows that this write carries, for [`Counters`].
    pub(crate) fn bytes(&self) -> u64 {
        const HEAD: usize = 48;
        const SHARD: usize = 48;
        const EXECUTOR: usize = 96;
        const ID: usize = 16;

        let texts: usize = (self.changes.executors.values())
            .map(|row| row.name.as_str().len() + row.address.as_str().len() + row.zone.as_ref().map_or(0, String::len))
            .sum();
        let rows = self.changes.shards.len() * SHARD
            + self.changes.executors.len() * EXECUTOR
            + self.changes.removed.len() * ID;
        let put = self.records.put.iter().map(|(key, value)| key.len() + value.len());
        let records: usize = put.chain(self.records.delete.iter().map(String::len)).sum();
        (HEAD + rows + texts + records) as u64
    }

    /// How many rows it changes, the head included.
    pub(crate) fn rows(&self) -> u64 {
        let changes = &self.changes;
        (1 + changes.shards.len() + changes.executors.len() + changes.removed.len() + self.records.len()) as u64
    }
}

/// Why a write or a read of the store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Somebody else wrote: this process does not own the store any more. Nothing was written.
    #[error("the store is at revision {found}, not {expected}: another process wrote")]
    Conflict {
        /// The revision that the writer expected.
        expected: Revision,
        /// The revision that is stored.
        found: Revision,
    },
    /// This process provably does not lead, or another process owns the store. The text says which.
    #[error("not the owner of the store: {0}")]
    NotOwner(String),
    /// Provably nothing was written; the same may succeed later (locked, full, read-only, unreachable).
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The write may or may not be stored. Look it up with [`StateStore::outcome`].
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The stored data is invalid. The process must not start or go on.
    #[error("corrupt store at {place}: {what}")]
    Corrupt {
        /// Which file, table, row or column.
        place: String,
        /// What is wrong with it.
        what: String,
    },
    /// The store cannot be used with this configuration or build. For example, it has an unknown schema version,
    /// another shard count or another cluster's name, or its path is invalid.
    #[error("{0}")]
    Incompatible(String),
}

/// What a caller can do about an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Waiting may help.
    Retry,
    /// The write's outcome must be looked up.
    Unknown,
    /// The leadership or the process ends.
    Fatal,
}

impl Error {
    /// What a caller can do about this error.
    #[must_use]
    pub const fn class(&self) -> Class {
        match self {
            Self::Unavailable(_) => Class::Retry,
            Self::Unknown(_) => Class::Unknown,
            Self::Conflict { .. } | Self::NotOwner(_) | Self::Corrupt { .. } | Self::Incompatible(_) => Class::Fatal,
        }
    }
}

/// Where the committed [`ClusterState`] lives. Every method is one round trip; callers bound the time.
///
/// Dropping a returned future must be safe: the write then has an unknown outcome.
#[async_trait]
pub trait StateStore: Send + Sync + 'static {
    /// Reads the state linearizably; on an empty store, the empty state of `cluster` with `shard_count` shards at
    /// revision 0.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the store has another cluster name or shard count; [`Error::Corrupt`] with the
    /// place.
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error>;

    /// Writes all of `write` or nothing, only if the store is at `write.expected` and this process owns it.
    ///
    /// # Errors
    /// After `Error::Unknown`, the write may or may not be stored. After any other error, nothing was written.
    async fn commit(&self, write: &Transaction) -> Result<(), Error>;

    /// Whether this store keeps [`Transaction::records`]: it must write them atomically with their transaction, and
    /// return them from `load`.
    ///
    /// If it does not, a manager refuses the features that need records: quotas, pinning a shard, pausing the moves of
    /// shards, and gateways with tunnels.
    fn keeps_records(&self) -> bool;

    /// The next few entries of the history after this revision, oldest first. Empty when there are no more.
    ///
    /// # Errors
    /// Whatever the store said.
    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error>;

    /// Whether the write tagged `tag` is the last one stored. Only the manager that made the write calls this, and it
    /// does so before its next write.
    ///
    /// `false` is a promise: the write is not stored and never will be, even if its request is still under way. A store
    /// may be unable to tell, for example while its server still has the transaction open. It must then either make
    /// sure that the write can never be stored, or fail with [`Error::Unavailable`], in which case the caller asks
    /// again.
    ///
    /// # Errors
    /// As [`StateStore::load`]. It never fails with [`Error::Unknown`].
    async fn outcome(&self, tag: u128) -> Result<bool, Error>;

    /// Confirms, by a linearizable check that begins now, that this process still owns the store (R7).
    ///
    /// # Errors
    /// [`Error::NotOwner`] when it provably does not; anything else when it could not be confirmed.
    async fn confirm_leadership(&self) -> Result<(), Error>;

    /// The PostgreSQL timeline on which this leadership reads and writes. If the server turns out to be on another
    /// timeline, the store's calls fail with [`Error::NotOwner`]. Returns `None` if the store has no timelines, or if
    /// the server does not reveal its timeline.
    ///
    /// # Errors
    /// Whatever the store said.
    async fn timeline(&self) -> Result<Option<u32>, Error> {
        Ok(None)
    }

    /// The identifier of the PostgreSQL system that the timeline belongs to. 0 if that is unknown.
    fn system(&self) -> u64 {
        0
    }

    /// Discards the database's old versions of the state, up to and including `upto`. A failure delays no write.
    ///
    /// # Errors
    /// Whatever the store said.
    async fn compact(&self, upto: Revision) -> Result<(), Error>;
}

/// Refuses a malformed `url`, without connecting to it.
///
/// # Errors
/// [`Error::Incompatible`], as [`open`] would.
pub fn check(url: &StoreUrl) -> Result<(), Error> {
    match url {
        #[cfg(feature = "postgres")]
        StoreUrl::Postgres(url) => Ok(crate::postgres::address::Address::parse(url).map(drop)?),
        #[cfg(not(feature = "postgres"))]
        StoreUrl::Postgres(_) => Ok(()),
        StoreUrl::Memory | StoreUrl::Sqlite(_) | StoreUrl::Redis { .. } | StoreUrl::Etcd(_) => Ok(()),
    }
}

/// Refuses the `url` of a file whose folder does not exist. This creates nothing, but blocks on the file system.
///
/// # Errors
/// [`Error::Incompatible`], as [`open`] would.
pub fn check_folder(url: &StoreUrl) -> Result<(), Error> {
    match url {
        #[cfg(feature = "sqlite")]
        StoreUrl::Sqlite(path) => sqlite::check_folder(path),
        #[cfg(not(feature = "sqlite"))]
        StoreUrl::Sqlite(_) => Ok(()),
        StoreUrl::Memory | StoreUrl::Postgres(_) | StoreUrl::Redis { .. } | StoreUrl::Etcd(_) => Ok(()),
    }
}

/// Opens the store of `cluster` at `url` and takes ownership of it. `address` is this process's gRPC address. Another
/// process that finds the store taken shows that address in its error.
///
/// # Errors
/// [`Error::Incompatible`] when the backend was not built in (names the cargo feature), otherwise as
/// [`SqliteClusterStore::open`] and [`PostgresClusterStore::open`].
pub async fn open(url: &StoreUrl, cluster: &ClusterName, address: Option<&str>) -> Result<Arc<dyn StateStore>, Error> {
    // Avoids a warning in builds without the backends that use these arguments.
    let _ = (cluster, address);
    match url {
        StoreUrl::Memory => Ok(Arc::new(MemoryClusterStore::new())),
        #[cfg(feature = "sqlite")]
        StoreUrl::Sqlite(path) => {
            let options = sqlite::Options { address: address.map(str::to_owned), ..sqlite::Options::default() };
            Ok(Arc::new(SqliteClusterStore::open(path, options).await?))
        }
        #[cfg(not(feature = "sqlite"))]
        StoreUrl::Sqlite(_) => Err(Error::Incompatible(format!(
            "{url}: this build has no SQLite store; build it with the cargo feature `sqlite`"
        ))),
        #[cfg(feature = "postgres")]
        StoreUrl::Postgres(url) => {
            let options = postgres::Options { address: address.map(str::to_owned), ..postgres::Options::default() };
            Ok(Arc::new(PostgresClusterStore::open(url, cluster, options).await?))
        }
        #[cfg(not(feature = "postgres"))]
        StoreUrl::Postgres(_) => Err(Error::Incompatible(format!(
            "{url}: this build has no PostgreSQL store; build it with the cargo feature `postgres`"
        ))),
        StoreUrl::Redis { .. } => Err(Error::Incompatible(format!(
            "{url}: Redis keeps oplogs, not a manager's state; use sqlite:, postgres: or etcd:"
        ))),
        StoreUrl::Etcd(_) => {
            Err(Error::Incompatible(format!("{url}: on etcd a manager must be elected before it owns the store")))
        }
    }
}

/// Refuses a store that was written for another cluster or shard count. The error names both values.
pub(crate) fn check_head(stored: &Head, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error> {
    if stored.cluster != *cluster {
        return Err(Error::Incompatible(format!(
            "the store belongs to cluster {:?}, this process is configured for cluster {:?}",
            stored.cluster.as_str(),
            cluster.as_str()
        )));
    }
    if stored.shard_count != shard_count {
        return Err(Error::Incompatible(format!(
            "the store of cluster {:?} has shard_count {}, this process is configured for {shard_count}",
            cluster.as_str(),
            stored.shard_count
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_store_that_is_built_in_opens_by_its_url() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterName::new("c").unwrap();
        let count = ShardCount::new(4).unwrap();
        let memory = open(&StoreUrl::Memory, &cluster, None).await.unwrap();
        assert_eq!(memory.load(&cluster, count).await.unwrap(), ClusterState::empty(cluster.clone(), count));
        let sqlite = open(&StoreUrl::Sqlite(dir.path().join("manager.db")), &cluster, None).await;
        #[cfg(feature = "sqlite")]
        assert_eq!(sqlite.unwrap().load(&cluster, count).await.unwrap(), ClusterState::empty(cluster, count));
        #[cfg(not(feature = "sqlite"))]
        match sqlite {
            Err(Error::Incompatible(why)) => assert!(why.contains("cargo feature `sqlite`"), "{why}"),
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("opened without its backend"),
        }
    }
}
