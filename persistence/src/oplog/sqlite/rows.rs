//! The SQL of oplogs in SQLite, and the decoding of its rows. Every value is checked as it is decoded.
//!
//! Rows refer to an oplog by the `id` of its record, and to an executor by its `id` in the table `writers`. These are
//! called their *numbers*. A record's `state` is 0 for suspended, 1 for running and 2 for deleted, and its `base` is
//! the first index of the oplog's present *life*, which lasts from a claim to a deletion. In a fenced read,
//! `held_epoch` and `held_executor` are the record's writer.

use super::generation::{classify, is_refusal};
use crate::oplog::fence::{self, Record};
use crate::oplog::layers::Page;
use crate::oplog::{
    Append, Claimed, Entry, EntryIndex, EntryKind, Error, Fencing, NewEntry, Writer, key_taken, signed,
};
use futures::TryStreamExt;
use leasehold_model::{AgentId, ExecutorId, ShardEpoch, ShardId};
use sqlx::sqlite::{SqliteArguments, SqliteConnection, SqliteRow};
use sqlx::{Arguments, AssertSqlSafe, Either, Executor, Row};
use std::sync::LazyLock;

/// State of a record whose oplog was deleted.
const DELETED: i64 = 2;

/// State of a record whose agent is marked as running.
const RUNNING_STATE: i64 = 1;

/// The allowed batch sizes, in entries per insert. There are only a few sizes, so that each statement is prepared once.
const BATCHES: [usize; 4] = [64, 16, 4, 1];

/// The index of the size 1 in [`BATCHES`].
const ONE: usize = 3;

/// The fenced append, for each size in [`BATCHES`]. Each append must continue at its oplog's next index.
static FENCED: LazyLock<[String; 4]> = LazyLock::new(|| {
    BATCHES
        .map(|length| fenced(length, "w.next = ifnull((SELECT max(idx) + 1 FROM entries WHERE oplog = r.id), r.base)"))
});

/// A cheaper fenced append, which does not look up the oplog's last entry. It is used only if this process has seen the
/// oplog end at the append's index, so the append cannot leave a gap.
///
/// If the oplog has grown since, an entry with that index exists, and the primary key refuses the new one. If the
/// existing entry has been archived or deleted, the condition below refuses the new one instead.
static FENCED_AT_KNOWN_END: LazyLock<[String; 4]> =
    LazyLock::new(|| BATCHES.map(|length| fenced(length, "w.next >= r.base AND w.next >= r.primary_from")));

/// Builds two statements for `length` entries: the fence, and then the insert. They run in one call, under one write
/// lock.
///
/// The fence aborts the call unless, for *every* entry, the record names its writer and `index_fits` holds. To abort,
/// it takes `abs` of the smallest integer, which raises an overflow error. The fence is a separate statement because,
/// inside the insert, it would need a subquery for each entry.
fn fenced(length: usize, index_fits: &str) -> String {
    let wanted = vec!["(?, ?, ?, ?)"; length].join(", ");
    let insert = insert(length);
    format!(
        "WITH wanted (oplog, epoch, writer, next) AS (VALUES {wanted}) \
        SELECT abs(iif(count(*) = {length}, 1, -9223372036854775807 - 1)) FROM wanted w CROSS JOIN records r ON r.id = w.oplog \
        WHERE r.epoch = w.epoch AND r.writer = w.writer AND r.state < 2 AND {index_fits}; {insert}"
    )
}

/// The insert without the fence, so that a benchmark can measure what the fence costs.
#[cfg(feature = "unfenced")]
static UNFENCED: LazyLock<[String; 4]> = LazyLock::new(|| BATCHES.map(insert));

fn insert(length: usize) -> String {
    let rows = vec!["(?, ?, ?, ?, ?, ?, ?)"; length].join(", ");
    format!("INSERT OR IGNORE INTO entries (idx, kind, key, body, epoch, writer, oplog) VALUES {rows}")
}

