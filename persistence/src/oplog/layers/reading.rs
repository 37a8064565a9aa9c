//! Reads an oplog through both layers, as its writer.
//!
//! Each read first asks the store, under the fence, where the layers meet. Chunks never change, so a concurrent move
//! affects only which layer an entry is read from.

use super::cache::Entries;
use super::{Chunk, Content, Found, Layered, MAX_CHUNKS_PER_READ, Page, chunk};
use crate::oplog::{Entry, EntryIndex, Error, Writer};
use futures::{StreamExt, TryStreamExt};
use leasehold_model::AgentId;
use std::sync::Arc;

/// Objects that are fetched at a time.
const FETCHES: usize = 8;

/// How often a read is tried if the agent keeps being deleted and begun again meanwhile.
const ATTEMPTS: u32 = 5;

impl Layered {
    pub(super) async fn read_through(
        &self,
        agent: &AgentId,
        writer: Writer,
        from: EntryIndex,
        limit: u32,
    ) -> Result<Vec<Entry>, Error> {
        for _ in 0..ATTEMPTS {
            let page = self.store.page(agent, writer, from, limit).await?;
            let begin = from.max(page.first);
            if begin >= page.primary_from {
                return Ok(page.entries);
            }

            if let Some(mut found) = self.archived(agent, writer, begin, &page, limit as usize).await? {
                let left = limit as usize - found.len();
                found.extend(page.entries.into_iter().take(left));
                return Ok(found);
            }
        }
        Err(Error::Unavailable(format!("{agent} was deleted and began anew several times while it was read")))
    }

    /// Reads up to `limit` archived entries, from `begin` to the start of `page`'s primary layer.
    ///
    /// Returns `None` if the oplog has begun a new life since `page` was read.
    async fn archived(
        &self,
        agent: &AgentId,
        writer: Writer,
        begin: EntryIndex,
        page: &Page,
        limit: usize,
    ) -> Result<Option<Vec<Entry>>, Error> {
        let mut found: Vec<Entry> = Vec::new();
        let mut at = begin;
        let mut ahead = 1;
        while at < page.primary_from && found.len() < limit {
            let chunks = match self.cache.find(agent, at) {
                Some(chunk) => vec![chunk],
                None => {
                    let listed = self.store.chunks(agent, writer, at, ahead).await?;
                    // If one chunk is not enough, the chunks are probably small, so fetch many next time.
                    ahead = MAX_CHUNKS_PER_READ;
                    self.fetched(agent, listed).await?
                }
            };

            let before = at;
            for entries in &chunks {
                let (Some(first), Some(last)) = (entries.first(), entries.last()) else { break };
                if !(first.index..=last.index).contains(&at) {
                    break;
                }
                let room = limit - found.len();
                // Skip entries that were archived after `page` was read, because `page` has them.
                let missing = at..page.primary_from;
                found.extend(entries.iter().filter(|entry| missing.contains(&entry.index)).take(room).cloned());
                at = EntryIndex(last.index.0.saturating_add(1));
            }
            if at == before {
                self.check_gap(agent, writer, at, page).await?;
                return Ok(None);
            }
        }
        Ok(Some(found))
    }

    /// Finds out why no chunk has the archived entry `at`. If the oplog has begun a new life since the page `before`
    /// was read, this succeeds. Otherwise the entry is lost, and this reports corruption.
    async fn check_gap(&self, agent: &AgentId, writer: Writer, at: EntryIndex, before: &Page) -> Result<(), Error> {
        let now = self.store.page(agent, writer, at, 0).await?;
        if now.first != before.first {
            return Ok(());
        }
        let what = format!("no chunk holds it, and the primary layer begins at {}", now.primary_from.0);
        Err(Error::Corrupt { place: format!("{agent} entry {}", at.0), what })
    }

    pub(super) async fn find_through(
        &self,
        agent: &AgentId,
        writer: Writer,
        key: &str,
    ) -> Result<Option<Entry>, Error> {
        let at = match self.store.look_up(agent, writer, key).await? {
            None => return Ok(None),
            Some(Found::Entry(entry)) => return Ok(Some(entry)),
            Some(Found::Archived(at)) => at,
        };

        let entry = self.read_through(agent, writer, at, 1).await?.into_iter().next();
        match entry {
            Some(entry) if entry.index == at && entry.entry.key.as_deref() == Some(key) => Ok(Some(entry)),
            // The oplog was deleted meanwhile, and this entry belongs to its next life.
            Some(entry) if entry.index != at => Ok(None),
            None => Ok(None),
            Some(_) => {
                let what = format!("the list has it as the one with idempotency key {key:?}, its chunk has not");
                Err(Error::Corrupt { place: format!("{agent} entry {}", at.0), what })
            }
        }
    }

    /// Loads and decodes `chunks`, in order, and adds them to the cache.
    async fn fetched(&self, agent: &AgentId, chunks: Vec<Chunk>) -> Result<Vec<Entries>, Error> {
        let fetches = futures::stream::iter(chunks.into_iter().map(|chunk| self.fetch(agent, chunk)));
        fetches.buffered(FETCHES).try_collect().await
    }

    async fn fetch(&self, agent: &AgentId, Chunk { first, last, content }: Chunk) -> Result<Entries, Error> {
        let (bytes, object) = match content {
            Content::Inline(bytes) => (bytes, String::new()),
            Content::Blob(path) => (self.object(agent, &path).await?, format!(", object {path:?}")),
        };
        let place = format!("chunk {} to {} of {agent}{object}", first.0, last.0);

        let whose = agent.clone();
        let decoded = tokio::task::spawn_blocking(move || chunk::decode(&whose, (first, last), &bytes)).await;
        let decoded =
            decoded.map_err(|error| Error::Unavailable(format!("{place}: it could not be decompressed: {error}")))?;
        let entries: Entries = decoded.map_err(|error| Error::Corrupt { place, what: error.to_string() })?.into();
        self.cache.keep(agent, &entries);
        Ok(Arc::clone(&entries))
    }

    async fn object(&self, agent: &AgentId, path: &str) -> Result<Vec<u8>, Error> {
        let Some(blobs) = &self.blobs else {
            return Err(Error::Unavailable(format!(
                "entries of {agent} are in blob storage, object {path:?}, and this executor has none: set oplog.archive.url to what it was"
            )));
        };
        // A missing object counts as unavailable, not as corrupt, because its folder may just not be mounted.
        blobs.get(path).await?.ok_or_else(|| {
            let place = blobs.place();
            Error::Unavailable(format!(
                "archive {place}: object {path:?} of {agent} is not there; is the archive the one that it was?"
            ))
        })
    }
}
