//! The queries that read oplogs in PostgreSQL, and the decoding of their rows. Every value is checked as it is decoded.
//!
//! A fenced read joins the record to its entries. There, `held_epoch` and `held_executor` are the record's writer, and
//! `epoch` and `executor` are an entry's.

use super::error::corrupt;
use crate::oplog::fence::{self, Record};
use crate::oplog::{Append, Entry, EntryIndex, EntryKind, Error, NewEntry, Writer};
use crate::postgres::error::told;
use leasehold_model::{AgentId, ExecutorId, ShardEpoch, ShardId};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{Row, query};
use std::fmt::Write as _;

/// State of a record whose oplog was deleted.
const DELETED: i16 = 2;

/// State of a record whose agent is marked as running.
const RUNNING_STATE: i16 = 1;

/// Entries of deleted lives that one statement removes.
const PURGED_AT_ONCE: i64 = 4096;

/// Chunks of deleted lives that one statement removes.
const CHUNKS_PURGED_AT_ONCE: i64 = 64;

/// Reads the records of the agents `$2` in the cluster `$1`. `number` is the agent's position in `$2`, from 1.
const RECORDS: &str = "SELECT w.number, r.id, r.epoch, r.executor, r.state, greatest(r.base, r.primary_from) AS primary_from, \
     greatest(r.base, (SELECT max(e.idx) + 1 FROM entries e WHERE e.oplog = r.id)) AS next FROM UNNEST($2::text[]) WITH ORDINALITY AS w (agent, number) CROSS JOIN LATERAL \
     (SELECT * FROM records o WHERE o.cluster = $1 AND o.agent = w.agent COLLATE \"C\" OFFSET 0) r";

/// Removes up to `$2` entries of deleted lives from the oplog `$1`. No reader sees them, so this needs no fence.
const PURGE: &str = "DELETE FROM entries WHERE oplog = $1 AND idx < (SELECT base FROM records WHERE id = $1) \
     AND idx <= (SELECT max(idx) FROM (SELECT idx FROM entries WHERE oplog = $1 ORDER BY idx LIMIT $2) oldest)";

const PURGE_CHUNKS: &str = "DELETE FROM chunks WHERE oplog = $1 AND last < (SELECT base FROM records WHERE id = $1) \
     AND last <= (SELECT max(last) FROM (SELECT last FROM chunks WHERE oplog = $1 ORDER BY last LIMIT $2) oldest)";

/// Finds one of the idempotency keys `$2` in the oplog `$1`.
const TAKEN: &str = "SELECT e.key FROM entries e JOIN records r ON r.id = e.oplog WHERE e.oplog = $1 AND e.key = ANY ($2) AND e.idx >= r.base LIMIT 1";

/// Reads the record of the agent `$2` in the cluster `$1`, with up to `$4` entries from the index `$3` on. They are
/// consistent, because one statement reads both.
pub(super) const READ: &str = "SELECT r.epoch AS held_epoch, r.executor AS held_executor, r.state, \
     r.base, greatest(r.base, r.primary_from) AS primary_from, \
     e.idx, e.epoch, e.executor, e.kind, e.key, e.body \
     FROM records r LEFT JOIN entries e ON e.oplog = r.id AND e.idx >= greatest($3::bigint, r.base, r.primary_from) \
     WHERE r.cluster = $1 AND r.agent = $2 ORDER BY e.idx LIMIT $4";

/// Reads the record of the agent `$2` in the cluster `$1`, with the entry that has the idempotency key `$3`.
pub(super) const FIND: &str = "SELECT r.epoch AS held_epoch, r.executor AS held_executor, r.state, \
     greatest(r.base, r.primary_from) AS primary_from, \
     e.idx, e.epoch, e.executor, e.kind, e.key, e.body \
     FROM records r LEFT JOIN entries e ON e.oplog = r.id AND e.key = $3 AND e.idx >= r.base \
     WHERE r.cluster = $1 AND r.agent = $2";