/// Claims oplogs, and returns the last entry and the newest snapshot of each. [`CLAIMS`] replaces `@` with the rows.
const CLAIM: &str = "INSERT INTO records (agent, shard, epoch, writer, state, base) VALUES @ \
    ON CONFLICT (agent) DO UPDATE SET shard = excluded.shard, epoch = excluded.epoch, writer = excluded.writer, state = 1 \
    WHERE epoch < excluded.epoch OR (epoch = excluded.epoch AND writer = excluded.writer) \
    RETURNING agent, id, base, (SELECT max(idx) FROM entries WHERE oplog = id) AS newest, \
    (SELECT max(idx) FROM entries WHERE oplog = id AND kind = 2) AS snapshot";

/// The allowed batch sizes, in claims per statement. There are only a few sizes, so that each statement is prepared
/// once.
const CLAIM_BATCHES: [usize; 3] = [32, 8, 1];

/// [`CLAIM`] for each size in [`CLAIM_BATCHES`]. Claims are batched because SQLite opens a temporary table for each
/// `RETURNING`, which costs more than a claim.
static CLAIMS: LazyLock<[String; 3]> =
    LazyLock::new(|| CLAIM_BATCHES.map(|count| CLAIM.replace('@', &vec!["(?, ?, ?, ?, 1, 1)"; count].join(", "))));

/// Reads an agent's record and next index.
const WRITER_STATUS: &str = "SELECT r.id, r.epoch, w.executor, r.state, \
    ifnull((SELECT max(idx) + 1 FROM entries WHERE oplog = r.id), r.base) AS next \
    FROM records r LEFT JOIN writers w ON w.id = r.writer WHERE r.agent = ?";

/// Deletes an oplog by moving its base past the last entry. That hides the entries from every reader, and their rows
/// are purged later.
const DELETE: &str = "UPDATE records SET state = 2, \
    base = ifnull((SELECT max(idx) + 1 FROM entries WHERE oplog = records.id), base) \
    WHERE agent = ? AND epoch = ? AND writer = ? \
    AND (state = 2 OR ifnull((SELECT max(idx) + 1 FROM entries WHERE oplog = records.id), base) = ?) RETURNING id";

const SUSPEND: &str =
    "UPDATE records SET state = 0 WHERE agent = ? AND epoch = ? AND writer = ? AND state < 2 RETURNING id";

/// Removes some entries of deleted lives. No reader sees them, so this needs no fence.
const PURGE: &str = "DELETE FROM entries WHERE oplog = ?1 AND idx IN (SELECT e.idx FROM entries e JOIN records r ON r.id = e.oplog \
    WHERE e.oplog = ?1 AND e.idx < r.base ORDER BY e.idx LIMIT 4096)";

const PURGE_CHUNKS: &str = "DELETE FROM chunks WHERE oplog = ?1 AND last IN (SELECT c.last FROM chunks c \
    JOIN records r ON r.id = c.oplog WHERE c.oplog = ?1 AND c.last < r.base ORDER BY c.last LIMIT 64)";

/// Reads the record and a page of the primary layer, in one snapshot. It returns no row unless the record names the
/// given writer.
///
/// The query compares the record's writer itself, instead of returning it for the caller to compare. The reason is that
/// each column of each row costs an allocation, and recovery reads many rows. With `LIMIT ?` in place of `LIMIT +?`,
/// SQLite would prepare the statement again whenever it is bound.
pub(super) const READ: &str = "SELECT r.base, max(r.base, r.primary_from) AS primary_from, \
    e.idx, e.epoch, w.executor, e.kind, e.key, e.body FROM records r CROSS JOIN writers h ON h.id = r.writer \
    LEFT JOIN entries e ON e.oplog = r.id AND e.idx >= max(?, r.base, r.primary_from) \
    LEFT JOIN writers w ON w.id = e.writer \
    WHERE r.agent = ? AND r.epoch = ? AND h.executor = ? AND r.state IN (0, 1) ORDER BY e.idx LIMIT +?";

/// The record alone, for [`admitted`].
pub(super) const RECORD: &str = "SELECT r.epoch AS held_epoch, h.executor AS held_executor, r.state \
    FROM records r LEFT JOIN writers h ON h.id = r.writer WHERE r.agent = ?";

