//! [`Layered`], which presents both layers as one oplog store, and moves entries into the archive layer.
//!
//! A move reads the oldest entries, compresses them, stores the bytes, and then adds the chunk to the oplog's list of
//! chunks. Only that last step changes the oplog, so a move can be interrupted at any point.

use super::blobs::Blobs;
use super::cache::Cache;
use super::names::{ObjectName, ObjectPath};
use super::spent_keys::SeenSeries;
use super::sweep::Swept;
use super::{Chunk, ChunkStore, Content, chunk};
use crate::oplog::{Append, Claimed, Entry, EntryIndex, Error, NewEntry, OplogStore, Writer};
use async_trait::async_trait;
use leasehold_model::{AgentId, ShardId};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Entries of the primary layer that are read at a time for a move.
const PAGE: u32 = 256;

/// An append to the archive layer must first empty the primary layer. This is the most chunks that it moves for that.
/// If entries are still left, the append fails, and a retry moves the next ones.
const MOVES_BEFORE_APPEND: u32 = 64;

/// Where new chunks go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveTo {
    /// Into the list itself, in the oplog store.
    List,
    /// Into blob storage.
    Blobs,
}

/// What one move did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moved {
    /// The number of entries moved, which is 0 if there was nothing to do.
    pub entries: u64,
    /// Their bytes before compression.
    pub raw: u64,
    /// The bytes of the chunk.
    pub stored: u64,
    /// Where the primary layer begins now.
    pub primary_from: EntryIndex,
}

/// What an executor does with the archive layer. Every call may be dropped, and repeated.
#[async_trait]
pub trait Archive: Send + Sync + 'static {
    /// Moves one chunk of the oldest entries out of the primary layer, within the limits of `upto`.
    ///
    /// # Errors
    /// As [`OplogStore::append`]. After any error, each entry is still in exactly one layer.
    async fn archive(&self, agent: &AgentId, shard: ShardId, writer: Writer, upto: Upto) -> Result<Moved, Error>;

    /// Appends straight to the archive layer, as one chunk. Any entries in the primary layer are archived first.
    ///
    /// # Errors
    /// As [`OplogStore::append`].
    async fn append_straight(&self, shard: ShardId, append: Append) -> Result<EntryIndex, Error>;

    /// Removes the agent's objects in blob storage that are not in its list of chunks, and can never be added to it.
    /// Any process may call this at any time.
    ///
    /// # Errors
    /// [`Error::Unavailable`]: some may be left, which a later sweep finds.
    async fn sweep_agent(&self, shard: ShardId, agent: &AgentId) -> Result<Swept, Error>;

    /// The same for all agents of a shard, deleted ones among them.
    ///
    /// # Errors
    /// As [`Archive::sweep_agent`].
    async fn sweep_shard(&self, shard: ShardId) -> Result<Swept, Error>;
}

/// Which entries a move may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upto {
    /// Only entries before this index are moved.
    pub index: EntryIndex,
    /// Nothing is moved unless at least this many entries can be.
    pub least: u64,
}

/// An oplog store that reads through both layers. A process should share one, because it has the cache of chunks.
pub struct Layered {
    pub(super) store: Arc<dyn ChunkStore>,
    pub(super) blobs: Option<Arc<dyn Blobs>>,
    to: ArchiveTo,
    pub(super) cache: Cache,
    series: SeenSeries,
}

impl std::fmt::Debug for Layered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Layered").field("to", &self.to).finish_non_exhaustive()
    }
}

impl Layered {
    /// Wraps `store`, and keeps new chunks in its list. Chunks in blob storage cannot be read without
    /// [`Self::reading`].
    #[must_use]
    pub fn in_list(store: Arc<dyn ChunkStore>) -> Self {
        Self { store, blobs: None, to: ArchiveTo::List, cache: Cache::default(), series: SeenSeries::default() }
    }

    /// Lets this store read chunks that were archived into `blobs` earlier.
    #[must_use]
    pub fn reading(self, blobs: Arc<dyn Blobs>) -> Self {
        Self { blobs: Some(blobs), ..self }
    }

    /// Wraps `store`, and puts new chunks into `blobs`. Chunks in the list stay readable.
    #[must_use]
    pub fn in_blobs(store: Arc<dyn ChunkStore>, blobs: Arc<dyn Blobs>) -> Self {
        Self { blobs: Some(blobs), to: ArchiveTo::Blobs, ..Self::in_list(store) }
    }

    /// Puts a chunk's bytes into blob storage if new chunks go there, and returns the content for the list.
    async fn put(
        &self,
        agent: &AgentId,
        shard: ShardId,
        writer: Writer,
        first: EntryIndex,
        last: EntryIndex,
        bytes: Vec<u8>,
    ) -> Result<Content, Error> {
        let (ArchiveTo::Blobs, Some(blobs)) = (self.to, &self.blobs) else {
            return Ok(Content::Inline(bytes));
        };
        let name = ObjectName { first, last, writer, hash: xxh3_64(&bytes) };
        let path = ObjectPath { shard, agent: agent.clone(), name }.to_string();
        blobs.put(&path, bytes).await?;
        Ok(Content::Blob(path))
    }

