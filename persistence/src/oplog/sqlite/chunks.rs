//! The archive layer of oplogs in SQLite.
//!
//! Moving entries to the archive adds their chunk to the table `chunks`, and deletes the entries. Some entries are kept
//! as *stubs*, which are rows without a body. A stub is kept for each entry with an idempotency key that is not spent, for the newest
//! snapshot, and for the oplog's last entry, which determines the next index.

use super::SqliteOplogStore;
use super::generation::classify;
use super::reader::{PageQuery, Request};
use super::rows::{self, Addressed, Rows, WriterStatus, arguments, corrupt, index, integer};
use crate::oplog::call::Call;
use crate::oplog::layers::{
    Chunk, ChunkStore, Content, Found, Listed, Listing, MAX_CHUNKS_PER_READ, Page, SpentKey, check_append, check_move,
    chunk, moved_before,
};
use crate::oplog::{Append, EntryIndex, Error, Fencing, Writer, signed};
use async_trait::async_trait;
use leasehold_model::AgentId;
use sqlx::Row;
use sqlx::sqlite::{SqliteArguments, SqliteRow};

/// Moves the start of the primary layer past the chunk `?4..=?5`. The record of the agent `?1` must name the epoch `?2`
/// and the writer `?3`, and its primary layer must begin with the chunk and contain all of it.
const MOVE: &str = "UPDATE records SET primary_from = ?5 + 1 WHERE agent = ?1 AND epoch = ?2 AND writer = ?3 AND state < 2 \
    AND max(base, primary_from) = ?4 AND (SELECT max(idx) FROM entries WHERE oplog = records.id) >= ?5 RETURNING id";

const LIST: &str = "INSERT INTO chunks (oplog, first, last, object, content) VALUES (?1, ?2, ?3, ?4, ?5)";

/// Removes the idempotency keys of those entries of the oplog `?1` whose indexes are in the JSON array `?2`.
const FORGET_KEYS: &str = "UPDATE entries SET key = NULL WHERE oplog = ?1 AND idx IN (SELECT value FROM json_each(?2))";

/// Deletes the entries `?2..=?3` of the oplog `?1` that need no stub. The entry just before them is considered too. An
/// earlier move may have kept it as a stub only because it was the oplog's last entry at that time.
const REMOVE: &str = "DELETE FROM entries WHERE oplog = ?1 AND idx BETWEEN ?2 - 1 AND ?3 AND key IS NULL \
    AND idx < (SELECT max(idx) FROM entries WHERE oplog = ?1) \
    AND idx <> ifnull((SELECT max(idx) FROM entries WHERE oplog = ?1 AND kind = 2), 0)";

/// Deletes the stubs of snapshots before `?2` that are not the newest any more.
const REMOVE_SNAPSHOTS: &str = "DELETE FROM entries INDEXED BY entries_snapshot WHERE oplog = ?1 AND kind = 2 AND idx < ?2 AND key IS NULL \
    AND idx < (SELECT max(idx) FROM entries WHERE oplog = ?1 AND kind = 2)";

/// Turns the remaining entries `?2..=?3` into stubs.
const EMPTY: &str = "UPDATE entries SET body = x'' WHERE oplog = ?1 AND idx BETWEEN ?2 AND ?3";

const PRIMARY_FROM: &str = "SELECT max(base, primary_from) AS primary_from FROM records WHERE agent = ?";

const CHUNKS: &str = "SELECT r.epoch AS held_epoch, h.executor AS held_executor, r.state, c.first, c.last, c.object, c.content \
    FROM records r LEFT JOIN writers h ON h.id = r.writer LEFT JOIN chunks c ON c.oplog = r.id AND c.last >= max(?2, r.base) \
    WHERE r.agent = ?1 ORDER BY c.last LIMIT ?3";

const LISTING: &str = "SELECT r.epoch AS held_epoch, h.executor AS held_executor, max(r.base, r.primary_from) AS primary_from, \
    c.first, c.last, c.object FROM records r LEFT JOIN writers h ON h.id = r.writer \
    LEFT JOIN chunks c ON c.oplog = r.id AND c.last BETWEEN max(?2, r.base) AND ?4 AND c.first BETWEEN ?2 AND ?3 \
    WHERE r.agent = ?1 ORDER BY c.last";

