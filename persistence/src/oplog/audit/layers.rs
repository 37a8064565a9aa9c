//! Reading an oplog through both layers, without a fence.
//!
//! Entries never change, and move only from the primary layer to the archive. Each step asks the store anew where the
//! layers meet, so a reader sees each entry once, even if entries are moved meanwhile.

use super::{ChunkPage, Damage, Depth, OplogAudit, Page, Read, Record};
use crate::oplog::layers::blobs::Blobs;
use crate::oplog::layers::{Chunk, Content, chunk};
use crate::oplog::{EntryIndex, Error};

/// Chunks that are read at a time.
const CHUNKS: u32 = 4;

/// How often a step is tried if the oplog keeps beginning a new life meanwhile.
const ATTEMPTS: u32 = 16;

/// A store, with the blob storage of its archive if that is configured.
#[derive(Clone, Copy)]
pub struct Layers<'a> {
    /// The store that has the records, the primary layer and the list of chunks.
    pub store: &'a dyn OplogAudit,
    /// The blob storage. It has the bytes of those chunks that are not stored in the list itself.
    pub blobs: Option<&'a dyn Blobs>,
}

impl std::fmt::Debug for Layers<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Layers").field("store", &self.store.place()).finish_non_exhaustive()
    }
}

/// Why a chunk's entries are not known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unread {
    /// They are damaged or lost.
    Damaged(String),
    /// Blob storage is not configured, or cannot be reached.
    Away(String),
}

/// A chunk in the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPart {
    /// Its first entry.
    pub first: EntryIndex,
    /// Its last entry.
    pub last: EntryIndex,
    /// The chunk's stored size in bytes, or 0 if it could not be read.
    pub stored: u64,
    /// Its entries, from where the step began.
    pub entries: Result<Vec<Read>, Unread>,
}

/// What one step of a [`Reader`] found: chunks, or entries of the primary layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The record, read in the same snapshot as the entries.
    pub record: Result<Record, Damage>,
    /// Chunks of the archive layer.
    pub chunks: Vec<Result<ChunkPart, Damage>>,
    /// Set if the list of chunks does not end exactly where the primary layer begins.
    pub seam: Option<Damage>,
    /// Entries of the primary layer.
    pub entries: Vec<Result<Read, Damage>>,
    /// Where the next part begins, or `None` if this is the last one.
    pub more: Option<EntryIndex>,
    /// See [`Page::source`].
    pub source: u64,
}

impl Part {
    /// The part's source, and the first index of its oplog's life. Two parts belong together only if these are equal.
    #[must_use]
    pub fn life(&self) -> (u64, Option<EntryIndex>) {
        (self.source, self.record.as_ref().ok().map(|record| record.base))
    }
}

/// Reads one oplog part by part.
#[derive(Debug)]
pub struct Reader<'a> {
    layers: Layers<'a>,
    name: &'a str,
    depth: Depth,
    next: Option<EntryIndex>,
    /// Where the primary layer began at the last step that read chunks.
    archived_before: EntryIndex,
}

impl<'a> Layers<'a> {
    /// A store without access to blob storage.
    #[must_use]
    pub fn indexed(store: &'a dyn OplogAudit) -> Self {
        Self { store, blobs: None }
    }

