//! The archive layer of oplogs in Redis.

use super::link::Effect;
use super::values::{self, corrupt, decode, index};
use super::{MAX_EXACT_IN_LUA, NO_INDEX, RedisOplogStore, key_field, key_fields, newest_snapshot, scripts};
use crate::oplog::layers::{
    Chunk, ChunkStore, Content, Found, Listed, Listing, MAX_CHUNKS_PER_READ, Page, SpentKey, check_append, check_move,
    chunk, moved_before,
};
use crate::oplog::{Append, EntryIndex, Error, Writer};
use async_trait::async_trait;
use leasehold_model::AgentId;
use redis::{Cmd, Script, ScriptInvocation};
use std::sync::atomic::Ordering;

/// Encodes a chunk's content for the list: `i` and the inline bytes, or `o` and the object's path.
fn stored(content: &Content) -> Vec<u8> {
    match content {
        Content::Inline(bytes) => [b"i", bytes.as_slice()].concat(),
        Content::Blob(path) => [b"o", path.as_bytes()].concat(),
    }
}

/// Decodes a chunk from its first index, last index and stored content.
pub(super) fn chunk([first, last, stored]: [&[u8]; 3], place: &str) -> Result<Chunk, Error> {
    let first = index(first, place)?;
    let last = index(last, place)?;
    let content = match stored.split_first() {
        Some((b'i', bytes)) => Content::Inline(bytes.to_vec()),
        Some((b'o', path)) => {
            let path = String::from_utf8(path.to_vec());
            Content::Blob(path.map_err(|error| corrupt(place, format!("chunk {}: {error}", first.0)))?)
        }
        _ => return Err(corrupt(place, format!("chunk {}: it is neither bytes nor an object's path", first.0))),
    };
    Ok(Chunk { first, last, content })
}

fn chunks(reply: &[Vec<u8>], place: &str) -> Result<Vec<Chunk>, Error> {
    reply.chunks_exact(3).map(|part| chunk([&part[0], &part[1], &part[2]], place)).collect()
}

impl RedisOplogStore {
    /// The key that records that some chunk may be in blob storage. `has_objects` reads this one key, because searching
    /// the chunk lists of all oplogs would take too long.
    fn objects_mark(&self) -> String {
        format!("{}objects", self.prefix)
    }

    /// Creates the key [`Self::objects_mark`] if `chunk` is in blob storage. This must happen before the chunk is
    /// listed.
    async fn mark_objects(&self, chunk: &Chunk) -> Result<(), Error> {
        if matches!(chunk.content, Content::Blob(_)) && !self.marked.load(Ordering::Relaxed) {
            let mut call = scripts::MARKING.prepare_invoke();
            call.key(self.objects_mark());
            self.link(0).call(Effect::Reads, &call, &self.place.name).await?;
            self.marked.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Begins a call of a script that uses chunks. It does what `prepare` does, and then adds the two keys that hold
    /// the agent's chunks, and `args`.
    fn prepare_with_chunks<'a>(
        &self,
        script: &'a Script,
        agent: &AgentId,
        writer: Writer,
        args: [&[u8]; 4],
    ) -> ScriptInvocation<'a> {
        let mut call = self.prepare(script, agent, writer);
        call.key(self.key(agent, "chunks")).key(self.key(agent, "chunk-order"));
        for arg in args {
            call.arg(arg);
        }
        call
    }
}

#[async_trait]
impl ChunkStore for RedisOplogStore {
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
        self.mark_objects(&chunk).await?;

        let first = chunk.first.0.to_string();
        let last = chunk.last.0.to_string();
        let past = (chunk.last.0 + 1).to_string();
        let args = [first.as_bytes(), last.as_bytes(), past.as_bytes(), &stored(&chunk.content)];
        let mut call = self.prepare_with_chunks(&scripts::MOVING, agent, writer, args);
        for spent in &spent {
            call.arg(key_field(&spent.key));
        }
        let reply = self.run(agent, writer, Effect::Writes, &call, chunk.first).await;