/// The values of the columns `object` and `content`.
fn stored(content: &Content) -> (Option<&str>, Option<&[u8]>) {
    match content {
        Content::Inline(bytes) => (None, Some(bytes)),
        Content::Blob(path) => (Some(path), None),
    }
}

impl Rows<'_> {
    async fn execute(&mut self, sql: &'static str, arguments: SqliteArguments) -> Result<(), Error> {
        let done = sqlx::query_with(sql, arguments).execute(&mut *self.link).await;
        done.map(drop).map_err(|error| classify(self.place, &error))
    }

    /// As [`ChunkStore::move_out`], but a chunk that is listed already is an index conflict. `writer` is the number of
    /// the executor in `offered`.
    pub(super) async fn move_out(
        &mut self,
        agent: &AgentId,
        offered: Writer,
        writer: i64,
        Chunk { first, last, content }: &Chunk,
        spent: &[SpentKey],
    ) -> Result<(), Error> {
        let from = signed(first.0);
        let to = signed(last.0);
        let values = arguments!(agent.as_str(), signed(offered.epoch.get()), writer, from, to);
        let Some(row) = self.optional(MOVE, values).await? else {
            return Err(match self.writer_status(agent, offered).await? {
                WriterStatus::Fenced(error) => error,
                WriterStatus::Open { next } => self.unmovable(agent, *first, *last, next).await?,
            });
        };

        let oplog = integer(&row, "id", &rows::at_oplog(self.place, agent))?;
        let (object, bytes) = stored(content);
        self.execute(LIST, arguments!(oplog, from, to, object, bytes)).await?;
        if !spent.is_empty() {
            let indexes: serde_json::Value = spent.iter().map(|spent| spent.index.0).collect();
            self.execute(FORGET_KEYS, arguments!(oplog, indexes.to_string())).await?;
        }
        self.execute(REMOVE, arguments!(oplog, from, to)).await?;
        self.execute(REMOVE_SNAPSHOTS, arguments!(oplog, from)).await?;
        self.execute(EMPTY, arguments!(oplog, from, to)).await
    }

    /// As [`ChunkStore::append_chunk`]. It appends the stubs and then moves them, in the same transaction.
    pub(super) async fn append_chunk(
        &mut self,
        stubs: &Append,
        oplog: i64,
        writer: i64,
        chunk: &Chunk,
    ) -> Result<EntryIndex, Error> {
        let addressed = [Addressed { append: stubs, oplog, writer }];
        let appended = self.append(&addressed, Fencing::On).await?;
        let next = appended.into_iter().next().unwrap_or_else(|| Err(self.unexplained_refusal(&stubs.agent)))?;

        let moved = self.move_out(&stubs.agent, stubs.writer, writer, chunk, &[]).await;
        if moved.is_err() {
            for at in stubs.expected.0..stubs.end().0 {
                self.undo_insert(oplog, at).await?;
            }
        }
        moved.map(|()| next)
    }

    /// Whether exactly this chunk is in the list. After a change of generation, this shows whether the commit that
    /// added the chunk was copied into the new generation.
    pub(super) async fn lists(
        &mut self,
        agent: &AgentId,
        Chunk { first, last, content }: &Chunk,
    ) -> Result<bool, Error> {
        const LISTED: &str = "SELECT 1 FROM records r JOIN chunks c ON c.oplog = r.id AND c.last = ?3 AND c.first = ?2 \
            AND c.object IS ?4 AND c.content IS ?5 WHERE r.agent = ?1 AND r.base <= ?2";
        let (object, bytes) = stored(content);
        let values = arguments!(agent.as_str(), signed(first.0), signed(last.0), object, bytes);
        Ok(self.optional(LISTED, values).await?.is_some())
    }

    /// Finds out why the recorded writer could not move the entries `first..=last`.
    async fn unmovable(
        &mut self,
        agent: &AgentId,
        first: EntryIndex,
        last: EntryIndex,
        next: EntryIndex,
    ) -> Result<Error, Error> {
        let place = rows::at_oplog(self.place, agent);
        let Some(row) = self.optional(PRIMARY_FROM, arguments!(agent.as_str())).await? else {
            return Ok(self.unexplained_refusal(agent));
        };
        let begins = index(integer(&row, "primary_from", &place)?, &place)?;
        Ok(if begins != first {
            Error::IndexConflict { expected: first, found: begins }
        } else if last >= next {
            Error::IndexConflict { expected: EntryIndex(last.0 + 1), found: next }
        } else {
            self.unexplained_refusal(agent)
        })
    }
}

