//! The archive layer of oplogs in memory.

use super::{Call, MemoryOplogStore, Oplog, lock, open};
use crate::oplog::layers::{
    Chunk, ChunkStore, Content, Found, Listed, Listing, MAX_CHUNKS_PER_READ, Page, SpentKey, check_append, check_move,
};
use crate::oplog::{Append, EntryIndex, Error, Writer};
use async_trait::async_trait;
use leasehold_model::AgentId;

fn move_out(oplog: &mut Oplog, chunk: Chunk, spent: &[SpentKey]) -> Result<(), Error> {
    if oplog.chunks.contains(&chunk) {
        return Ok(());
    }
    let Chunk { first, last, .. } = chunk;
    let primary_from = oplog.primary_from();
    if first.0 != primary_from {
        return Err(Error::IndexConflict { expected: first, found: EntryIndex(primary_from) });
    }
    if last >= oplog.next() {
        return Err(Error::IndexConflict { expected: EntryIndex(last.0 + 1), found: oplog.next() });
    }
    oplog.entries.retain(|entry| entry.index > last);
    for spent in spent {
        oplog.keys.remove(&spent.key);
    }
    oplog.chunks.push(chunk);
    Ok(())
}

fn append_chunk(oplog: &mut Oplog, stubs: &Append, chunk: Chunk) -> Result<EntryIndex, Error> {
    // The primary layer must be empty. If the expected index is wrong too, `admit` reports that instead.
    if oplog.next() == stubs.expected
        && let Some(first) = oplog.entries.first()
    {
        return Err(Error::IndexConflict { expected: stubs.expected, found: first.index });
    }
    oplog.admit(stubs)?;
    oplog.chunks.push(chunk);
    Ok(oplog.next())
}

impl Chunk {
    fn listed(&self) -> Listed {
        let object = match &self.content {
            Content::Inline(_) => None,
            Content::Blob(path) => Some(path.clone()),
        };
        Listed { first: self.first, last: self.last, object }
    }
}

#[async_trait]
impl ChunkStore for MemoryOplogStore {
    async fn move_out(&self, agent: &AgentId, writer: Writer, chunk: Chunk) -> Result<(), Error> {
        self.move_out_forgetting(agent, writer, chunk, Vec::new()).await
    }

    async fn move_out_forgetting(
        &self,
        agent: &AgentId,
        writer: Writer,
        chunk: Chunk,
        spent: Vec<SpentKey>,
    ) -> Result<(), Error> {
        check_move(&chunk)?;
        self.perform(Call::MoveOut, |oplogs| move_out(open(oplogs, agent, writer)?, chunk, &spent)).await
    }

    async fn append_chunk(&self, stubs: Append, chunk: Chunk) -> Result<EntryIndex, Error> {
        check_append(&stubs, &chunk)?;
        let count = stubs.entries.len() as u64;
        self.perform(Call::Append, |oplogs| {
            let next = append_chunk(open(oplogs, &stubs.agent, stubs.writer)?, &stubs, chunk)?;
            lock(&self.script).counts.entries += count;
            Ok(next)
        })
        .await
    }

    async fn has_objects(&self) -> Result<bool, Error> {
        let is_object = |chunk: &Chunk| matches!(chunk.content, Content::Blob(_));
        self.perform(Call::Listing, |oplogs| Ok(oplogs.values().any(|oplog| oplog.chunks.iter().any(is_object)))).await
    }

    async fn page(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Page, Error> {
        self.perform(Call::Page, |oplogs| Ok(open(oplogs, agent, writer)?.page(from, limit))).await
    }

    async fn chunks(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Chunk>, Error> {
        self.perform(Call::Chunks, |oplogs| {
            let chunks = open(oplogs, agent, writer)?.chunks.iter().filter(|chunk| chunk.last >= from);
            Ok(chunks.take(limit.min(MAX_CHUNKS_PER_READ) as usize).cloned().collect())
        })
        .await
    }

    async fn look_up(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Found>, Error> {
        self.perform(Call::LookUp, |oplogs| Ok(open(oplogs, agent, writer)?.look_up(key))).await
    }

    async fn listing(&self, agent: &AgentId, first: EntryIndex, last: EntryIndex) -> Result<Option<Listing>, Error> {
        self.perform(Call::Listing, |oplogs| {
            Ok(oplogs.get(agent).map(|oplog| Listing {
                writer: oplog.writer,
                primary_from: EntryIndex(oplog.primary_from()),
                chunks: oplog
                    .chunks
                    .iter()
                    .filter(|chunk| (first..=last).contains(&chunk.first))
                    .map(Chunk::listed)
                    .collect(),
            }))
        })
        .await
    }
}
