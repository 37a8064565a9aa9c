//! The archive layer of oplogs in PostgreSQL.

use super::PostgresOplogStore;
use super::rows::{self, get, index};
use crate::oplog::call::Call;
use crate::oplog::layers::{
    Chunk, ChunkStore, Content, Found, Listed, Listing, MAX_CHUNKS_PER_READ, Page, SpentKey, check_append, check_move,
    chunk, moved_before,
};
use crate::oplog::{Append, EntryIndex, Error, Writer, signed};
use async_trait::async_trait;
use leasehold_model::AgentId;
use sqlx::postgres::PgRow;

/// Reads the record of the agent `$2` in the cluster `$1`, with up to `$4` chunks that end at the index `$3` or later.
const CHUNKS: &str = "SELECT r.epoch AS held_epoch, r.executor AS held_executor, r.state, c.first, c.last, c.object, c.content \
     FROM records r LEFT JOIN chunks c ON c.oplog = r.id AND c.last >= greatest($3::bigint, r.base) \
     WHERE r.cluster = $1 AND r.agent = $2 ORDER BY c.last LIMIT $4";

/// Reads the record, with the chunks that begin between `$3` and `$4`. `$5` is an upper bound on their last index. It
/// lets the query use the primary key, which has a chunk's last index but not its first.
const LISTING: &str = "SELECT r.epoch AS held_epoch, r.executor AS held_executor, greatest(r.base, r.primary_from) AS primary_from, \
     c.first, c.last, c.object FROM records r LEFT JOIN chunks c ON c.oplog = r.id \
     AND c.last BETWEEN greatest($3::bigint, r.base) AND $5 AND c.first BETWEEN $3 AND $4 \
     WHERE r.cluster = $1 AND r.agent = $2 ORDER BY c.last";

/// The indexes and the object of a row's chunk, or `None` if the row has only the record.
fn listed(row: &PgRow, place: &str) -> Result<Option<Listed>, Error> {
    let Some(first) = get::<Option<i64>>(row, "first", place)? else { return Ok(None) };
    let first = index(first, place)?;
    let last = index(get(row, "last", place)?, place)?;
    Ok(Some(Listed { first, last, object: get(row, "object", place)? }))
}

/// The chunk of a row, or `None` if the row has only the record.
pub(super) fn chunk_if_any(row: &PgRow, place: &str) -> Result<Option<Chunk>, Error> {
    let Some(Listed { first, last, object }) = listed(row, place)? else { return Ok(None) };
    let content = match object {
        Some(path) => Content::Blob(path),
        None => Content::Inline(get(row, "content", place)?),
    };
    Ok(Some(Chunk { first, last, content }))
}

#[async_trait]
impl ChunkStore for PostgresOplogStore {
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
        let call = Call::MoveOut { agent: agent.clone(), writer, chunk: chunk.clone(), spent };
        let moved = self.call(call).await.map(drop);
        moved_before(self, agent, writer, &chunk, moved).await
    }

    async fn append_chunk(&self, stubs: Append, chunk: Chunk) -> Result<EntryIndex, Error> {
        check_append(&stubs, &chunk)?;
        self.call(Call::AppendChunk { stubs, chunk }).await.map(|done| done.next)
    }

    async fn has_objects(&self) -> Result<bool, Error> {
        const ANY: &str = "SELECT 1 FROM chunks c WHERE c.object IS NOT NULL AND EXISTS \
             (SELECT 1 FROM records r WHERE r.id = c.oplog AND r.cluster = $1) LIMIT 1";
        Ok(!self.rows(sqlx::query(ANY).bind(self.cluster)).await?.is_empty())
    }

    async fn page(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Page, Error> {
        self.settled(agent).await?;
        let asked = sqlx::query(rows::READ).bind(self.cluster).bind(agent.as_str().to_owned());
        // Fetch at least one row, because the rows also carry the record.
        let rows = self.rows(asked.bind(signed(from.0)).bind(i64::from(limit.max(1)))).await?;
        let place = rows::at_oplog(self.place(), agent);
        self.counted(rows::admitted(&rows, writer, &place))?;

        let at = |name| rows.first().map_or(Ok(1), |row| get(row, name, &place));
        let first = index(at("base")?, &place)?;
        let primary_from = index(at("primary_from")?, &place)?;
        let entries = rows.iter().take(limit as usize).filter_map(|row| rows::entry_if_any(row, &place).transpose());
        Ok(Page { first, primary_from, entries: entries.collect::<Result<_, _>>()? })
    }

    async fn chunks(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Chunk>, Error> {
        let limit = limit.min(MAX_CHUNKS_PER_READ);
        self.settled(agent).await?;
        let asked = sqlx::query(CHUNKS).bind(self.cluster).bind(agent.as_str().to_owned());
        let rows = self.rows(asked.bind(signed(from.0)).bind(i64::from(limit.max(1)))).await?;
        let place = rows::at_oplog(self.place(), agent);
        self.counted(rows::admitted(&rows, writer, &place))?;
        rows.iter().take(limit as usize).filter_map(|row| chunk_if_any(row, &place).transpose()).collect()
    }

    async fn look_up(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Found>, Error> {
        self.settled(agent).await?;
        let asked = sqlx::query(rows::FIND).bind(self.cluster).bind(agent.as_str().to_owned()).bind(key.to_owned());
        let rows = self.rows(asked).await?;
        let place = rows::at_oplog(self.place(), agent);
        self.counted(rows::admitted(&rows, writer, &place))?;

        let Some(row) = rows.first() else { return Ok(None) };
        let Some(entry) = rows::entry_if_any(row, &place)? else { return Ok(None) };
        let archived = entry.index < index(get(row, "primary_from", &place)?, &place)?;
        Ok(Some(if archived { Found::Archived(entry.index) } else { Found::Entry(entry) }))
    }

    async fn listing(&self, agent: &AgentId, first: EntryIndex, last: EntryIndex) -> Result<Option<Listing>, Error> {
        let greatest = signed(last.0.saturating_add(chunk::MAX_ENTRIES as u64));
        let asked = sqlx::query(LISTING).bind(self.cluster).bind(agent.as_str().to_owned());
        let rows = self.rows(asked.bind(signed(first.0)).bind(signed(last.0)).bind(greatest)).await?;
        let place = rows::at_oplog(self.place(), agent);
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Listing {
            writer: rows::writer(row, "held_epoch", "held_executor", &place)?,
            primary_from: index(get(row, "primary_from", &place)?, &place)?,
            chunks: rows.iter().filter_map(|row| listed(row, &place).transpose()).collect::<Result<_, _>>()?,
        }))
    }
}
