//! The archive layer, which keeps an oplog's older entries in compressed *chunks*. The newer ones are in the *primary
//! layer*, stored one by one.
//!
//! ```text
//!  index:   first            primary_from            next
//!             │  chunk  chunk  │ entry entry entry entry │
//!             └─ archive layer ┘└──── primary layer ─────┘
//! ```
//!
//! The store keeps a *list* of each oplog's chunks, without gaps from the first index of its life. The primary layer
//! begins where the list ends, at `primary_from`. One fenced write changes both, so each entry is always in exactly one
//! layer. A chunk never changes, and is deleted with its agent.
//!
//! A chunk's bytes are either in the list itself, or in an *object* in blob storage, such as S3. Blob storage cannot
//! fence. So an object is first put under a unique name, and counts only once the list names it. Objects that no list
//! names are deleted later by a *sweep* ([`Archive::sweep_agent`]).
//!
//! Backends implement [`ChunkStore`]. Agents use [`Layered`], which reads through both layers.

pub mod blobs;
mod cache;
pub mod chunk;
mod layered;
pub mod names;
#[cfg(any(feature = "files", feature = "s3"))]
pub mod objects;
mod reading;
mod spent_keys;
mod sweep;

pub use layered::{Archive, ArchiveTo, Layered, Moved, Upto};
pub use spent_keys::SpentKey;
pub use sweep::Swept;

use super::{Append, Entry, EntryIndex, Error, OplogStore, Writer};
use async_trait::async_trait;
use leasehold_model::AgentId;

/// The most chunks that one call of a store returns.
pub const MAX_CHUNKS_PER_READ: u32 = 16;

/// Where the bytes of a chunk are. [`chunk`] describes their format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// In the list itself.
    Inline(Vec<u8>),
    /// In the object of blob storage that has this path (see [`names::ObjectPath`]).
    Blob(String),
}

/// A chunk in the list: the entries `first..=last`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Its first entry.
    pub first: EntryIndex,
    /// Its last entry.
    pub last: EntryIndex,
    /// Where its bytes are.
    pub content: Content,
}

/// A chunk's place in the list, without its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its first entry.
    pub first: EntryIndex,
    /// Its last entry.
    pub last: EntryIndex,
    /// The path of the object that has its bytes, or `None` if they are in the list.
    pub object: Option<String>,
}

/// What [`ChunkStore::page`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The first index of the agent's present life.
    pub first: EntryIndex,
    /// The first index of the primary layer. Earlier entries are in the archive layer.
    pub primary_from: EntryIndex,
    /// Consecutive entries of the primary layer. They start at the requested index, or at `primary_from` if that is
    /// later.
    pub entries: Vec<Entry>,
}

/// What [`ChunkStore::look_up`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// An entry of the primary layer.
    Entry(Entry),
    /// The entry is in the archive layer, at this index.
    Archived(EntryIndex),
}

/// What [`ChunkStore::listing`] found: a consistent snapshot of the record and a part of the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Who may write.
    pub writer: Writer,
    /// Where the primary layer begins. It never goes down, not even when the agent is deleted.
    pub primary_from: EntryIndex,
    /// The chunks of the agent's present life whose `first` is in the range asked for, ascending.
    pub chunks: Vec<Listed>,
}

/// An [`OplogStore`] that also keeps the list of chunks, so that [`Layered`] can move entries into the archive layer.
///
/// Its own [`OplogStore::read`] and [`OplogStore::find`] fail for archived entries. The idempotency keys of such
/// entries stay unique and can still be looked up. The newest snapshot that a claim returns may be archived.
#[async_trait]
pub trait ChunkStore: OplogStore {
    /// Moves the entries of `chunk` out of the primary layer. One fenced write lists the chunk and removes the entries'
    /// bodies.
    ///
    /// Repeating a move succeeds, so it can be retried after an unknown outcome.
    ///
    /// # Errors
    /// [`Error::Fenced`], or [`Error::IndexConflict`] in two cases: the primary layer does not begin with the chunk's
    /// first entry (`found` is where it begins), or it lacks the last one (`found` is the next index). Nothing was
    /// written.
    async fn move_out(&self, agent: &AgentId, writer: Writer, chunk: Chunk) -> Result<(), Error>;

    /// As [`ChunkStore::move_out`], and the same write forgets the `spent` keys, which belong to the chunk's entries. By
    /// default they are kept, which only costs space.
    ///
    /// # Errors
    /// As [`ChunkStore::move_out`].
    async fn move_out_forgetting(
        &self,
        agent: &AgentId,
        writer: Writer,
        chunk: Chunk,
        _spent: Vec<SpentKey>,
    ) -> Result<(), Error> {
        self.move_out(agent, writer, chunk).await
    }