fn column<'r, T: sqlx::Decode<'r, sqlx::Sqlite> + sqlx::Type<sqlx::Sqlite>>(
    row: &'r SqliteRow,
    name: &str,
    place: &str,
) -> Result<T, Error> {
    row.try_get(name).map_err(|error| corrupt(place, error))
}

/// The indexes and the object of a row's chunk, or `None` if the row has only the record.
fn listed(row: &SqliteRow, place: &str) -> Result<Option<Listed>, Error> {
    let Some(first) = column::<Option<i64>>(row, "first", place)? else { return Ok(None) };
    let first = index(first, place)?;
    let last = index(integer(row, "last", place)?, place)?;
    Ok(Some(Listed { first, last, object: column(row, "object", place)? }))
}

/// The chunk of a row, or `None` if the row has only the record.
pub(super) fn chunk_if_any(row: &SqliteRow, place: &str) -> Result<Option<Chunk>, Error> {
    let Some(Listed { first, last, object }) = listed(row, place)? else { return Ok(None) };
    let content = match object {
        Some(path) => Content::Blob(path),
        None => Content::Inline(column(row, "content", place)?),
    };
    Ok(Some(Chunk { first, last, content }))
}

#[async_trait]
impl ChunkStore for SqliteOplogStore {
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
        Ok(!self
            .rows("SELECT 1 FROM chunks WHERE object IS NOT NULL LIMIT 1", SqliteArguments::default())
            .await?
            .is_empty())
    }

    async fn page(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Page, Error> {
        // Fetch at least one row, because the rows also carry the record.
        let query = PageQuery { agent: agent.clone(), writer, from, limit: limit.max(1) };
        if let Some(mut page) = self.ask(query, Request::Page).await? {
            page.entries.truncate(limit as usize);
            return Ok(page);
        }

        // The query found no record of this writer. Read the record to report why.
        let place = rows::at_oplog(&self.place(), agent);
        let record = self.rows(rows::RECORD, arguments!(agent.as_str())).await?;
        self.counted(rows::admitted(&record, writer, &place))?;
        Err(Error::Unavailable(format!("{place}: it was claimed while it was read")))
    }

    async fn chunks(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Chunk>, Error> {
        let limit = limit.min(MAX_CHUNKS_PER_READ);
        let values = arguments!(agent.as_str(), signed(from.0), i64::from(limit.max(1)));
        let rows = self.rows(CHUNKS, values).await?;
        let place = rows::at_oplog(&self.place(), agent);
        self.counted(rows::admitted(&rows, writer, &place))?;
        rows.iter().take(limit as usize).filter_map(|row| chunk_if_any(row, &place).transpose()).collect()
    }

    async fn look_up(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Found>, Error> {
        let rows = self.rows(rows::FIND, arguments!(agent.as_str(), key)).await?;
        let place = rows::at_oplog(&self.place(), agent);
        self.counted(rows::admitted(&rows, writer, &place))?;
        let Some(row) = rows.first() else { return Ok(None) };
        let Some(entry) = rows::entry_if_any(row, &place)? else { return Ok(None) };
        let archived = entry.index < index(integer(row, "primary_from", &place)?, &place)?;
        Ok(Some(if archived { Found::Archived(entry.index) } else { Found::Entry(entry) }))
    }

    async fn listing(&self, agent: &AgentId, first: EntryIndex, last: EntryIndex) -> Result<Option<Listing>, Error> {
        let greatest = signed(last.0.saturating_add(chunk::MAX_ENTRIES as u64));
        let values = arguments!(agent.as_str(), signed(first.0), signed(last.0), greatest);
        let rows = self.rows(LISTING, values).await?;
        let place = rows::at_oplog(&self.place(), agent);
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Listing {
            writer: rows::writer(row, "held_epoch", "held_executor", &place)?,
            primary_from: index(integer(row, "primary_from", &place)?, &place)?,
            chunks: rows.iter().filter_map(|row| listed(row, &place).transpose()).collect::<Result<_, _>>()?,
        }))
    }
}
