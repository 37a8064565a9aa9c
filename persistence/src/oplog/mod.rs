//! The executors' store, which keeps one *oplog* for each agent: an append-only list of entries.
//!
//! When a shard moves, its former owner may still be running, and must not write any more. So each oplog has a *record*
//! that names its one [`Writer`], an epoch and an executor. A new owner *claims* the oplog by putting itself into the
//! record, and the store refuses (*fences*) every other writer. [`OplogStore`] is the interface, with backends in
//! memory, SQLite, PostgreSQL and Redis. Older entries can move into an archive (see [`layers`]).
//!
//! A *life* of an oplog lasts from a claim to a deletion. A deletion removes the entries, and leaves the record as a
//! tombstone. The next claim begins a new life, whose indexes continue where the old ones ended. Since no index is used
//! twice, a delayed write from the old life cannot land in the new one.
//!
//! Between two lives, the recorded writer gets `Fenced { recorded: None }`, and others get
//! `Fenced { recorded: Some(writer) }`. The recorded writer may repeat the deletion.

pub mod audit;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod call;
mod fence;
mod gate;
pub mod layers;
pub mod memory;
mod open;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "sqlite")]
pub mod sqlite;

pub use crate::warning::Warning;
#[cfg(any(feature = "sqlite", feature = "postgres", feature = "redis"))]
pub use fence::Fencing;
pub use gate::Gate;
pub use leasehold_model::oplog::Writer;
pub use memory::MemoryOplogStore;
pub use open::{Opened, check, open};
#[cfg(feature = "postgres")]
pub use postgres::PostgresOplogStore;
#[cfg(feature = "redis")]
pub use redis::RedisOplogStore;
#[cfg(feature = "sqlite")]
pub use sqlite::SqliteOplogStore;

use async_trait::async_trait;
use leasehold_model::{AgentId, ShardEpoch, ShardId};

/// The position of an entry in its oplog. Indexes start at 1, have no gaps, and stay below `i64::MAX`. They are not
/// reused after a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryIndex(pub u64);

/// What an entry is, as far as a store must know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// An invocation and its outcome.
    Invocation,
    /// The whole state: recovery starts at the newest of these.
    Snapshot,
}

/// An entry to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEntry {
    /// Whether it is an invocation or a snapshot.
    pub kind: EntryKind,
    /// The idempotency key of the invocation, if it had one: 1 to [`MAX_KEY_BYTES`] bytes, unique in its oplog.
    pub key: Option<String>,
    /// Opaque to the store, at most 1 MiB.
    pub body: Vec<u8>,
}

/// A stored entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its position in the oplog.
    pub index: EntryIndex,
    /// Who wrote it.
    pub writer: Writer,
    /// What was appended.
    pub entry: NewEntry,
}

/// A successful claim: the oplog as the new owner finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claimed {
    /// The index that the next append must expect. It is 1 for a new oplog. After a deletion, it continues the old
    /// indexes.
    pub next: EntryIndex,
    /// The newest snapshot, where replay starts. Without one, replay starts at the first entry.
    pub snapshot: Option<EntryIndex>,
}

/// An append of one agent's entries, all or nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// Whose oplog.
    pub agent: AgentId,
    /// Who writes.
    pub writer: Writer,
    /// The index of the first entry.
    pub expected: EntryIndex,
    /// At least one, at most [`MAX_ENTRIES_PER_APPEND`].
    pub entries: Vec<NewEntry>,
}

/// The most entries in one append.
pub const MAX_ENTRIES_PER_APPEND: usize = 256;

/// The longest idempotency key, in bytes.
pub const MAX_KEY_BYTES: usize = 1024;

/// The longest body of an entry, in bytes.
pub const MAX_BODY_BYTES: usize = 1 << 20;

/// Why a call to the store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The record names another writer, or the oplog is missing or deleted. Nothing was written.
    #[error("fenced: recorded {recorded:?}, offered {offered:?}")]
    Fenced {
        /// Who may write; `None` when the record is absent.
        recorded: Option<Writer>,
        /// Who tried.
        offered: Writer,
    },
    /// The oplog's next index is not the expected one. Nothing was written.
    #[error("the next index is {found:?}, not {expected:?}")]
    IndexConflict {
        /// The index that the writer expected.
        expected: EntryIndex,
        /// The index that the store has.
        found: EntryIndex,
    },
    /// Provably nothing was written; the same may succeed later (locked, full, unreachable).
    #[error("the oplog store is unavailable: {0}")]
    Unavailable(String),
    /// The write may or may not be stored. The caller must read the oplog back before it does anything else.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The stored data is invalid.
    #[error("corrupt oplog at {place}: {what}")]
    Corrupt {
        /// Which agent and entry.
        place: String,
        /// What is wrong.
        what: String,
    },
    /// The call itself is wrong: a bound was exceeded, or the key is taken. Nothing was written.
    #[error("{0}")]
    Invalid(String),
}

impl Append {
    /// The index after the last entry.
    #[must_use]
    pub fn end(&self) -> EntryIndex {
        EntryIndex(self.expected.0.saturating_add(self.entries.len() as u64))
    }

