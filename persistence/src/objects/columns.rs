//! The columns that both SQL stores read and write.

use super::effects::Expiry;
use super::entries::Logs;
use super::evidence::Evidence;
use super::messages::{Message, Note, Pair, Routine, Waiting};
use super::tasks::{Task, TaskChange};
use super::{Alarm, Change, Encoded, Fence, Found, ObjectId, Row, Wanted};
use std::sync::Arc;

/// The column `generation` has the fence's count of writes in its low bits, so the tables are still those of 0.1.2.
/// Only the owner that wrote the column compares it.
const WRITES_BITS: u32 = 40;

pub(super) const fn generation(fence: &Fence) -> i64 {
    ((fence.generation << WRITES_BITS) + fence.writes).cast_signed()
}

pub(super) fn fence(shard: u32, (epoch, writer, generation): (i64, String, i64)) -> Fence {
    let (epoch, both) = (epoch.cast_unsigned(), generation.cast_unsigned());
    Fence { shard, epoch, writer: writer.into(), generation: both >> WRITES_BITS, writes: both % (1 << WRITES_BITS) }
}

/// Whether the fence is the reader's; then the row's version, size, `state`, `bytes`, alarm and logs. A state that is too large
/// is left out.
pub(super) type FoundColumns =
    (bool, Option<i64>, Option<i32>, Option<String>, Option<Vec<u8>>, Option<i64>, Option<String>);

pub(super) fn found((is_owner, version, size, json, bytes, alarm, logs): FoundColumns) -> serde_json::Result<Found> {
    let logs: std::collections::BTreeMap<String, u64> = logs.map_or(Ok([].into()), |it| serde_json::from_str(&it))?;
    let logs = logs.into_iter().map(|(name, last)| (name.into(), last)).collect();
    let state = json.map(|it| Encoded::Json(it.into())).or_else(|| bytes.map(|it| Encoded::Bytes(it.into())));
    Ok(match (size, state) {
        _ if !is_owner => Found::OtherFence,
        (Some(size), None) => Found::Larger(size.unsigned_abs() as usize),
        (_, state) => {
            Found::Row(Row { version: version.map_or(0, i64::cast_unsigned), state, alarm, logs, stamp: None })
        }
    })
}

/// The idempotency key and the call's id, of which a read has one at most.
pub(super) fn wanted(wanted: &Wanted) -> (Option<&str>, Option<&str>) {
    match wanted {
        Wanted::Row => (None, None),
        Wanted::Result(key) => (Some(key), None),
        Wanted::Outcome(id) => (None, Some(id)),
    }
}

/// A JSON object.
pub(super) fn logs(logs: &Logs) -> String {
    serde_json::Value::from_iter(logs.iter().map(|(name, last)| (name.to_string(), *last))).to_string()
}

/// The time, or else the milliseconds from now.
pub(super) const fn expiry(expiry: Expiry) -> (Option<i64>, i64) {
    match expiry {
        Expiry::At(at) => (Some(at), 0),
        Expiry::After(kept) => (None, kept),
    }
}

pub(super) type PairColumns = (i32, String, String, String, String);

pub(super) fn pair((shard, kind, key, to_kind, to_key): PairColumns) -> Pair {
    let from = ObjectId { kind: kind.into(), key: key.into() };
    Pair { shard: shard.cast_unsigned(), from, to: ObjectId { kind: to_kind.into(), key: to_key.into() } }
}

/// The pair; then the id, method, time, whether it is a timer and is cancelled, the pause, failures, error and backlog.
pub(super) type WaitingColumns =
    (i32, String, String, String, String, i64, String, i64, bool, bool, Option<i64>, i32, Option<String>, i64);

pub(super) fn waiting(row: WaitingColumns) -> Waiting {
    let (
        shard,
        kind,
        key,
        to_kind,
        to_key,
        id,
        method,
        due,
        is_timer,
        is_cancelled,
        retry_at,
        failures,
        error,
        backlog,
    ) = row;
    let (pair, failures) = (pair((shard, kind, key, to_kind, to_key)), failures.max(0).cast_unsigned());
    let (backlog, error) = (backlog.unsigned_abs(), error.map(|column| Arc::new(column.into())));
    Waiting { id, pair, method: method.into(), due, is_timer, is_cancelled, retry_at, failures, error, backlog }
}