    /// Appends entries straight to the archive layer. One fenced write lists their chunk and moves the next index past
    /// it.
    ///
    /// `stubs` are the entries without their bodies, from which the store learns their kinds and idempotency keys. The
    /// primary layer must be empty, so that the list has no gap.
    ///
    /// # Errors
    /// As [`OplogStore::append`]; [`Error::IndexConflict`] also when the primary layer has entries (`found` is the
    /// first of them, and less than expected). Nothing was written.
    async fn append_chunk(&self, stubs: Append, chunk: Chunk) -> Result<EntryIndex, Error>;

    /// Whether any list names an object in blob storage. A backend may keep returning `true` after the last such list
    /// is gone.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the store cannot be read now.
    async fn has_objects(&self) -> Result<bool, Error>;

    /// Where the layers of the oplog meet, and at most `limit` entries of the primary one. Fenced.
    ///
    /// # Errors
    /// As [`OplogStore::read`].
    async fn page(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Page, Error>;

    /// Reads chunks in order, starting with the one that contains the entry `from`, or else with the first of this
    /// life. Returns at most `limit`, and at most [`MAX_CHUNKS_PER_READ`]. Fenced.
    ///
    /// # Errors
    /// As [`OplogStore::read`].
    async fn chunks(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Chunk>, Error>;

    /// Where the entry with this idempotency key is. Fenced.
    ///
    /// # Errors
    /// As [`OplogStore::read`].
    async fn look_up(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Found>, Error>;

    /// Reads, in one snapshot, the record and the chunks whose first entry is in `first..=last`. Returns `None` if the
    /// oplog has no record. Not fenced.
    ///
    /// # Errors
    /// Unavailable or corrupt.
    async fn listing(&self, agent: &AgentId, first: EntryIndex, last: EntryIndex) -> Result<Option<Listing>, Error>;
}

impl Page {
    /// The entries, if none of those asked for is in the archive layer.
    pub(super) fn primary_only(self, agent: &AgentId, from: EntryIndex) -> Result<Vec<Entry>, Error> {
        if from.max(self.first) < self.primary_from {
            Err(archived(agent, self.primary_from))
        } else {
            Ok(self.entries)
        }
    }
}

impl Found {
    /// The entry, if it is not in the archive layer.
    pub(super) fn primary_only(self, agent: &AgentId) -> Result<Entry, Error> {
        match self {
            Self::Entry(entry) => Ok(entry),
            Self::Archived(EntryIndex(at)) => Err(archived(agent, EntryIndex(at.saturating_add(1)))),
        }
    }
}

/// Makes a move repeatable. A repeated move fails with an index conflict, because the first attempt has moved the
/// entries already. So if `outcome` is such a conflict and the chunk is in the list, this returns success. Any other
/// `outcome` is returned as it is.
#[cfg(any(feature = "sqlite", feature = "postgres", feature = "redis"))]
pub(super) async fn moved_before(
    store: &dyn ChunkStore,
    agent: &AgentId,
    writer: Writer,
    chunk: &Chunk,
    outcome: Result<(), Error>,
) -> Result<(), Error> {
    if let Err(Error::IndexConflict { expected, found }) = &outcome
        && *expected == chunk.first
        && *found > chunk.last
    {
        let listed = store.chunks(agent, writer, chunk.first, 1).await?;
        if listed.first() == Some(chunk) {
            return Ok(());
        }
    }
    outcome
}

/// The error for a read of archived entries that did not go through [`Layered`].
fn archived(agent: &AgentId, primary_from: EntryIndex) -> Error {
    Error::Invalid(format!(
        "entries of {agent} before {} are in the archive layer: read them through it",
        primary_from.0
    ))
}

/// Checks that `stubs` and `chunk` describe the same entries. Every backend does so before it touches storage.
pub(super) fn check_append(stubs: &Append, chunk: &Chunk) -> Result<(), Error> {
    stubs.check()?;
    check_move(chunk)?;

    let first = chunk.first.0;
    let last = chunk.last.0;
    let has_no_bodies = stubs.entries.iter().all(|stub| stub.body.is_empty());
    if chunk.first != stubs.expected || last + 1 != stubs.end().0 || !has_no_bodies {
        let what = format!(
            "chunk of the entries {first} to {last} for {} stubs from {} on",
            stubs.entries.len(),
            stubs.expected.0
        );
        return Err(Error::Invalid(what));
    }
    Ok(())
}

/// Checks the index range of a chunk. Every backend does so before it touches storage.
pub(super) fn check_move(chunk: &Chunk) -> Result<(), Error> {
    let first = chunk.first.0;
    let last = chunk.last.0;
    if first == 0 || last < first || last >= i64::MAX as u64 || last - first >= chunk::MAX_ENTRIES as u64 {
        return Err(Error::Invalid(format!(
            "chunk of the entries {first} to {last}: 1 to {} entries from 1 on are accepted",
            chunk::MAX_ENTRIES
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
