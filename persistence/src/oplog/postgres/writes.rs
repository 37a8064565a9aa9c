//! The statements that write oplogs in PostgreSQL.
//!
//! A batch of calls of one kind, for any number of agents, is one statement: one transaction and one round trip. The
//! statement first locks the calls' records, and skips those that another transaction has locked. It returns a row for
//! each call that it wrote.
//!
//! At the isolation level "read committed", PostgreSQL checks a record's condition on the newest version of the row,
//! once that is locked. But the statement reads entries from its own, older snapshot, so it may miss those of a
//! transaction that has just committed. An append therefore relies on that snapshot only where it is safe (see
//! [`APPEND`]). A statement that needs the end of an oplog calls the SQL function `stands`, which takes a new snapshot.
//!
//! Except in [`APPEND_AT_KNOWN_END`], `$1` is the cluster, and `$2` to `$4` are arrays of the calls' agents, epochs and
//! executors. A record's `state` is 0 for suspended, 1 for running and 2 for deleted. Its `base` is the first index of
//! the present life.
//!
//! A *stub* is the row of an archived entry, without its body. One is kept for each entry with an idempotency key, for
//! the newest snapshot, and for the oplog's last entry, which determines the next index.

use super::ends::Continued;
use crate::oplog::call::Call;
use crate::oplog::layers::{Chunk, Content};
use crate::oplog::{Append, Claimed, EntryIndex, EntryKind, Fencing, NewEntry, signed};
use leasehold_model::ShardId;
use sqlx::postgres::{PgArguments, PgConnection, PgRow};
use sqlx::query::Query;
use sqlx::{Postgres, Row, query};
use std::collections::HashSet;

/// The kind of a batch's calls. Each kind has its own statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Claim,
    Append,
    Delete,
    Suspend,
    MoveOut,
    AppendChunk,
}

impl Kind {
    pub fn of(call: &Call) -> Self {
        match call {
            Call::Claim { .. } => Self::Claim,
            Call::Append(_) => Self::Append,
            Call::Delete { .. } => Self::Delete,
            Call::Suspend { .. } => Self::Suspend,
            Call::MoveOut { .. } => Self::MoveOut,
            Call::AppendChunk { .. } => Self::AppendChunk,
        }
    }
}

/// The step `wanted`: a row for each call, with its agent, writer, `number` from 1, and the `id` of its record if there
/// is one. `$more` and `$columns` add further arrays and their column names.
///
/// The subquery with `OFFSET 0` forces one index lookup for each agent, whatever the planner estimates. `COLLATE` is
/// needed because a text parameter has another collation than the columns.
macro_rules! wanted {
    ($more:literal, $columns:literal) => {
        concat!(
            "WITH wanted AS MATERIALIZED (SELECT r.id, w.agent COLLATE \"C\" AS agent, w.epoch, w.executor, ",
            $columns,
            " w.number FROM UNNEST($2::text[], $3::bigint[], $4::bytea[]",
            $more,
            ") WITH ORDINALITY AS w (agent, epoch, executor, ",
            $columns,
            " number) LEFT JOIN LATERAL (SELECT o.id FROM records o WHERE o.cluster = $1 AND o.agent = w.agent COLLATE \"C\" OFFSET 0) r \
             ON true), "
        )
    };
}

/// The step `free`: locks the records in `wanted` for which `$condition` holds, and skips those that another
/// transaction has locked.
macro_rules! free {
    ($condition:expr) => {
        concat!(
            "free AS MATERIALIZED (SELECT w.*, r.base, r.primary_from FROM wanted w CROSS JOIN LATERAL \
             (SELECT r.base, r.primary_from FROM records r WHERE r.id = w.id AND ",
            $condition,
            " FOR NO KEY UPDATE OF r SKIP LOCKED) r), "
        )
    };
}

/// The step `changed`: applies `$set` to the locked records in the step `$those` for which `$condition` holds.
///
/// The comparison with `ANY` looks redundant. It keeps the planner from scanning the whole table for the join, even if
/// the table was small when the plan was made.
macro_rules! update {
    ($set:literal, $those:literal, $condition:expr) => {
        concat!(
            "changed AS (UPDATE records r SET ",
            $set,
            " FROM ",
            $those,
            " w WHERE r.id = ANY (ARRAY (SELECT id FROM ",
            $those,
            ")) AND r.id = w.id AND ",
            $condition,
            " RETURNING w.number, r.id, r.base, r.primary_from) "
        )
    };
}