/// The pair; then the id, method, size, arguments unless they are too large, time, whether it is a timer, name, trace and marks.
pub(super) type MessageColumns = (
    i32,
    String,
    String,
    String,
    String,
    i64,
    String,
    i32,
    Option<String>,
    i64,
    bool,
    Option<String>,
    Option<String>,
    i32,
);

pub(super) fn message(row: MessageColumns) -> (i64, Message) {
    let (shard, kind, key, to_kind, to_key, id, method, size, args, due, is_timer, name, trace, marks) = row;
    let (pair, args) =
        (pair((shard, kind, key, to_kind, to_key)), args.map(Into::into).ok_or(size.unsigned_abs() as usize));
    let (name, trace, marks) = (name.map(Into::into), trace.map(Into::into), marks.max(0).cast_unsigned());
    (id, Message { pair, method: method.into(), args, due, is_timer, name, trace, marks })
}

/// [`MessageColumns`]; then the end of its pause, and its record.
pub(super) type TaskColumns = (
    i32,
    String,
    String,
    String,
    String,
    i64,
    String,
    i32,
    Option<String>,
    i64,
    bool,
    Option<String>,
    Option<String>,
    i32,
    Option<i64>,
    Option<String>,
);

pub(super) fn task(row: TaskColumns) -> (i64, Task) {
    let (shard, kind, key, to_kind, to_key, id, method, size, args, due, is_timer, name, trace, marks, pause, record) =
        row;
    let (_, timer) =
        message((shard, kind, key, to_kind, to_key, id, method, size, args, due, is_timer, name, trace, marks));
    (id, Task { timer, time: pause.unwrap_or(due), record: record.map(Into::into) })
}

/// The record, failures and error of a task that stays.
pub(super) fn recorded(change: &TaskChange) -> (Option<&str>, i32, Option<&Evidence>) {
    let TaskChange::Record { record, failures, error, .. } = change else { return (None, 0, None) };
    (Some(record), (*failures).try_into().unwrap_or(i32::MAX), error.as_deref())
}

pub(super) const KEYS: &str =
    "SELECT key FROM objects WHERE namespace = $1 AND kind = $2 AND key > $3 ORDER BY key LIMIT $4";

/// The action, time, count and error of a note.
pub(super) fn note(note: &Note) -> (&'static str, Option<i64>, i32, Option<&Evidence>) {
    match note {
        Note::Postpone { until, failures, error } => {
            ("postpone", Some(*until), failures.cast_signed(), error.as_deref())
        }
        Note::Marks(marks) => ("marks", None, marks.cast_signed(), None),
        Note::Retry(marks) => ("retry", None, marks.cast_signed(), None),
        Note::Discard => ("discard", None, 0, None),
    }
}

pub(super) const BREAKERS: &str = "SELECT kind, method, state FROM breakers WHERE namespace = $1";
/// It takes the namespace, the kind, the method, and the new and the old state.
pub(super) const SWAP_BREAKER: &str = "INSERT INTO breakers AS b VALUES ($1, $2, coalesce($3, ''), $4) \
     ON CONFLICT (namespace, kind, method) DO UPDATE SET state = excluded.state WHERE b.state = $5 RETURNING 1";

pub(super) fn breaker((kind, method, state): (String, String, String)) -> (Routine, String) {
    (Routine { kind: kind.into(), method: (!method.is_empty()).then(|| method.into()) }, state)
}

pub(super) fn alarm((shard, key, at, due, failures): (i32, String, i64, i64, i32)) -> Alarm {
    Alarm { shard: shard.cast_unsigned(), key: key.into(), at, due, failures: failures.unsigned_abs() }
}

pub(super) fn json(change: &Change) -> Option<&str> {
    if let Encoded::Json(text) = change.state()? { Some(text) } else { None }
}

pub(super) fn bytes(change: &Change) -> Option<&[u8]> {
    if let Encoded::Bytes(bytes) = change.state()? { Some(bytes) } else { None }
}