    /// Checks the limits of an append. Every backend does so before it touches storage.
    ///
    /// # Errors
    /// [`Error::Invalid`], naming the bound and what was given.
    pub fn check(&self) -> Result<(), Error> {
        check_writer(self.writer)?;
        let count = self.entries.len();
        if count == 0 || count > MAX_ENTRIES_PER_APPEND {
            return Err(Error::Invalid(format!(
                "append of {count} entries: 1 to {MAX_ENTRIES_PER_APPEND} are accepted"
            )));
        }
        if self.expected.0 == 0 || self.end().0 > i64::MAX as u64 {
            return Err(Error::Invalid(format!(
                "append at index {}: 1 to {} are accepted",
                self.expected.0,
                i64::MAX - 1
            )));
        }

        let mut keys = std::collections::BTreeSet::new();
        for entry in &self.entries {
            if entry.body.len() > MAX_BODY_BYTES {
                let given = entry.body.len();
                return Err(Error::Invalid(format!("entry of {given} bytes: at most {MAX_BODY_BYTES} are accepted")));
            }
            let Some(key) = &entry.key else { continue };
            if key.is_empty() || key.len() > MAX_KEY_BYTES || key.contains('\0') {
                let given = key.len();
                return Err(Error::Invalid(format!(
                    "idempotency key of {given} bytes: 1 to {MAX_KEY_BYTES} without NUL are accepted"
                )));
            }
            if !keys.insert(key) {
                return Err(key_taken(key));
            }
        }
        Ok(())
    }
}

/// Epoch 0 is "never owned": nobody writes under it.
fn check_writer(writer: Writer) -> Result<(), Error> {
    if writer.epoch == ShardEpoch::NEVER_OWNED {
        return Err(Error::Invalid("epoch 0 owns nothing: 1 to 9223372036854775807 are accepted".into()));
    }
    Ok(())
}

/// Converts a number for a signed column. A larger one becomes `i64::MAX`, which is above every stored index.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// The error for an idempotency key that is already in the oplog. All backends use this text.
fn key_taken(key: &str) -> Error {
    Error::Invalid(format!("idempotency key {key:?} is in the oplog already"))
}

/// Where oplogs live. Shared by all executors of a cluster.
///
/// Dropping a returned future must be safe: an append then has an unknown outcome.
#[async_trait]
pub trait OplogStore: Send + Sync + 'static {
    /// Makes `writer` the oplog's writer by one conditional write, and marks the agent as running (F1).
    ///
    /// # Errors
    /// [`Error::Fenced`] if the record has a higher epoch, or the same epoch with another executor. A deleted oplog
    /// keeps its record, so that an older owner cannot bring it back.
    async fn claim(&self, agent: &AgentId, shard: ShardId, writer: Writer) -> Result<Claimed, Error>;

    /// Appends all entries or none, and returns the next index.
    ///
    /// The record and the expected index are checked in the same transaction (F3). Concurrent appends of several agents
    /// are grouped into one durable write.
    ///
    /// # Errors
    /// After [`Error::Fenced`] or [`Error::IndexConflict`], nothing was written. After [`Error::Unknown`], the caller
    /// must read back.
    async fn append(&self, append: Append) -> Result<EntryIndex, Error>;

    /// Reads up to `limit` entries from `from` on, in order. Reads are fenced like writes, so a former owner learns of
    /// its loss from them too.
    ///
    /// # Errors
    /// [`Error::Fenced`] when the record is not `writer`'s.
    async fn read(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Entry>, Error>;

    /// The entry with this idempotency key, if there is one; fenced like [`OplogStore::read`].
    ///
    /// # Errors
    /// As [`OplogStore::read`].
    async fn find(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Entry>, Error>;

    /// Removes all entries and keeps the record (F5). This is fenced, and may be repeated.
    ///
    /// `expected` must be the next index. So if a deletion arrives late, after a new life has begun and has entries, it
    /// fails and removes nothing.
    ///
    /// # Errors
    /// As [`OplogStore::append`]. A fenced deletion removes nothing.
    async fn delete(&self, agent: &AgentId, writer: Writer, expected: EntryIndex) -> Result<(), Error>;

    /// Marks the agent as not running: it is not recovered by the next owner. Fenced.
    ///
    /// # Errors
    /// As [`OplogStore::append`].
    async fn suspend(&self, agent: &AgentId, writer: Writer) -> Result<(), Error>;

    /// Agents of `shard` that are marked as running, after `after`, ascending, at most `limit`. Not fenced.
    ///
    /// # Errors
    /// Unavailable or corrupt.
    async fn running(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<AgentId>, Error>;

    /// Agents of `shard` that are not deleted, after `after`, ascending, at most `limit`, each with whether it is
    /// marked as running. Not fenced.
    ///
    /// # Errors
    /// Unavailable or corrupt.
    async fn agents(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<(AgentId, bool)>, Error>;

    /// As [`OplogStore::agents`] for several `shards`, which must be in ascending order. The result is sorted by shard
    /// and then by id. `after` applies only to the first shard.
    ///
    /// By default this calls `agents` for each shard, several at a time.
    ///
    /// # Errors
    /// Unavailable or corrupt.
    async fn agents_of(
        &self,
        shards: &[ShardId],
        after: Option<&AgentId>,
        limit: u32,
    ) -> Result<Vec<(ShardId, AgentId, bool)>, Error> {
        const AT_ONCE: usize = 32;
        let mut listed = Vec::new();
        for group in shards.chunks(AT_ONCE) {
            let ask = |shard: &ShardId| {
                let after = if *shard == shards[0] { after } else { None };
                self.agents(*shard, after, limit)
            };
            let asked: Vec<_> = group.iter().map(ask).collect();
            for (shard, agents) in group.iter().zip(futures::future::try_join_all(asked).await?) {
                listed.extend(agents.into_iter().map(|(agent, running)| (*shard, agent, running)));
            }
            if listed.len() >= limit as usize {
                break;
            }
        }
        listed.truncate(limit as usize);
        Ok(listed)
    }

    /// Who may write `agent`'s oplog. Not fenced.
    ///
    /// # Errors
    /// Unavailable or corrupt.
    async fn recorded(&self, agent: &AgentId) -> Result<Option<Writer>, Error>;
}