/// The condition that a claim may take the record.
macro_rules! claimable {
    () => {
        "(r.epoch < w.epoch OR (r.epoch = w.epoch AND r.executor = w.executor))"
    };
}

/// The condition that the record names the call's writer, followed by `$more`.
macro_rules! ours {
    ($more:literal) => {
        concat!("r.epoch = w.epoch AND r.executor = w.executor", $more)
    };
}

/// Claims oplogs. `$5` has the calls' shards.
///
/// `made` inserts the missing records, and `changed` takes over the existing ones. The result has each oplog's next
/// index and newest snapshot.
const CLAIM: &str = concat!(
    wanted!(", $5::bigint[]", "shard,"),
    "made AS (INSERT INTO records (cluster, agent, shard, epoch, executor, state, base) \
     SELECT $1, w.agent, w.shard, w.epoch, w.executor, 1, 1 FROM wanted w WHERE w.id IS NULL \
     ON CONFLICT DO NOTHING RETURNING agent, id, base, primary_from), ",
    free!(claimable!()),
    update!("shard = w.shard, epoch = w.epoch, executor = w.executor, state = 1", "free", claimable!()),
    "SELECT c.number, c.id, c.base, s.next, s.snapshot FROM changed c CROSS JOIN LATERAL stands(c.id, c.base, c.primary_from) s \
     UNION ALL SELECT w.number, m.id, m.base, m.base, NULL FROM made m JOIN wanted w ON w.agent = m.agent"
);

/// Builds the statement that appends entries.
///
/// `held` reads the records that are not deleted, and locks them with `$lock`. Their `floor` is where the primary layer
/// begins. `ours` keeps the calls for which `$condition` holds, and `written` inserts their entries.
///
/// `$5` has each call's expected index. `$6` to `$10` have, for each entry, its call's number, index, kind, key and
/// body.
macro_rules! append {
    ($lock:literal, $condition:literal) => {
        concat!(
            "WITH held AS MATERIALIZED (SELECT id, agent, epoch, executor, greatest(base, primary_from) AS floor FROM records \
             WHERE cluster = $1 AND agent = ANY ($2::text[] COLLATE \"C\") AND state <> 2",
            $lock,
            "), ours AS MATERIALIZED (SELECT w.number, h.id, w.epoch, w.executor FROM \
             UNNEST($2::text[], $3::bigint[], $4::bytea[], $5::bigint[]) WITH ORDINALITY AS w (agent, epoch, executor, expected, number) \
             JOIN held h ON h.agent = w.agent COLLATE \"C\"",
            $condition,
            "), written AS (INSERT INTO entries (oplog, idx, epoch, executor, kind, key, body) \
             SELECT o.id, e.idx, o.epoch, o.executor, e.kind, e.key, e.body \
             FROM UNNEST($6::bigint[], $7::bigint[], $8::smallint[], $9::text[], $10::bytea[]) AS e (number, idx, kind, key, body) \
             JOIN ours o USING (number)) SELECT number, id FROM ours"
        )
    };
}

/// The fenced append.
///
/// The entries' primary key ensures that the expected index is free. To rule out a gap, either the index must be the
/// first of the primary layer, or the previous entry must exist. If the statement's snapshot misses that entry, the
/// call is tried again.
const APPEND: &str = append!(
    " FOR NO KEY UPDATE SKIP LOCKED",
    " AND h.epoch = w.epoch AND h.executor = w.executor AND (w.expected = h.floor OR (w.expected > h.floor \
     AND (SELECT true FROM entries e WHERE e.oplog = h.id AND e.idx = w.expected - 1)))"
);

/// [`APPEND`] without its conditions, so that a benchmark can measure what the fence costs.
#[cfg(feature = "unfenced")]
const UNFENCED: &str = append!("", "");