pub(super) const FIND: &str = "SELECT r.epoch AS held_epoch, h.executor AS held_executor, r.state, \
    r.base, max(r.base, r.primary_from) AS primary_from, e.idx, e.epoch, w.executor, e.kind, e.key, e.body FROM records r LEFT JOIN writers h ON h.id = r.writer \
    LEFT JOIN entries e ON e.oplog = r.id AND e.key = ?2 AND e.idx >= r.base LEFT JOIN writers w ON w.id = e.writer \
    WHERE r.agent = ?1";

pub(super) const RUNNING: &str =
    "SELECT agent FROM records WHERE shard = ?1 AND state = 1 AND agent > ?2 ORDER BY agent LIMIT +?3";

pub(super) const AGENTS: &str =
    "SELECT agent, state FROM records WHERE shard = ?1 AND state < 2 AND agent > ?2 ORDER BY agent LIMIT ?3";

/// One pass over the records for any number of shards, which come as a JSON array.
pub(super) const AGENTS_OF: &str = "SELECT shard, agent, state FROM records WHERE state < 2 \
    AND shard IN (SELECT value FROM json_each(?1)) AND (shard, agent) > (?2, ?3) ORDER BY shard, agent LIMIT ?4";

pub(super) const RECORDED: &str =
    "SELECT r.epoch, w.executor FROM records r LEFT JOIN writers w ON w.id = r.writer WHERE r.agent = ?";

/// What an oplog's record says about a writer whose call was refused.
pub(super) enum WriterStatus {
    /// The record names the writer, and the oplog is not deleted.
    Open {
        next: EntryIndex,
    },
    Fenced(Error),
}

/// A claim, with the number of its executor in `writer`.
pub(super) struct Claim<'a> {
    pub agent: &'a AgentId,
    pub shard: ShardId,
    pub offered: Writer,
    pub writer: i64,
}

/// An append, with the numbers of its oplog and its executor.
pub(super) struct Addressed<'a> {
    pub append: &'a Append,
    pub oplog: i64,
    pub writer: i64,
}

/// One entry of an append, with its index.
struct Placed<'a> {
    addressed: &'a Addressed<'a>,
    entry: &'a NewEntry,
    at: u64,
}

fn placed<'a>(appends: &'a [Addressed<'a>]) -> Vec<Placed<'a>> {
    let mut entries = Vec::with_capacity(appends.len());
    for addressed in appends {
        let placed = addressed.append.entries.iter().zip(addressed.append.expected.0..);
        entries.extend(placed.map(|(entry, at)| Placed { addressed, entry, at }));
    }
    entries
}

/// Cuts `rest` into batches with the sizes in [`BATCHES`]. Each comes with the index of its size.
fn batches<T>(mut rest: &[T]) -> impl Iterator<Item = (usize, &[T])> {
    std::iter::from_fn(move || {
        let which = BATCHES.iter().position(|length| *length <= rest.len())?;
        Some((which, rest.split_off(..BATCHES[which])?))
    })
}

/// A connection inside a transaction, and where its file is.
pub(super) struct Rows<'a> {
    pub link: &'a mut SqliteConnection,
    pub place: &'a str,
}

/// Adds values to a statement's arguments. That cannot fail, because only integers, texts and bytes are bound.
macro_rules! bind {
    ($arguments:expr, $($value:expr),* $(,)?) => {
        $(sqlx::Arguments::add(&mut $arguments, $value).expect("integers, texts and bytes can be encoded");)*
    };
}
pub(super) use bind;

/// Builds a statement's arguments from values.
macro_rules! arguments {
    ($($value:expr),* $(,)?) => {{
        let mut arguments = sqlx::sqlite::SqliteArguments::default();
        $crate::oplog::sqlite::rows::bind!(arguments, $($value),*);
        arguments
    }};
}
pub(super) use arguments;