    /// Reads the oldest entries of the primary layer that `upto` allows, up to one chunk. Also returns where that layer
    /// begins.
    async fn oldest(&self, agent: &AgentId, writer: Writer, upto: Upto) -> Result<(Vec<Entry>, EntryIndex), Error> {
        let mut oldest = Vec::<Entry>::new();
        let mut raw = 0;
        let mut from = EntryIndex(1);
        loop {
            let page = self.store.page(agent, writer, from, PAGE).await?;
            let movable = upto.index.0.saturating_sub(page.primary_from.0);
            if oldest.is_empty() && movable < upto.least.max(1) {
                return Ok((oldest, page.primary_from));
            }

            let full = page.entries.len() == PAGE as usize;
            let begins = oldest.first().map(|entry| entry.index);
            // Another task of this process has moved these entries meanwhile.
            if begins.is_some_and(|begins| begins != page.primary_from) {
                return Ok((Vec::new(), page.primary_from));
            }

            for entry in page.entries {
                if entry.index >= upto.index || raw >= chunk::TARGET_BYTES || oldest.len() >= chunk::MAX_ENTRIES {
                    return Ok((oldest, page.primary_from));
                }
                raw += chunk::raw_length(&entry.entry);
                from = EntryIndex(entry.index.0.saturating_add(1));
                oldest.push(entry);
            }
            if !full {
                return Ok((oldest, page.primary_from));
            }
        }
    }
}

/// Encodes a chunk on a blocking thread, because compressing it takes milliseconds.
async fn encoded(agent: &AgentId, first: EntryIndex, entries: Vec<(Writer, NewEntry)>) -> Result<Vec<u8>, Error> {
    let agent = agent.clone();
    let encode = move || chunk::encode(&agent, first, entries.iter().map(|(writer, entry)| (*writer, entry)));
    let encoded = tokio::task::spawn_blocking(encode).await;
    encoded.map_err(|error| Error::Unavailable(format!("a chunk could not be compressed: {error}")))
}

#[async_trait]
impl Archive for Layered {
    async fn archive(&self, agent: &AgentId, shard: ShardId, writer: Writer, upto: Upto) -> Result<Moved, Error> {
        let (mut oldest, primary_from) = self.oldest(agent, writer, upto).await?;
        let Some((first, last)) = oldest.first().zip(oldest.last()).map(|(first, last)| (first.index, last.index))
        else {
            return Ok(Moved { entries: 0, raw: 0, stored: 0, primary_from });
        };

        let spent = self.series.take_spent_keys(agent, &mut oldest);
        let raw = oldest.iter().map(|entry| chunk::raw_length(&entry.entry) as u64).sum();
        let entries = oldest.len() as u64;
        let parts = oldest.into_iter().map(|entry| (entry.writer, entry.entry)).collect();
        let bytes = encoded(agent, first, parts).await?;

        let stored = bytes.len() as u64;
        let content = self.put(agent, shard, writer, first, last, bytes).await?;
        self.store.move_out_forgetting(agent, writer, Chunk { first, last, content }, spent).await?;
        Ok(Moved { entries, raw, stored, primary_from: EntryIndex(last.0.saturating_add(1)) })
    }

    async fn append_straight(&self, shard: ShardId, append: Append) -> Result<EntryIndex, Error> {
        append.check()?;

        let Append { agent, writer, expected, entries } = append;
        let last = EntryIndex(expected.0 + entries.len() as u64 - 1);
        let stub = |entry: &NewEntry| NewEntry { body: Vec::new(), ..entry.clone() };
        let stubs = entries.iter().map(stub).collect();
        let stubs = Append { agent: agent.clone(), writer, expected, entries: stubs };

        let bytes = encoded(&agent, expected, entries.into_iter().map(|entry| (writer, entry)).collect()).await?;
        let content = self.put(&agent, shard, writer, expected, last, bytes).await?;
        let chunk = Chunk { first: expected, last, content };

        for _ in 0..MOVES_BEFORE_APPEND {
            match self.store.append_chunk(stubs.clone(), chunk.clone()).await {
                Err(Error::IndexConflict { found, .. }) if found < expected => {}
                outcome => return outcome,
            }
            // The primary layer has entries from a time when this agent's type appended there. Archive them first.
            let moved = self.archive(&agent, shard, writer, Upto { index: expected, least: 1 }).await?;
            if moved.entries == 0 {
                break;
            }
        }
        self.store.append_chunk(stubs, chunk).await
    }

    async fn sweep_agent(&self, shard: ShardId, agent: &AgentId) -> Result<Swept, Error> {
        self.sweep(&super::names::agent_folder(shard, agent)).await
    }

    async fn sweep_shard(&self, shard: ShardId) -> Result<Swept, Error> {
        self.sweep(&super::names::shard_folder(shard)).await
    }
}

#[async_trait]
impl OplogStore for Layered {
    async fn claim(&self, agent: &AgentId, shard: ShardId, writer: Writer) -> Result<Claimed, Error> {
        let claimed = self.store.claim(agent, shard, writer).await;
        self.cache.forget(agent);
        claimed
    }

    async fn append(&self, append: Append) -> Result<EntryIndex, Error> {
        self.series.note(&append.agent, &append.entries);
        self.store.append(append).await
    }

    async fn read(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Entry>, Error> {
        self.read_through(agent, writer, from, limit).await
    }

    async fn find(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Entry>, Error> {
        self.find_through(agent, writer, key).await
    }

    async fn delete(&self, agent: &AgentId, writer: Writer, expected: EntryIndex) -> Result<(), Error> {
        self.store.delete(agent, writer, expected).await
    }

    async fn suspend(&self, agent: &AgentId, writer: Writer) -> Result<(), Error> {
        self.store.suspend(agent, writer).await
    }

    async fn running(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<AgentId>, Error> {
        self.store.running(shard, after, limit).await
    }

    async fn agents(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<(AgentId, bool)>, Error> {
        self.store.agents(shard, after, limit).await
    }

    async fn agents_of(
        &self,
        shards: &[ShardId],
        after: Option<&AgentId>,
        limit: u32,
    ) -> Result<Vec<(ShardId, AgentId, bool)>, Error> {
        self.store.agents_of(shards, after, limit).await
    }

    async fn recorded(&self, agent: &AgentId) -> Result<Option<Writer>, Error> {
        self.store.recorded(agent).await
    }
}