/// Builds the statement that appends entries of one executor to oplogs whose numbers are known.
///
/// `$4` is the executor. The other parameters have, for each entry, its oplog (`$1`), index (`$2`), epoch (`$3`), kind
/// (`$5`), key (`$6`) and body (`$7`), and the first index of its append (`$8`).
///
/// The query `$held` selects the records. It runs once, because the writing sessions turn nested loops off. The written
/// oplogs are returned as one array, which is cheaper than a row for each.
macro_rules! append_at_known_end {
    ($held:literal, $condition:literal) => {
        concat!(
            "WITH written AS (INSERT INTO entries (oplog, idx, epoch, executor, kind, key, body) \
             SELECT e.oplog, e.idx, e.epoch, $4, e.kind, e.key, e.body \
             FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[], $5::smallint[], $6::text[], $7::bytea[], $8::bigint[]) \
             AS e (oplog, idx, epoch, kind, key, body, first) JOIN (",
            $held,
            ") h ON h.id = e.oplog",
            $condition,
            " RETURNING oplog) SELECT ARRAY (SELECT oplog FROM written)"
        )
    };
}

/// The fenced append at ends that this process knows, where there can be no gap (see [`super::ends`]).
///
/// `floor` is compared with the first index of the append, not with each entry's own index. Otherwise the statement
/// could write the end of an append without its beginning.
///
/// The epochs are compared with `IS NOT DISTINCT FROM` instead of `=`. The result is the same, but with `=` the join
/// would hash the epochs too.
const APPEND_AT_KNOWN_END: &str = append_at_known_end!(
    "SELECT id, epoch, greatest(base, primary_from) AS floor FROM records \
     WHERE id = ANY ($1) AND state <> 2 AND executor = $4 FOR NO KEY UPDATE SKIP LOCKED",
    " AND h.epoch IS NOT DISTINCT FROM e.epoch AND h.floor <= e.first"
);

/// [`APPEND_AT_KNOWN_END`] without the check of the writer, for the same benchmark as [`UNFENCED`].
#[cfg(feature = "unfenced")]
const UNFENCED_AT_KNOWN_END: &str =
    append_at_known_end!("SELECT id FROM records WHERE id = ANY ($1) AND state <> 2", "");

/// Deletes oplogs. `$5` has the calls' expected indexes.
///
/// `found` reads each oplog's next index, and `changed` moves the base there. That hides the entries from every reader,
/// and their rows are purged later.
const DELETE: &str = concat!(
    wanted!(", $5::bigint[]", "expected,"),
    free!(ours!("")),
    "found AS MATERIALIZED (SELECT f.*, s.next FROM free f CROSS JOIN LATERAL stands(f.id, f.base, f.primary_from) s), ",
    update!(
        "state = 2, base = CASE r.state WHEN 2 THEN r.base ELSE w.next END",
        "found",
        "(r.state = 2 OR w.next = w.expected)"
    ),
    "SELECT number, id, base FROM changed"
);

const SUSPEND: &str = concat!(
    wanted!("", ""),
    free!(ours!(" AND r.state <> 2")),
    update!("state = 0", "free", ours!(" AND r.state <> 2")),
    "SELECT number, id FROM changed"
);

/// The condition that an entry belongs to an oplog in the step `moved`, and satisfies `$among`.
///
/// The outer bounds on `idx` look redundant. They let the planner use the index without a nested loop.
macro_rules! of_moved {
    ($among:literal) => {
        concat!(
            "e.oplog = ANY (ARRAY (SELECT id FROM moved)) AND e.oplog = m.id \
             AND e.idx BETWEEN (SELECT min(first) - 1 FROM moved) AND (SELECT max(last) FROM moved) AND ",
            $among
        )
    };
}

/// The step `outdated`: deletes the stubs of earlier snapshots that are not the newest any more.
macro_rules! outdated {
    () => {
        "outdated AS (DELETE FROM entries e USING moved m WHERE e.oplog = ANY (ARRAY (SELECT id FROM moved)) AND e.oplog = m.id \
         AND e.kind = 2 AND e.key IS NULL AND e.idx < (SELECT max(first) - 1 FROM moved) AND e.idx < least(m.first - 1, m.newest))"
    };
}

