//! Audits a store: reads all its oplogs without claiming them, and checks that they obey the fencing rules.
//!
//! Each backend implements [`OplogAudit`], which gives raw access to its records, entries and chunks. A [`Reader`]
//! follows one oplog through the archive layer and the primary layer. [`check`] applies the rules, which are the same
//! for all backends.
//!
//! Executors may keep working during an audit. Each [`Page`] is a consistent snapshot, and the check of an oplog starts
//! again if the oplog is deleted or its database file is replaced meanwhile.

mod check;
mod layers;
mod open;
mod report;
mod walk;

pub use check::{Options, check};
pub use layers::{ChunkPart, Layers, Part, Reader, Unread};
pub use open::open;
pub use report::{Finding, Kind, Report, Rule, Usage};

use super::layers::Chunk;
use super::{Entry, EntryIndex, Error, Writer};
use async_trait::async_trait;
use leasehold_model::{AgentId, ShardId};

/// Whether an oplog's agent runs, is suspended or was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentStatus {
    /// The next owner does not recover the agent.
    Suspended,
    /// The next owner recovers the agent.
    Running,
    /// Its entries are gone, its record stays.
    Deleted,
}

/// An oplog's record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Whose oplog.
    pub agent: AgentId,
    /// The shard under which it was claimed last.
    pub shard: ShardId,
    /// Who may write.
    pub writer: Writer,
    /// Whether the agent runs, is suspended or was deleted.
    pub standing: AgentStatus,
    /// The first index of the present life.
    pub base: EntryIndex,
    /// The first index of the primary layer. Earlier entries of this life are in the archive layer.
    pub primary_from: EntryIndex,
    /// The next index, as a claim would return it.
    pub next: EntryIndex,
    /// The newest snapshot, as a claim would return it.
    pub snapshot: Option<EntryIndex>,
    /// Problems in the data that this backend keeps beside the record, such as Redis' sets of running agents.
    pub faults: Vec<String>,
}

/// A stored entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// The entry; its body is empty in a page of [`Depth::Heads`].
    pub entry: Entry,
    /// How many bytes the body has.
    pub size: u64,
}

/// A stored entry or record that is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The entry's index, or `None` for the record.
    pub index: Option<u64>,
    /// What is wrong.
    pub what: String,
}

/// A consistent snapshot of an oplog's record and some of its entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// Its record.
    pub record: Result<Record, Damage>,
    /// Entries of the primary layer, ascending.
    pub entries: Vec<Result<Read, Damage>>,
    /// Where the next page begins, or `None` if this is the last one.
    pub more: Option<EntryIndex>,
    /// The generation of the SQLite file that was read. It rises when a writer replaces the file with a copy, to get
    /// past a frozen process. It is 0 for other backends.
    pub source: u64,
}

/// A consistent snapshot of a part of an oplog's list of chunks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPage {
    /// The first index of the present life.
    pub base: EntryIndex,
    /// Where the list ends.
    pub primary_from: EntryIndex,
    /// The chunks in order, starting with the one that contains the requested index.
    pub chunks: Vec<Result<Chunk, Damage>>,
    /// See [`Page::source`].
    pub source: u64,
}

/// How much of an entry is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Everything except the body.
    Heads,
    /// The whole entry.
    Bodies,
}

/// One store, read without a fence. Only [`OplogAudit::clear`] writes.
#[async_trait]
pub trait OplogAudit: Send + Sync + 'static {
    /// Names the store, without a password.
    fn place(&self) -> String;

    /// What is wrong with the store as a whole.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the store cannot be read. [`Error::Corrupt`] if it is not a valid store.
    async fn faults(&self) -> Result<Vec<String>, Error>;

    /// The approximate number of oplogs, including deleted ones.
    ///
    /// # Errors
    /// As [`OplogAudit::faults`].
    async fn count(&self) -> Result<u64, Error>;

    /// Names of oplogs after `after`, ascending by their bytes, at most `limit`, deleted ones included.
    ///
    /// # Errors
    /// As [`OplogAudit::faults`].
    async fn names(&self, after: Option<&str>, limit: u32) -> Result<Vec<String>, Error>;

    /// A page of the primary layer of the oplog called `name` from index `from` on; `None` when there is none.
    ///
    /// # Errors
    /// As [`OplogAudit::faults`]; what is wrong with the record or an entry is in the page.
    async fn page(&self, name: &str, from: EntryIndex, depth: Depth, limit: u32) -> Result<Option<Page>, Error>;

    /// At most `limit` chunks of the oplog called `name`; `None` when there is none.
    ///
    /// # Errors
    /// As [`OplogAudit::faults`]; what is wrong with a chunk's place in the list is in the page.
    async fn chunks(&self, name: &str, from: EntryIndex, limit: u32) -> Result<Option<ChunkPage>, Error>;

    /// The index that each of these idempotency keys leads to in the oplog `name`, in the order of `keys`.
    ///
    /// # Errors
    /// As [`OplogAudit::faults`].
    async fn positions(&self, name: &str, keys: &[&str]) -> Result<Vec<Option<EntryIndex>>, Error>;

    /// Replaces the writer in the record of `name` with `to`, if it is `found`. Returns whether it did. No entry
    /// changes.
    ///
    /// # Errors
    /// [`Error::Unavailable`]: nothing was written. [`Error::Unknown`]: it may have been.
    async fn clear(&self, name: &str, found: Writer, to: Writer) -> Result<bool, Error>;

    /// How many concurrent calls this backend benefits from.
    fn width(&self) -> usize {
        1
    }
}

#[cfg(any(feature = "sqlite", feature = "postgres", feature = "redis"))]
impl AgentStatus {
    /// Decodes the stored number of a status, which is the same in every backend.
    pub(super) fn numbered(number: i64) -> Result<Self, String> {
        match number {
            0 => Ok(Self::Suspended),
            1 => Ok(Self::Running),
            2 => Ok(Self::Deleted),
            other => Err(format!("state {other}: 0 to 2 make sense")),
        }
    }
}

/// Arranges the `found` pairs of key and index in the order of `keys`.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) fn in_order(
    keys: &[&str],
    found: impl Iterator<Item = Result<(String, EntryIndex), Error>>,
) -> Result<Vec<Option<EntryIndex>>, Error> {
    let found = found.collect::<Result<std::collections::HashMap<_, _>, _>>()?;
    Ok(keys.iter().map(|key| found.get(*key).copied()).collect())
}

#[cfg(any(feature = "sqlite", feature = "postgres", feature = "redis"))]
impl Damage {
    /// Damage of the record.
    pub(super) fn record(error: &Error) -> Self {
        Self { index: None, what: describe(error) }
    }

    /// Damage of the entry at `index`.
    pub(super) fn entry(index: u64, error: &Error) -> Self {
        Self { index: Some(index), what: describe(error) }
    }
}

/// The text of `error`. For `Error::Corrupt` it omits the place, because the finding already names it.
#[cfg(any(feature = "sqlite", feature = "postgres", feature = "redis"))]
fn describe(error: &Error) -> String {
    match error {
        Error::Corrupt { what, .. } => what.clone(),
        Error::Fenced { .. }
        | Error::IndexConflict { .. }
        | Error::Unavailable(_)
        | Error::Unknown(_)
        | Error::Invalid(_) => error.to_string(),
    }
}