pub(super) const RUNNING: &str = "SELECT agent FROM records \
     WHERE cluster = $1 AND shard = $2 AND state = 1 AND agent > $3 ORDER BY agent LIMIT $4";

pub(super) const AGENTS: &str = "SELECT agent, state FROM (\
     (SELECT agent, state FROM records WHERE cluster = $1 AND shard = $2 AND state = 0 AND agent > $3 ORDER BY agent LIMIT $4) \
     UNION ALL \
     (SELECT agent, state FROM records WHERE cluster = $1 AND shard = $2 AND state = 1 AND agent > $3 ORDER BY agent LIMIT $4)\
     ) AS both_states ORDER BY agent LIMIT $4";

pub(super) const AGENTS_OF: &str = "SELECT shard, agent, state FROM records WHERE cluster = $1 AND state < 2 \
     AND shard = ANY ($2) AND (shard > ($2)[1] OR agent > $3) ORDER BY shard, agent LIMIT $4";

pub(super) const RECORDED: &str = "SELECT epoch, executor FROM records WHERE cluster = $1 AND agent = $2";

/// An oplog's record, with the indexes that a write is checked against.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordRow {
    pub oplog: i64,
    pub writer: Writer,
    pub deleted: bool,
    pub next: EntryIndex,
    pub primary_from: EntryIndex,
}

/// Why reading records failed.
pub(super) enum Broken {
    /// The query failed.
    Sql(sqlx::Error),
    /// A row is invalid.
    Corrupt(Error),
}

impl From<sqlx::Error> for Broken {
    fn from(error: sqlx::Error) -> Self {
        Self::Sql(error)
    }
}

/// Reads the record of each of `agents`, in their order. An agent without one gets `None`.
pub(super) async fn read_records(
    connection: &mut PgConnection,
    cluster: i32,
    place: &str,
    agents: &[&AgentId],
) -> Result<Vec<Option<RecordRow>>, Broken> {
    let names: Vec<_> = agents.iter().map(|agent| agent.as_str()).collect();
    let rows = query(RECORDS).bind(cluster).bind(names).fetch_all(connection).await?;

    let mut found = vec![None; agents.len()];
    for row in rows {
        let at = usize::try_from(row.try_get::<i64, _>("number")?).unwrap_or(0).wrapping_sub(1);
        let (Some(agent), Some(into)) = (agents.get(at), found.get_mut(at)) else { continue };
        let place = at_oplog(place, agent);
        let read = || {
            Ok(RecordRow {
                oplog: get(&row, "id", &place)?,
                writer: writer(&row, "epoch", "executor", &place)?,
                deleted: state(&row, &place)? == DELETED,
                next: index(get(&row, "next", &place)?, &place)?,
                primary_from: index(get(&row, "primary_from", &place)?, &place)?,
            })
        };
        *into = Some(read().map_err(Broken::Corrupt)?);
    }
    Ok(found)
}

/// One of the append's idempotency keys that the oplog numbered `oplog` already has.
pub(super) async fn taken_key(
    connection: &mut PgConnection,
    oplog: i64,
    append: &Append,
) -> Result<Option<String>, sqlx::Error> {
    let keys: Vec<_> = append.entries.iter().filter_map(|entry| entry.key.as_deref()).collect();
    let row = query(TAKEN).bind(oplog).bind(keys).fetch_optional(connection).await?;
    row.map(|row| row.try_get(0)).transpose()
}

/// Removes some entries and chunks of deleted lives. Returns whether there may be more.
pub(super) async fn purge(connection: &mut PgConnection, oplog: i64) -> Result<bool, sqlx::Error> {
    let full = |rows: u64, limit: i64| i64::try_from(rows).is_ok_and(|count| count == limit);
    let entries = query(PURGE).bind(oplog).bind(PURGED_AT_ONCE).execute(&mut *connection).await?.rows_affected();
    let chunks = query(PURGE_CHUNKS).bind(oplog).bind(CHUNKS_PURGED_AT_ONCE).execute(connection).await?.rows_affected();
    Ok(full(entries, PURGED_AT_ONCE) || full(chunks, CHUNKS_PURGED_AT_ONCE))
}