/// The key that the entry `e` keeps when the call `m` moves it: NULL if the key is spent.
macro_rules! kept_key {
    () => {
        "CASE WHEN (m.number, e.idx) NOT IN (SELECT * FROM UNNEST($9::bigint[], $10::bigint[])) THEN e.key END"
    };
}

/// Moves entries into the archive layer. `$5` to `$8` have each chunk's first index, last index, object and content.
/// `$9` and `$10` have, for each spent key, its call's number and its entry's index.
///
/// 1. `free` locks the records whose primary layer begins with the chunk and has its last entry. The caller has read
///    those entries, so the statement's snapshot has them too.
/// 2. `changed` moves the start of the primary layer past the chunk.
/// 3. `moved` finds each oplog's last entry (`tip`) and newest snapshot (`newest`).
/// 4. `listed` inserts the chunks.
/// 5. `removed` deletes the entries that need no stub. That includes the entry just before the chunk, whose stub may
///    have been kept only because it was the oplog's last entry.
/// 6. `emptied` turns the other entries into stubs, and `outdated` deletes old stubs of snapshots.
const MOVE: &str = concat!(
    wanted!(", $5::bigint[], $6::bigint[], $7::text[], $8::bytea[]", "first, last, object, content,"),
    free!(ours!(
        " AND r.state <> 2 AND greatest(r.base, r.primary_from) = w.first \
         AND (SELECT true FROM entries e WHERE e.oplog = r.id AND e.idx = w.last)"
    )),
    update!("primary_from = w.last + 1", "free", "true"),
    ", moved AS MATERIALIZED (SELECT c.id, c.number, w.first, w.last, w.object, w.content, \
     (SELECT max(e.idx) FROM entries e WHERE e.oplog = c.id) AS tip, \
     coalesce((SELECT max(e.idx) FROM entries e WHERE e.oplog = c.id AND e.kind = 2), 0) AS newest \
     FROM changed c JOIN wanted w USING (number)), \
     listed AS (INSERT INTO chunks (oplog, first, last, object, content) SELECT id, first, last, object, content FROM moved), \
     removed AS (DELETE FROM entries e USING moved m WHERE ",
    of_moved!("e.idx BETWEEN m.first - 1 AND m.last"),
    " AND ",
    kept_key!(),
    " IS NULL AND e.idx NOT IN (m.tip, m.newest)), emptied AS (UPDATE entries e SET body = '', key = ",
    kept_key!(),
    " FROM moved m WHERE ",
    of_moved!("e.idx BETWEEN m.first AND m.last"),
    " AND (",
    kept_key!(),
    " IS NOT NULL OR e.idx IN (m.tip, m.newest))), ",
    outdated!(),
    " SELECT number, id FROM changed"
);

/// Appends chunks to oplogs whose primary layer is empty, and leaves the same stubs as [`MOVE`] would.
///
/// `$5` to `$8` are as in [`MOVE`], and `$9` has each chunk's newest snapshot. `$10` to `$13` have, for each stub, its
/// call's number, index, kind and key.
const APPEND_CHUNK: &str = concat!(
    wanted!(
        ", $5::bigint[], $6::bigint[], $7::text[], $8::bytea[], $9::bigint[]",
        "first, last, object, content, newest,"
    ),
    free!(ours!(" AND r.state <> 2")),
    "found AS MATERIALIZED (SELECT f.*, s.next, s.snapshot FROM free f CROSS JOIN LATERAL stands(f.id, f.base, f.primary_from) s), ",
    update!("primary_from = w.last + 1", "found", "w.next = w.first AND greatest(w.base, w.primary_from) = w.first"),
    ", moved AS MATERIALIZED (SELECT c.id, c.number, f.first, f.last, f.object, f.content, f.epoch, f.executor, \
     coalesce(f.newest, f.snapshot, 0) AS newest FROM changed c JOIN found f USING (number)), \
     listed AS (INSERT INTO chunks (oplog, first, last, object, content) SELECT id, first, last, object, content FROM moved), \
     stubs AS (INSERT INTO entries (oplog, idx, epoch, executor, kind, key, body) \
     SELECT m.id, e.idx, m.epoch, m.executor, e.kind, e.key, '' \
     FROM UNNEST($10::bigint[], $11::bigint[], $12::smallint[], $13::text[]) AS e (number, idx, kind, key) \
     JOIN moved m USING (number)), removed AS (DELETE FROM entries e USING moved m WHERE ",
    of_moved!("e.idx = m.first - 1"),
    " AND e.key IS NULL AND e.idx <> m.newest), ",
    outdated!(),
    " SELECT number, id FROM changed"
);