impl Rows<'_> {
    pub(super) async fn optional(
        &mut self,
        sql: &'static str,
        arguments: SqliteArguments,
    ) -> Result<Option<SqliteRow>, Error> {
        let row = sqlx::query_with(sql, arguments).fetch_optional(&mut *self.link).await;
        row.map_err(|e| classify(self.place, &e))
    }

    /// The number of `executor`. If it has none and `create` is set, it gets one.
    pub(super) async fn writer(&mut self, executor: ExecutorId, create: bool) -> Result<Option<i64>, Error> {
        const FIND: &str = "SELECT id FROM writers WHERE executor = ?";
        let bytes = executor.as_bytes().as_slice();
        if let Some(row) = self.optional(FIND, arguments!(bytes)).await? {
            return integer(&row, "id", self.place).map(Some);
        }
        if !create {
            return Ok(None);
        }
        let row = self.optional("INSERT INTO writers (executor) VALUES (?) RETURNING id", arguments!(bytes)).await?;
        row.map(|row| integer(&row, "id", self.place)).transpose()
    }

    /// The number of an agent's oplog.
    pub(super) async fn oplog(&mut self, agent: &AgentId) -> Result<Option<i64>, Error> {
        let row = self.optional("SELECT id FROM records WHERE agent = ?", arguments!(agent.as_str())).await?;
        row.map(|row| integer(&row, "id", self.place)).transpose()
    }

    /// Claims the oplogs of different agents. Returns an outcome for each claim, with the oplog's number.
    pub(super) async fn claim(&mut self, claims: &[Claim<'_>]) -> Result<Vec<Result<(Claimed, i64), Error>>, Error> {
        let mut outcomes = Vec::with_capacity(claims.len());
        let mut rest = claims;
        while let Some(which) = CLAIM_BATCHES.iter().position(|count| *count <= rest.len()) {
            let (batch, others) = rest.split_at(CLAIM_BATCHES[which]);
            rest = others;
            let found = self.claim_batch(which, batch).await?;
            for (claim, row) in batch.iter().zip(found) {
                outcomes.push(match row {
                    Some(row) => self.claimed(claim, &row).await,
                    None => Err(match self.writer_status(claim.agent, claim.offered).await? {
                        WriterStatus::Fenced(error) => error,
                        WriterStatus::Open { .. } => self.unexplained_refusal(claim.agent),
                    }),
                });
            }
        }
        Ok(outcomes)
    }

    /// Runs one batch of claims. Returns each claim's record, or `None` if the claim was refused.
    async fn claim_batch(&mut self, which: usize, batch: &[Claim<'_>]) -> Result<Vec<Option<SqliteRow>>, Error> {
        let mut values = SqliteArguments::default();
        values.reserve(batch.len() * 4, 0);
        for Claim { agent, shard, offered, writer } in batch {
            bind!(values, agent.as_str(), i64::from(shard.0), signed(offered.epoch.get()), *writer);
        }
        let ask = sqlx::query_with(AssertSqlSafe(CLAIMS[which].as_str()), values);
        let rows = ask.fetch_all(&mut *self.link).await.map_err(|e| classify(self.place, &e))?;

        let mut found: Vec<_> = batch.iter().map(|_| None).collect();
        for row in rows {
            let agent: &str = row.try_get("agent").map_err(|e| corrupt(self.place, e))?;
            if let Some(at) = batch.iter().position(|claim| claim.agent.as_str() == agent) {
                found[at] = Some(row);
            }
        }
        Ok(found)
    }

    /// Decodes the record of a successful claim, and removes the rows that an interrupted purge left in its oplog.
    async fn claimed(&mut self, claim: &Claim<'_>, row: &SqliteRow) -> Result<(Claimed, i64), Error> {
        let place = at_oplog(self.place, claim.agent);
        let oplog = integer(row, "id", &place)?;
        let base = integer(row, "base", &place)?;
        let newest: Option<i64> = row.try_get("newest").map_err(|e| classify(&place, &e))?;
        let snapshot: Option<i64> = row.try_get("snapshot").map_err(|e| classify(&place, &e))?;

        if base > 1 {
            for leftovers in
                ["DELETE FROM entries WHERE oplog = ? AND idx < ?", "DELETE FROM chunks WHERE oplog = ? AND last < ?"]
            {
                let removed = sqlx::query(leftovers).bind(oplog).bind(base).execute(&mut *self.link).await;
                removed.map_err(|e| classify(&place, &e))?;
            }
        }

        // Entries before the base belong to a deleted life, and do not count.
        let next = newest.map_or(base, |newest| newest.saturating_add(1).max(base));
        let snapshot = snapshot.filter(|at| *at >= base).map(|at| index(at, &place)).transpose()?;
        Ok((Claimed { next: index(next, &place)?, snapshot }, oplog))
    }

    /// Appends to the oplogs of different agents. Each append gets its own outcome, and a refused one does not affect
    /// the others.
    pub(super) async fn append(
        &mut self,
        appends: &[Addressed<'_>],
        fencing: Fencing,
    ) -> Result<Vec<Result<EntryIndex, Error>>, Error> {
        let entries = placed(appends);
        let mut written = Vec::with_capacity(entries.len());
        for (which, batch) in batches(&entries) {
            self.insert(which, batch, fencing, &mut written).await?;
        }

        let mut outcomes = Vec::with_capacity(appends.len());
        let mut at = 0;
        for addressed in appends {
            let count = addressed.append.entries.len();
            let inserted = written.get(at..at + count).unwrap_or_default().to_vec();
            at += count;
            let is_whole = inserted.len() == count && inserted.iter().all(|inserted| *inserted);
            outcomes.push(if is_whole {
                Ok(addressed.append.end())
            } else {
                Err(self.refused(addressed, &inserted).await?)
            });
        }
        Ok(outcomes)
    }

    /// Appends at indexes where the oplogs are known to have ended. Returns whether all entries were written. After
    /// `false`, the caller must roll back the transaction.
    pub(super) async fn append_at_known_ends(
        &mut self,
        appends: &[Addressed<'_>],
        fencing: Fencing,
    ) -> Result<bool, Error> {
        for (which, batch) in batches(&placed(appends)) {
            if self.insert_all(&FENCED_AT_KNOWN_END, which, batch, fencing).await? != batch.len() as u64 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Inserts a batch of entries, and pushes to `written` whether each one was inserted.
    async fn insert(
        &mut self,
        which: usize,
        batch: &[Placed<'_>],
        fencing: Fencing,
        written: &mut Vec<bool>,
    ) -> Result<(), Error> {
        let inserted = self.insert_all(&FENCED, which, batch, fencing).await?;
        if inserted == batch.len() as u64 {
            written.resize(written.len() + batch.len(), true);
            return Ok(());
        }
        if which == ONE {
            written.push(false);
            return Ok(());
        }

        // An entry is fenced or its key is taken, which is rare. Undo the batch, and insert one by one to learn which.
        // The undo cannot delete older entries: if anything was inserted, the fence passed, so these indexes were free.
        if inserted > 0 {
            for Placed { addressed, at, .. } in batch {
                self.undo_insert(addressed.oplog, *at).await?;
            }
        }

        for entry in batch {
            Box::pin(self.insert(ONE, std::slice::from_ref(entry), fencing, written)).await?;
        }
        Ok(())
    }

    /// Runs one statement for `batch`, and returns how many entries it inserted. If any entry is fenced, nothing is
    /// inserted. An entry whose idempotency key is taken is skipped, and the others are inserted.
    async fn insert_all(
        &mut self,
        statements: &'static [String; 4],
        which: usize,
        batch: &[Placed<'_>],
        fencing: Fencing,
    ) -> Result<u64, Error> {
        let mut values = SqliteArguments::default();
        values.reserve(batch.len() * 11, 0);
        let (sql, fenced) = match fencing {
            Fencing::On => (statements[which].as_str(), true),
            #[cfg(feature = "unfenced")]
            Fencing::Off => (UNFENCED[which].as_str(), false),
        };

        if fenced {
            // The fence checks each entry against the first index that its append has in this batch.
            let mut oplog = 0;
            let mut next = 0;
            for Placed { addressed, at, .. } in batch {
                if addressed.oplog != oplog {
                    oplog = addressed.oplog;
                    next = *at;
                }
                let epoch = signed(addressed.append.writer.epoch.get());
                bind!(values, addressed.oplog, epoch, addressed.writer, signed(next));
            }
        }

        for Placed { addressed, entry, at } in batch {
            let epoch = signed(addressed.append.writer.epoch.get());
            let kind = match entry.kind {
                EntryKind::Invocation => 1_i64,
                EntryKind::Snapshot => 2,
            };
            bind!(values, signed(*at), kind, entry.key.as_deref(), entry.body.as_slice());
            bind!(values, epoch, addressed.writer, addressed.oplog);
        }

        let mut results = self.link.fetch_many(sqlx::query_with(sql, values));
        let mut statements_done = 0;
        let mut inserted = 0;
        loop {
            match results.try_next().await {
                Ok(Some(Either::Left(done))) => {
                    statements_done += 1;
                    inserted = done.rows_affected();
                }
                Ok(Some(Either::Right(_))) => {}
                Ok(None) => return Ok(inserted),
                Err(error) if fenced && statements_done == 0 && is_refusal(&error) => return Ok(0),
                Err(error) => return Err(classify(self.place, &error)),
            }
        }
    }

    /// Deletes an entry that this transaction inserted.
    pub(super) async fn undo_insert(&mut self, oplog: i64, at: u64) -> Result<(), Error> {
        let undo = "DELETE FROM entries WHERE oplog = ? AND idx = ?";
        let undone = sqlx::query(undo).bind(oplog).bind(signed(at)).execute(&mut *self.link).await;
        undone.map(drop).map_err(|e| classify(self.place, &e))
    }

    /// Deletes the entries that a refused append has `inserted`, and finds out why it was refused.
    async fn refused(&mut self, addressed: &Addressed<'_>, inserted: &[bool]) -> Result<Error, Error> {
        let append = addressed.append;
        for (at, _) in (append.expected.0..).zip(inserted).filter(|(_, inserted)| **inserted) {
            self.undo_insert(addressed.oplog, at).await?;
        }

        let next = match self.writer_status(&append.agent, append.writer).await? {
            WriterStatus::Fenced(error) => return Ok(error),
            WriterStatus::Open { next } => next,
        };
        if next != append.expected {
            return Ok(Error::IndexConflict { expected: append.expected, found: next });
        }

        for key in append.entries.iter().filter_map(|entry| entry.key.as_deref()) {
            const TAKEN: &str = "SELECT 1 FROM entries WHERE oplog = ? AND key = ?";
            if self.optional(TAKEN, arguments!(addressed.oplog, key)).await?.is_some() {
                return Ok(key_taken(key));
            }
        }
        Ok(self.unexplained_refusal(&append.agent))
    }

    /// Whether exactly this append is in the oplog. After a change of generation, this shows whether the append's
    /// commit was copied into the new generation.
    pub(super) async fn holds(&mut self, append: &Append) -> Result<bool, Error> {
        const STORED: &str = "SELECT e.idx, e.epoch, w.executor, e.kind, e.key, e.body FROM records r \
            JOIN entries e ON e.oplog = r.id AND e.idx >= max(?2, r.base) AND e.idx < ?3 \
            LEFT JOIN writers w ON w.id = e.writer WHERE r.agent = ?1 ORDER BY e.idx";
        let values = arguments!(append.agent.as_str(), signed(append.expected.0), signed(append.end().0));
        let rows = sqlx::query_with(STORED, values).fetch_all(&mut *self.link).await;
        let rows = rows.map_err(|e| classify(self.place, &e))?;
        let place = at_oplog(self.place, &append.agent);
        let stored: Vec<_> = rows.iter().map(|row| entry(row, &place)).collect::<Result<_, _>>()?;
        let ours = |stored: &Entry, given: &NewEntry| stored.writer == append.writer && stored.entry == *given;
        Ok(stored.len() == append.entries.len() && stored.iter().zip(&append.entries).all(|(s, g)| ours(s, g)))
    }

    /// Whether the entry at this append's first index is archived. If so, these rows cannot show which writer wrote the
    /// entry. Only a read that includes the archive can.
    pub(super) async fn archived(&mut self, append: &Append) -> Result<bool, Error> {
        const ARCHIVED: &str = "SELECT 1 FROM records WHERE agent = ?1 AND base <= ?2 AND primary_from > ?2";
        let values = arguments!(append.agent.as_str(), signed(append.expected.0));
        Ok(self.optional(ARCHIVED, values).await?.is_some())
    }

    /// Deletes an oplog, and returns its number for the purge. `writer` is the number of the executor in `offered`.
    pub(super) async fn delete(
        &mut self,
        agent: &AgentId,
        offered: Writer,
        writer: i64,
        expected: EntryIndex,
    ) -> Result<i64, Error> {
        let values = arguments!(agent.as_str(), signed(offered.epoch.get()), writer, signed(expected.0));
        match self.optional(DELETE, values).await? {
            Some(row) => integer(&row, "id", &at_oplog(self.place, agent)),
            None => Err(match self.writer_status(agent, offered).await? {
                WriterStatus::Fenced(error) => error,
                WriterStatus::Open { next } if next != expected => Error::IndexConflict { expected, found: next },
                WriterStatus::Open { .. } => self.unexplained_refusal(agent),
            }),
        }
    }

    pub(super) async fn suspend(&mut self, agent: &AgentId, offered: Writer, writer: i64) -> Result<(), Error> {
        let values = arguments!(agent.as_str(), signed(offered.epoch.get()), writer);
        match self.optional(SUSPEND, values).await? {
            Some(_) => Ok(()),
            None => Err(match self.writer_status(agent, offered).await? {
                WriterStatus::Fenced(error) => error,
                WriterStatus::Open { .. } => self.unexplained_refusal(agent),
            }),
        }
    }

    /// Removes some entries and chunks of deleted lives. Returns whether there may be more.
    pub(super) async fn purge(&mut self, oplog: i64) -> Result<bool, Error> {
        let done = sqlx::query(PURGE).bind(oplog).execute(&mut *self.link).await;
        let more = done.map_err(|e| classify(self.place, &e))?.rows_affected() == 4096;
        let done = sqlx::query(PURGE_CHUNKS).bind(oplog).execute(&mut *self.link).await;
        Ok(more || done.map_err(|e| classify(self.place, &e))?.rows_affected() == 64)
    }

    pub(super) async fn writer_status(&mut self, agent: &AgentId, offered: Writer) -> Result<WriterStatus, Error> {
        let Some(row) = self.optional(WRITER_STATUS, arguments!(agent.as_str())).await? else {
            return Ok(WriterStatus::Fenced(fence::absent(offered)));
        };
        let place = at_oplog(self.place, agent);
        let writer = writer(&row, "epoch", "executor", &place)?;
        let record = Record { writer, deleted: state(&row, &place)? == DELETED };
        if let Err(fenced) = record.admit(offered) {
            return Ok(WriterStatus::Fenced(fenced));
        }
        Ok(WriterStatus::Open { next: index(integer(&row, "next", &place)?, &place)? })
    }

    /// The error for a write that was refused although the rows allow it, which means that the schema or the rows were
    /// altered.
    pub(super) fn unexplained_refusal(&self, agent: &AgentId) -> Error {
        let what = "refused a write that its record, index and keys allow".into();
        Error::Corrupt { place: at_oplog(self.place, agent), what }
    }
}

pub(super) fn at_oplog(place: &str, agent: &AgentId) -> String {
    format!("{place}: oplog {:?}", agent.as_str())
}

pub(super) fn corrupt(place: &str, what: impl std::fmt::Display) -> Error {
    Error::Corrupt { place: place.into(), what: what.to_string() }
}

pub(super) fn integer(row: &SqliteRow, column: &str, place: &str) -> Result<i64, Error> {
    row.try_get(column).map_err(|e| corrupt(place, e))
}

fn state(row: &SqliteRow, place: &str) -> Result<i64, Error> {
    match integer(row, "state", place)? {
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
pub(super) fn writer(row: &SqliteRow, epoch_column: &str, executor_column: &str, place: &str) -> Result<Writer, Error> {
    let number = integer(row, epoch_column, place)?;
    let epoch = u64::try_from(number).map_err(|_| corrupt(place, format!("epoch {number}: 1 and more make sense")))?;
    let epoch = ShardEpoch::owned(epoch).map_err(|e| corrupt(place, e))?;
    let bytes: Option<&[u8]> = row.try_get(executor_column).map_err(|e| corrupt(place, e))?;
    let bytes = bytes.ok_or_else(|| corrupt(place, "its writer is not among the writers"))?;
    let executor = ExecutorId::from_slice("executor", bytes).map_err(|e| corrupt(place, e))?;
    Ok(Writer { epoch, executor })
}

/// Checks the record of a fenced read. The rows have the columns of [`RECORD`].
pub(super) fn admitted(rows: &[SqliteRow], offered: Writer, place: &str) -> Result<(), Error> {
    let row = rows.first().ok_or(fence::absent(offered))?;
    let writer = writer(row, "held_epoch", "held_executor", place)?;
    Record { writer, deleted: state(row, place)? == DELETED }.admit(offered)
}

/// Adds one row of [`READ`] to `page`. For the first row, `page` is `None`, and a new page is created.
pub(super) fn page_with(page: Option<Page>, row: &SqliteRow, place: &str) -> Result<Page, Error> {
    let at = |column| index(integer(row, column, place)?, place);
    let mut page = match page {
        Some(page) => page,
        None => Page { first: at("base")?, primary_from: at("primary_from")?, entries: Vec::new() },
    };
    page.entries.extend(entry_if_any(row, place)?);
    Ok(page)
}

/// The entry in a row of [`READ`] or [`FIND`], or `None` if the row has only the record.
pub(super) fn entry_if_any(row: &SqliteRow, place: &str) -> Result<Option<Entry>, Error> {
    let at: Option<i64> = row.try_get("idx").map_err(|e| corrupt(place, e))?;
    if at.is_none() {
        return Ok(None);
    }
    entry(row, place).map(Some)
}

fn entry(row: &SqliteRow, place: &str) -> Result<Entry, Error> {
    let index = index(integer(row, "idx", place)?, place)?;
    // If decoding fails, decode again to get an error that names the entry's index. Formatting that text in advance for
    // every entry would slow recovery.
    entry_at(index, row, place).or_else(|_| entry_at(index, row, &format!("{place}, entry {}", index.0)))
}

fn entry_at(index: EntryIndex, row: &SqliteRow, place: &str) -> Result<Entry, Error> {
    let kind = match integer(row, "kind", place)? {
        1 => EntryKind::Invocation,
        2 => EntryKind::Snapshot,
        other => return Err(corrupt(place, format!("kind {other}: 1 or 2 make sense"))),
    };
    let key = row.try_get("key").map_err(|e| corrupt(place, e))?;
    let body = row.try_get("body").map_err(|e| corrupt(place, e))?;
    let writer = writer(row, "epoch", "executor", place)?;
    Ok(Entry { index, writer, entry: NewEntry { kind, key, body } })
}

/// The agent of a row, and whether it is marked as running.
pub(super) fn listed(row: &SqliteRow, place: &str) -> Result<(AgentId, bool), Error> {
    Ok((agent(row, place)?, state(row, place)? == RUNNING_STATE))
}

/// A row of [`AGENTS_OF`].
pub(super) fn listed_with_shard(row: &SqliteRow, place: &str) -> Result<(ShardId, AgentId, bool), Error> {
    let shard = u32::try_from(integer(row, "shard", place)?).map_err(|error| corrupt(place, error))?;
    listed(row, place).map(|(agent, running)| (ShardId(shard), agent, running))
}

/// The agent of a row.
pub(super) fn agent(row: &SqliteRow, place: &str) -> Result<AgentId, Error> {
    let text: String = row.try_get("agent").map_err(|e| corrupt(place, e))?;
    AgentId::new(text).map_err(|e| corrupt(place, e))
}