pub(super) fn at_oplog(place: &str, agent: &AgentId) -> String {
    format!("{place}: oplog {:?}", agent.as_str())
}

pub(super) fn get<'r, T: sqlx::Decode<'r, sqlx::Postgres> + sqlx::Type<sqlx::Postgres>>(
    row: &'r PgRow,
    column: &str,
    place: &str,
) -> Result<T, Error> {
    row.try_get(column).map_err(|error| corrupt(place, told(&error)))
}

fn state(row: &PgRow, place: &str) -> Result<i16, Error> {
    match get(row, "state", place)? {
        state @ 0..=DELETED => Ok(state),
        other => Err(corrupt(place, format!("state {other}: 0 to 2 make sense"))),
    }
}

pub(super) fn index(value: i64, place: &str) -> Result<EntryIndex, Error> {
    match u64::try_from(value) {
        Ok(index) if index > 0 => Ok(EntryIndex(index)),
        Ok(_) | Err(_) => Err(corrupt(place, format!("index {value}: 1 and more make sense"))),
    }
}

/// Decodes a writer from two columns of a row.
pub(super) fn writer(row: &PgRow, epoch_column: &str, executor_column: &str, place: &str) -> Result<Writer, Error> {
    let number: i64 = get(row, epoch_column, place)?;
    let epoch = u64::try_from(number).map_err(|_| corrupt(place, format!("epoch {number}: 1 and more make sense")))?;
    let epoch = ShardEpoch::owned(epoch).map_err(|error| corrupt(place, error))?;
    let bytes: &[u8] = get(row, executor_column, place)?;
    let executor = ExecutorId::from_slice("executor", bytes).map_err(|error| corrupt(place, error))?;
    Ok(Writer { epoch, executor })
}

/// Checks the record of a fenced read. The rows are those of [`READ`] or [`FIND`].
pub(super) fn admitted(rows: &[PgRow], offered: Writer, place: &str) -> Result<(), Error> {
    let row = rows.first().ok_or(fence::absent(offered))?;
    let writer = writer(row, "held_epoch", "held_executor", place)?;
    Record { writer, deleted: state(row, place)? == DELETED }.admit(offered)
}

/// The entry in a row of [`READ`] or [`FIND`], or `None` if the row has only the record.
pub(super) fn entry_if_any(row: &PgRow, place: &str) -> Result<Option<Entry>, Error> {
    let Some(at) = get::<Option<i64>>(row, "idx", place)? else { return Ok(None) };
    let index = index(at, place)?;
    let mut place = place.to_owned();
    // Writing to a String cannot fail.
    let _ = write!(place, ", entry {}", index.0);
    let kind = match get::<i16>(row, "kind", &place)? {
        1 => EntryKind::Invocation,
        2 => EntryKind::Snapshot,
        other => return Err(corrupt(&place, format!("kind {other}: 1 or 2 make sense"))),
    };

    let key = get(row, "key", &place)?;
    let body = get(row, "body", &place)?;
    Ok(Some(Entry { index, writer: writer(row, "epoch", "executor", &place)?, entry: NewEntry { kind, key, body } }))
}

/// The agent of a row, and whether it is marked as running.
pub(super) fn listed(row: &PgRow, place: &str) -> Result<(AgentId, bool), Error> {
    Ok((agent(row, place)?, state(row, place)? == RUNNING_STATE))
}

/// A row of [`AGENTS_OF`].
pub(super) fn listed_with_shard(row: &PgRow, place: &str) -> Result<(ShardId, AgentId, bool), Error> {
    let shard = u32::try_from(get::<i64>(row, "shard", place)?).map_err(|error| corrupt(place, error))?;
    listed(row, place).map(|(agent, running)| (ShardId(shard), agent, running))
}

/// The agent of a row.
pub(super) fn agent(row: &PgRow, place: &str) -> Result<AgentId, Error> {
    let text: String = get(row, "agent", place)?;
    AgentId::new(text).map_err(|error| corrupt(place, error))
}