/// The result of a call that was written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Done {
    pub claimed: Claimed,
    /// The oplog's number.
    pub oplog: i64,
    /// Whether rows of a deleted life may be left in the oplog.
    pub leftovers: bool,
}

/// The parameters `$2` to `$4`: the agent and writer of each call.
struct Callers<'a> {
    agents: Vec<&'a str>,
    epochs: Vec<i64>,
    executors: Vec<&'a [u8]>,
}

impl<'a> Callers<'a> {
    fn of(calls: impl Iterator<Item = &'a Call>) -> Self {
        let mut callers = Self { agents: Vec::new(), epochs: Vec::new(), executors: Vec::new() };
        for call in calls {
            let (agent, writer) = match call {
                Call::Claim { agent, writer, .. }
                | Call::Delete { agent, writer, .. }
                | Call::Suspend { agent, writer }
                | Call::MoveOut { agent, writer, .. } => (agent, writer),
                Call::Append(append) | Call::AppendChunk { stubs: append, .. } => (&append.agent, &append.writer),
            };
            callers.agents.push(agent.as_str());
            callers.epochs.push(signed(writer.epoch.get()));
            callers.executors.push(writer.executor.as_bytes().as_slice());
        }
        callers
    }
}

/// Writes `calls`, which must all be of `kind` and for different agents.
///
/// Returns a result for each call. It is `None` if the call's condition failed, or if its record was locked.
pub(super) async fn write(
    connection: &mut PgConnection,
    cluster: i32,
    kind: Kind,
    fencing: Fencing,
    calls: &[&Call],
) -> Result<Vec<Option<Done>>, sqlx::Error> {
    let Callers { agents, epochs, executors } = Callers::of(calls.iter().copied());
    let sql = match kind {
        Kind::Claim => CLAIM,
        Kind::Append => match fencing {
            Fencing::On => APPEND,
            #[cfg(feature = "unfenced")]
            Fencing::Off => UNFENCED,
        },
        Kind::Delete => DELETE,
        Kind::Suspend => SUSPEND,
        Kind::MoveOut => MOVE,
        Kind::AppendChunk => APPEND_CHUNK,
    };

    let ask = query(sql).bind(cluster).bind(agents).bind(epochs).bind(executors);
    let ask = match kind {
        Kind::Claim => ask.bind(calls.iter().map(|call| shard(call)).collect::<Vec<i64>>()),
        Kind::Append => bind_appends(ask, &calls.iter().filter_map(|call| append(call)).collect::<Vec<_>>()),
        Kind::Delete => ask.bind(calls.iter().map(|call| expected(call)).collect::<Vec<i64>>()),
        Kind::Suspend => ask,
        Kind::MoveOut => {
            let chunks = calls.iter().filter_map(|call| moved(call)).collect::<Vec<_>>();
            bind_spent_keys(bind_moves(ask, &chunks), calls)
        }
        Kind::AppendChunk => {
            let chunks = calls.iter().filter_map(|call| moved(call)).collect::<Vec<_>>();
            bind_stubs(bind_moves(ask, &chunks), &calls.iter().filter_map(|call| append(call)).collect::<Vec<_>>())
        }
    };

    let mut done = vec![None; calls.len()];
    // Read to the end of the answer, which comes after the commit. The rows themselves arrive before the commit.
    for row in ask.fetch_all(connection).await? {
        let number: i64 = row.try_get("number")?;
        let at = usize::try_from(number).unwrap_or(0).wrapping_sub(1);
        if let (Some(call), Some(place)) = (calls.get(at), done.get_mut(at)) {
            *place = Some(decode_done(call, &row)?);
        }
    }
    Ok(done)
}