        let outcome = match reply.as_deref() {
            Ok([word, next]) if word == b"short" => {
                let found = index(next, &self.at_oplog(agent))?;
                Err(Error::IndexConflict { expected: EntryIndex(chunk.last.0 + 1), found })
            }
            Ok(_) => Ok(()),
            Err(error) => Err(error.clone()),
        };
        moved_before(self, agent, writer, &chunk, outcome).await
    }

    async fn append_chunk(&self, stubs: Append, chunk: Chunk) -> Result<EntryIndex, Error> {
        check_append(&stubs, &chunk)?;
        self.mark_objects(&chunk).await?;
        let agent = &stubs.agent;
        let writer = stubs.writer;
        if let Some(gate) = &self.place.settings.hold {
            gate.pass().await;
        }

        let mut call = self.prepare(&scripts::APPENDING_CHUNK, agent, writer);
        call.key(self.key(agent, "chunks")).key(self.key(agent, "chunk-order"));
        let snapshot = newest_snapshot(&stubs).map_or_else(String::new, |at| at.to_string());
        call.arg(stubs.expected.0).arg(stubs.end().0).arg(snapshot);
        call.arg(chunk.last.0).arg(stored(&chunk.content));
        for (key, at) in key_fields(&stubs) {
            call.arg(key).arg(at);
        }

        self.run(agent, writer, Effect::Writes, &call, stubs.expected).await?;
        Ok(stubs.end())
    }

    async fn has_objects(&self) -> Result<bool, Error> {
        let mut ask = Cmd::new();
        ask.arg("EXISTS").arg(self.objects_mark());
        self.link(0).read(&ask, &self.place.name).await
    }

    async fn page(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Page, Error> {
        let mut call = self.prepare(&scripts::READING, agent, writer);
        call.arg(from.0.min(MAX_EXACT_IN_LUA)).arg(limit);
        let reply = self.run(agent, writer, Effect::Reads, &call, NO_INDEX).await?;

        let place = self.at_oplog(agent);
        let [first, primary_from, entries @ ..] = reply.as_slice() else {
            return Err(corrupt(&place, "a read was answered with nonsense"));
        };
        let entries =
            entries.chunks_exact(2).map(|pair| decode(&pair[0], &pair[1], &place)).collect::<Result<_, _>>()?;
        Ok(Page { first: index(first, &place)?, primary_from: index(primary_from, &place)?, entries })
    }

    async fn chunks(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Chunk>, Error> {
        let from = from.0.min(MAX_EXACT_IN_LUA).to_string();
        let limit = limit.min(MAX_CHUNKS_PER_READ).to_string();
        let args = [from.as_bytes(), limit.as_bytes(), b"", b""];
        let call = self.prepare_with_chunks(&scripts::READING_CHUNKS, agent, writer, args);
        let reply = self.run(agent, writer, Effect::Reads, &call, NO_INDEX).await?;
        chunks(&reply, &self.at_oplog(agent))
    }

    async fn look_up(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Found>, Error> {
        let mut call = self.prepare(&scripts::FINDING, agent, writer);
        call.arg(key_field(key));
        let reply = self.run(agent, writer, Effect::Reads, &call, NO_INDEX).await?;
        let place = self.at_oplog(agent);
        match reply.as_slice() {
            [] => Ok(None),
            [at] => index(at, &place).map(|at| Some(Found::Archived(at))),
            [at, value] => decode(at, value, &place).map(|entry| Some(Found::Entry(entry))),
            _ => Err(corrupt(&place, "a key was answered with nonsense")),
        }
    }

    async fn listing(&self, agent: &AgentId, first: EntryIndex, last: EntryIndex) -> Result<Option<Listing>, Error> {
        let mut call = scripts::LISTING_CHUNKS.prepare_invoke();
        call.key(self.key(agent, "oplog")).key(self.key(agent, "chunks")).key(self.key(agent, "chunk-order"));
        let greatest = last.0.min(MAX_EXACT_IN_LUA);
        call.arg(first.0.min(MAX_EXACT_IN_LUA)).arg(greatest).arg(greatest + chunk::MAX_ENTRIES as u64);
        let place = self.at_oplog(agent);
        let reply = self.link(agent).call(Effect::Reads, &call, &place).await?;

        let [epoch, executor, primary_from, listed @ ..] = reply.as_slice() else { return Ok(None) };
        let listed = chunks(listed, &place)?.into_iter().map(|Chunk { first, last, content }| Listed {
            first,
            last,
            object: match content {
                Content::Blob(path) => Some(path),
                Content::Inline(_) => None,
            },
        });
        Ok(Some(Listing {
            writer: values::writer(epoch, executor, &place)?,
            primary_from: index(primary_from, &place)?,
            chunks: listed.collect(),
        }))
    }
}