    /// Reads the oplog called `name` from index `from` on.
    #[must_use]
    pub fn read(self, name: &'a str, from: EntryIndex, depth: Depth) -> Reader<'a> {
        Reader { layers: self, name, depth, next: Some(from), archived_before: EntryIndex(0) }
    }

    /// Loads and decodes a listed chunk, and keeps its entries from `at` on.
    async fn part(
        &self,
        chunk: Result<Chunk, Damage>,
        at: EntryIndex,
        depth: Depth,
        record: &Record,
    ) -> Result<ChunkPart, Damage> {
        let Chunk { first, last, content } = chunk?;
        let bytes = match content {
            Content::Inline(bytes) => Ok(bytes),
            Content::Blob(path) => self.object(&path).await,
        };
        let stored = bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        let entries = bytes.and_then(|bytes| {
            let decoded = chunk::decode(&record.agent, (first, last), &bytes);
            decoded.map_err(|error| Unread::Damaged(format!("chunk {} to {}: {error}", first.0, last.0)))
        });
        let entries = entries.map(|entries| {
            let wanted = entries.into_iter().filter(|entry| entry.index >= at);
            let read = wanted.map(|mut entry| {
                let size = entry.entry.body.len() as u64;
                if depth == Depth::Heads {
                    entry.entry.body = Vec::new();
                }
                Read { entry, size }
            });
            read.collect()
        });
        Ok(ChunkPart { first, last, stored, entries })
    }

    async fn object(&self, path: &str) -> Result<Vec<u8>, Unread> {
        let Some(blobs) = self.blobs else {
            return Err(Unread::Away(format!(
                "object {path:?} is in blob storage, which was not named: set oplog.archive.url"
            )));
        };
        match blobs.get(path).await {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => Err(Unread::Damaged(format!("archive {}: object {path:?} is not there", blobs.place()))),
            Err(error) => Err(Unread::Away(error.to_string())),
        }
    }
}

impl Reader<'_> {
    /// Reads the next part, with at most `limit` entries of the primary layer. Returns `None` after the last part, or
    /// if the oplog does not exist.
    ///
    /// If [`Part::life`] changes between parts, the caller must start again.
    ///
    /// # Errors
    /// As [`OplogAudit::page`].
    pub async fn part(&mut self, limit: u32) -> Result<Option<Part>, Error> {
        let Some(from) = self.next else { return Ok(None) };
        let Layers { store, .. } = self.layers;
        for _ in 0..ATTEMPTS {
            // While the reader is in the archive layer, it needs only the page's record.
            let limit = if from < self.archived_before { 1 } else { limit };
            let Some(page) = store.page(self.name, from, self.depth, limit).await? else { return Ok(None) };
            let record = match &page.record {
                Ok(record) if from.max(record.base) < record.primary_from => record,
                Ok(_) | Err(_) => {
                    self.next = page.more;
                    let Page { record, entries, more, source } = page;
                    return Ok(Some(Part { record, chunks: Vec::new(), seam: None, entries, more, source }));
                }
            };

            self.archived_before = record.primary_from;
            let at = from.max(record.base);
            let Some(listed) = store.chunks(self.name, at, CHUNKS).await? else { return Ok(None) };
            if listed.base != record.base || listed.source != page.source {
                continue;
            }

            let (seam, next) = self.seam(at, &listed);
            let mut chunks = Vec::with_capacity(listed.chunks.len());
            for chunk in listed.chunks {
                chunks.push(self.layers.part(chunk, at, self.depth, record).await);
            }
            self.next = Some(next);
            let Page { record, source, .. } = page;
            return Ok(Some(Part { record, chunks, seam, entries: Vec::new(), more: self.next, source }));
        }
        Err(Error::Unavailable(format!(
            "{}: oplog {:?} is deleted again and again while it is read",
            store.place(),
            self.name
        )))
    }

    /// If `listed` reaches the end of the list of chunks, checks that the list ends where the primary layer begins.
    /// Also returns the index at which the next part begins.
    fn seam(&self, at: EntryIndex, listed: &ChunkPage) -> (Option<Damage>, EntryIndex) {
        let past = |chunk: &Result<Chunk, Damage>| match chunk {
            Ok(chunk) => chunk.last.0.saturating_add(1),
            Err(damage) => damage.index.map_or(at.0, |last| last.saturating_add(1)),
        };
        let end = listed.chunks.last().map_or(at.0, past);
        let primary_from = listed.primary_from.0;
        let list_has_ended = listed.chunks.len() < CHUNKS as usize || end >= primary_from;
        if !list_has_ended {
            return (None, EntryIndex(end.max(at.0 + 1)));
        }

        let what = format!("the list of chunks ends before {end}, the primary layer begins at {primary_from}");
        let seam = (end != primary_from).then_some(Damage { index: Some(end), what });
        (seam, EntryIndex(end.max(primary_from)))
    }
}