/// As [`write()`], for appends that continue where their oplogs are known to end.
pub(super) async fn append_at_known_end(
    connection: &mut PgConnection,
    fencing: Fencing,
    Continued { executor, appends }: &Continued<'_>,
) -> Result<Vec<Option<Done>>, sqlx::Error> {
    let entries =
        || appends.iter().flat_map(|(oplog, append)| append.entries.iter().map(move |entry| (*oplog, append, entry)));
    let indexes = appends.iter().flat_map(|(_, append)| (append.expected.0..append.end().0).map(signed));
    let sql = match fencing {
        Fencing::On => APPEND_AT_KNOWN_END,
        #[cfg(feature = "unfenced")]
        Fencing::Off => UNFENCED_AT_KNOWN_END,
    };

    let ask = query(sql)
        .bind(entries().map(|(oplog, ..)| oplog).collect::<Vec<_>>())
        .bind(indexes.collect::<Vec<_>>())
        .bind(entries().map(|(_, append, _)| signed(append.writer.epoch.get())).collect::<Vec<_>>())
        .bind(executor.as_bytes().as_slice())
        .bind(entries().map(|(.., entry)| number_of(entry.kind)).collect::<Vec<_>>())
        .bind(entries().map(|(.., entry)| entry.key.as_deref()).collect::<Vec<_>>())
        .bind(entries().map(|(.., entry)| entry.body.as_slice()).collect::<Vec<_>>())
        .bind(entries().map(|(_, append, _)| signed(append.expected.0)).collect::<Vec<_>>());

    let rows = ask.fetch_all(connection).await?;
    let written = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get::<Vec<i64>, _>(0)?;
    let written: HashSet<_> = written.into_iter().collect();
    let done = |(oplog, append): &(i64, &Append)| {
        let claimed = Claimed { next: append.end(), snapshot: None };
        written.contains(oplog).then_some(Done { claimed, oplog: *oplog, leftovers: false })
    };
    Ok(appends.iter().map(done).collect())
}

type Asked<'a> = Query<'a, Postgres, PgArguments>;

/// The index of the append's last snapshot.
fn newest(append: &&Append) -> Option<i64> {
    let snapshots = append.entries.iter().rposition(|entry| entry.kind == EntryKind::Snapshot);
    snapshots.map(|at| signed(append.expected.0.saturating_add(at as u64)))
}

/// Binds `$9` to `$13` of [`APPEND_CHUNK`]: the newest snapshots, and the entries that need a stub.
fn bind_stubs<'a>(ask: Asked<'a>, appends: &[&'a Append]) -> Asked<'a> {
    let mut numbers: Vec<i64> = Vec::new();
    let mut indexes: Vec<i64> = Vec::new();
    let mut kinds: Vec<i16> = Vec::new();
    let mut keys: Vec<Option<&str>> = Vec::new();
    for (append, number) in appends.iter().zip(1_i64..) {
        let newest = newest(append);
        for (entry, at) in append.entries.iter().zip((append.expected.0..).map(signed)) {
            if entry.key.is_some() || Some(at) == newest || at == signed(append.end().0) - 1 {
                numbers.push(number);
                indexes.push(at);
                kinds.push(number_of(entry.kind));
                keys.push(entry.key.as_deref());
            }
        }
    }

    let snapshots = appends.iter().map(newest).collect::<Vec<Option<i64>>>();
    ask.bind(snapshots).bind(numbers).bind(indexes).bind(kinds).bind(keys)
}

/// Binds `$5` to `$10` of [`APPEND`].
fn bind_appends<'a>(ask: Asked<'a>, appends: &[&'a Append]) -> Asked<'a> {
    let mut entries: Vec<&NewEntry> = Vec::new();
    let mut indexes: Vec<i64> = Vec::new();
    let mut numbers: Vec<i64> = Vec::new();
    for (append, number) in appends.iter().zip(1_i64..) {
        entries.extend(&append.entries);
        indexes.extend((append.expected.0..append.end().0).map(signed));
        numbers.extend(append.entries.iter().map(|_| number));
    }

    ask.bind(appends.iter().map(|append| signed(append.expected.0)).collect::<Vec<_>>())
        .bind(numbers)
        .bind(indexes)
        .bind(entries.iter().map(|entry| number_of(entry.kind)).collect::<Vec<_>>())
        .bind(entries.iter().map(|entry| entry.key.as_deref()).collect::<Vec<_>>())
        .bind(entries.iter().map(|entry| entry.body.as_slice()).collect::<Vec<_>>())
}

/// Binds `$5` to `$8` of [`MOVE`] and [`APPEND_CHUNK`].
fn bind_moves<'a>(ask: Asked<'a>, chunks: &[&'a Chunk]) -> Asked<'a> {
    let object = |chunk: &&'a Chunk| match &chunk.content {
        Content::Blob(path) => Some(path.as_str()),
        Content::Inline(_) => None,
    };
    let content = |chunk: &&'a Chunk| match &chunk.content {
        Content::Inline(bytes) => Some(bytes.as_slice()),
        Content::Blob(_) => None,
    };
    ask.bind(chunks.iter().map(|chunk| signed(chunk.first.0)).collect::<Vec<_>>())
        .bind(chunks.iter().map(|chunk| signed(chunk.last.0)).collect::<Vec<_>>())
        .bind(chunks.iter().map(object).collect::<Vec<Option<&str>>>())
        .bind(chunks.iter().map(content).collect::<Vec<Option<&[u8]>>>())
}

fn bind_spent_keys<'a>(ask: Asked<'a>, calls: &[&Call]) -> Asked<'a> {
    let mut numbers = Vec::new();
    let mut indexes = Vec::new();
    for (call, number) in calls.iter().zip(1_i64..) {
        let Call::MoveOut { spent, .. } = call else { continue };
        for key in spent {
            numbers.push(number);
            indexes.push(signed(key.index.0));
        }
    }
    ask.bind(numbers).bind(indexes)
}

fn moved(call: &Call) -> Option<&Chunk> {
    match call {
        Call::MoveOut { chunk, .. } | Call::AppendChunk { chunk, .. } => Some(chunk),
        Call::Append(_) | Call::Claim { .. } | Call::Delete { .. } | Call::Suspend { .. } => None,
    }
}

pub(super) fn append(call: &Call) -> Option<&Append> {
    match call {
        Call::Append(append) | Call::AppendChunk { stubs: append, .. } => Some(append),
        Call::Claim { .. } | Call::Delete { .. } | Call::Suspend { .. } | Call::MoveOut { .. } => None,
    }
}

fn shard(call: &Call) -> i64 {
    match call {
        Call::Claim { shard: ShardId(shard), .. } => i64::from(*shard),
        Call::Append(_)
        | Call::AppendChunk { .. }
        | Call::Delete { .. }
        | Call::Suspend { .. }
        | Call::MoveOut { .. } => 0,
    }
}

fn expected(call: &Call) -> i64 {
    match call {
        Call::Append(Append { expected, .. }) | Call::Delete { expected, .. } => signed(expected.0),
        Call::Claim { .. } | Call::Suspend { .. } | Call::MoveOut { .. } | Call::AppendChunk { .. } => 0,
    }
}

const fn number_of(kind: EntryKind) -> i16 {
    match kind {
        EntryKind::Invocation => 1,
        EntryKind::Snapshot => 2,
    }
}

/// Decodes the row that the statement returned for `call`.
fn decode_done(call: &Call, row: &PgRow) -> Result<Done, sqlx::Error> {
    let index = |value: i64| EntryIndex(value.unsigned_abs());
    let leftovers = || Ok::<_, sqlx::Error>(row.try_get::<i64, _>("base")? > 1);
    let (next, snapshot, leftovers) = match call {
        Call::Claim { .. } => {
            let snapshot: Option<i64> = row.try_get("snapshot")?;
            (index(row.try_get("next")?), snapshot.map(index), leftovers()?)
        }
        Call::Append(append) | Call::AppendChunk { stubs: append, .. } => (append.end(), None, false),
        Call::Delete { expected, .. } => (*expected, None, leftovers()?),
        // The callers of these two ignore the next index.
        Call::Suspend { .. } | Call::MoveOut { .. } => (EntryIndex(1), None, false),
    };
    Ok(Done { claimed: Claimed { next, snapshot }, oplog: row.try_get("id")?, leftovers })
}
