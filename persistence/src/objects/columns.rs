//! Converts between the types of the store and the columns that both SQL stores read and write.
//!
//! A row arrives from the driver as a tuple. Each `…Columns` type names such a tuple, and the function after it decodes
//! it.

use super::effects::Expiry;
use super::entries::Logs;
use super::evidence::Evidence;
use super::messages::{Envelope, Message, Note, Pair, Routine, Waiting};
use super::tasks::{Task, TaskChange};
use super::{Alarm, Change, Encoded, Error, Fence, Found, ObjectId, Row, Wanted};
use leasehold_model::StoreMark;
use std::sync::Arc;

/// The column `generation` packs two numbers. The low `WRITES_BITS` bits are the fence's count of writes, and the bits
/// above are its generation.
///
/// Packing needs no new column, so the tables stay compatible with 0.1.2. That build does not misread the value,
/// because an owner compares this column only if it wrote the value itself.
const WRITES_BITS: u32 = 40;

/// The value of the column `generation` for `fence`.
pub(super) const fn generation(fence: &Fence) -> i64 {
    ((fence.generation << WRITES_BITS) + fence.writes).cast_signed()
}

/// The columns `epoch`, `writer` and `generation` of a shard's record.
pub(super) type FenceColumns = (i64, String, i64);

pub(super) fn fence(shard: u32, row: FenceColumns) -> Fence {
    let (epoch, writer, packed) = row;
    let packed = packed.cast_unsigned();
    Fence {
        shard,
        epoch: epoch.cast_unsigned(),
        writer: writer.into(),
        generation: packed >> WRITES_BITS,
        writes: packed % (1 << WRITES_BITS),
    }
}

/// Whether the fence is the reader's; then the row's version, size, `state`, `bytes`, alarm and logs. A state that is
/// too large is left out.
pub(super) type FoundColumns =
    (bool, Option<i64>, Option<i32>, Option<String>, Option<Vec<u8>>, Option<i64>, Option<String>);

pub(super) fn found(row: FoundColumns) -> serde_json::Result<Found> {
    let (is_owner, version, size, json, bytes, alarm, logs) = row;
    let logs: std::collections::BTreeMap<String, u64> = match logs {
        Some(text) => serde_json::from_str(&text)?,
        None => std::collections::BTreeMap::new(),
    };
    if !is_owner {
        return Ok(Found::OtherFence);
    }

    let state = json.map(|it| Encoded::Json(it.into())).or_else(|| bytes.map(|it| Encoded::Bytes(it.into())));
    if let Some(size) = size
        && state.is_none()
    {
        return Ok(Found::Larger(size.unsigned_abs() as usize));
    }

    let logs = logs.into_iter().map(|(name, last)| (name.into(), last)).collect();
    Ok(Found::Row(Row { version: version.map_or(0, i64::cast_unsigned), state, alarm, logs, stamp: None }))
}

/// The idempotency key and the id of the call that a read asks for. At most one of them is set.
pub(super) fn wanted(wanted: &Wanted) -> (Option<&str>, Option<&str>) {
    match wanted {
        Wanted::Row => (None, None),
        Wanted::Result(key) => (Some(key), None),
        Wanted::Outcome(id) => (None, Some(id)),
    }
}

/// The column `logs`: a JSON object with the last number of each log.
pub(super) fn logs(logs: &Logs) -> String {
    serde_json::Value::from_iter(logs.iter().map(|(name, last)| (name.to_string(), *last))).to_string()
}

/// Converts an expiry to two SQL parameters: an absolute time, and a number of milliseconds from now. The second counts
/// only if the first is `None`.
pub(super) const fn expiry(expiry: Expiry) -> (Option<i64>, i64) {
    match expiry {
        Expiry::At(at) => (Some(at), 0),
        Expiry::After(kept) => (None, kept),
    }
}

/// The sender's shard, kind and key; then the receiver's kind and key.
pub(super) type PairColumns = (i32, String, String, String, String);

pub(super) fn pair(row: PairColumns) -> Pair {
    let (shard, kind, key, to_kind, to_key) = row;
    let from = ObjectId { kind: kind.into(), key: key.into() };
    let to = ObjectId { kind: to_kind.into(), key: to_key.into() };
    Pair { shard: shard.cast_unsigned(), from, to }
}

/// [`PairColumns`], and then the other fields of a [`Waiting`] in their order.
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
    Waiting {
        id,
        pair: pair((shard, kind, key, to_kind, to_key)),
        method: method.into(),
        due,
        is_timer,
        is_cancelled,
        retry_at,
        failures: failures.max(0).cast_unsigned(),
        error: error.map(|column| Arc::new(column.into())),
        backlog: backlog.unsigned_abs(),
    }
}

/// [`PairColumns`], the id, the method, the size of the arguments, and then the other fields of a [`Message`] in their
/// order. Arguments that are too large are left out.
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
    let message = Message {
        pair: pair((shard, kind, key, to_kind, to_key)),
        method: method.into(),
        args: args.map(Into::into).ok_or(size.unsigned_abs() as usize),
        due,
        is_timer,
        name: name.map(Into::into),
        trace: trace.map(Into::into),
        marks: marks.max(0).cast_unsigned(),
    };
    (id, message)
}

/// The id, the namespace, the receiver's kind and key, and when the row was stored.
pub(super) type EnvelopeColumns = (i64, String, String, String, i64);

pub(super) fn envelope(row: EnvelopeColumns) -> Envelope {
    let (id, namespace, kind, key, stored_at) = row;
    Envelope { id, namespace, to: ObjectId { kind: kind.into(), key: key.into() }, stored_at }
}

/// [`MessageColumns`], and then the end of the task's pause and its record.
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

/// The parameters that store a [`TaskChange::Record`]. They are empty for any other change.
pub(super) struct RecordParameters<'a> {
    pub record: Option<&'a str>,
    pub failures: i32,
    pub error: Option<&'a Evidence>,
}

pub(super) fn recorded(change: &TaskChange) -> RecordParameters<'_> {
    let TaskChange::Record { record, failures, error, .. } = change else {
        return RecordParameters { record: None, failures: 0, error: None };
    };
    RecordParameters {
        record: Some(&**record),
        failures: (*failures).try_into().unwrap_or(i32::MAX),
        error: error.as_deref(),
    }
}

/// Lists the keys of a kind. The parameters are the namespace, the kind, the key after which to begin, and the limit.
pub(super) const KEYS: &str =
    "SELECT key FROM objects WHERE namespace = $1 AND kind = $2 AND key > $3 ORDER BY key LIMIT $4";

/// Skips from each kind to the next by the primary key. `DISTINCT` would read every object.
pub(super) const KINDS: &str = "WITH RECURSIVE found (name) AS ( \
         SELECT (SELECT kind FROM objects WHERE namespace = $1 ORDER BY kind LIMIT 1) \
         UNION ALL \
         SELECT (SELECT kind FROM objects WHERE namespace = $1 AND kind > found.name ORDER BY kind LIMIT 1) \
         FROM found WHERE name IS NOT NULL \
     ) SELECT name FROM found WHERE name IS NOT NULL LIMIT $2";

/// The parameters that store a [`Note`].
pub(super) struct NoteParameters<'a> {
    pub action: &'static str,
    /// When the pause of a postponed message ends.
    pub time: Option<i64>,
    /// For `Note::Postpone`, the number of failures. For `Note::Marks` and `Note::Retry`, a number of crash marks.
    pub count: i32,
    pub error: Option<&'a Evidence>,
}

pub(super) fn note(note: &Note) -> NoteParameters<'_> {
    match note {
        Note::Postpone { until, failures, error } => NoteParameters {
            action: "postpone",
            time: Some(*until),
            count: failures.cast_signed(),
            error: error.as_deref(),
        },
        Note::Marks(marks) => NoteParameters { action: "marks", time: None, count: marks.cast_signed(), error: None },
        Note::Retry(marks) => NoteParameters { action: "retry", time: None, count: marks.cast_signed(), error: None },
        Note::Discard => NoteParameters { action: "discard", time: None, count: 0, error: None },
    }
}

pub(super) const BREAKERS: &str = "SELECT kind, method, state FROM breakers WHERE namespace = $1";
/// A compare-and-swap of a circuit breaker. The parameters are the namespace, the kind, the method, the new state and
/// the old state. Returns a row if it has stored the new one.
pub(super) const SWAP_BREAKER: &str = "INSERT INTO breakers AS b VALUES ($1, $2, coalesce($3, ''), $4) \
     ON CONFLICT (namespace, kind, method) DO UPDATE SET state = excluded.state WHERE b.state = $5 RETURNING 1";

/// The mark of the namespace $1.
pub(super) const DATABASE_MARK: &str = "SELECT mark FROM database_marks WHERE namespace = $1";

/// Gives the namespace $1 the mark $2, if it has none or $3 is true. Returns the mark that it has then.
pub(super) const STORE_DATABASE_MARK: &str = "INSERT INTO database_marks AS m VALUES ($1, $2) \
     ON CONFLICT (namespace) DO UPDATE SET mark = CASE WHEN $3 THEN $2 ELSE m.mark END RETURNING mark";

/// Returns one row if the namespace $1 has any object.
pub(super) const ANY_OBJECT: &str = "SELECT 1 FROM objects WHERE namespace = $1 ORDER BY kind, key LIMIT 1";

/// Decodes the column `mark`.
pub(super) fn database_mark(text: &str) -> Result<StoreMark, Error> {
    text.parse().map_err(|error| Error::Invalid(format!("database_marks.mark: {error}")))
}

/// Decodes a row of [`BREAKERS`]. The breaker of a kind's alarms is stored with an empty method.
pub(super) fn breaker(row: (String, String, String)) -> (Routine, String) {
    let (kind, method, state) = row;
    let method = if method.is_empty() { None } else { Some(method.into()) };
    (Routine { kind: kind.into(), method }, state)
}

/// The fields of an [`Alarm`] in their order.
pub(super) type AlarmColumns = (i32, String, i64, i64, i32);

pub(super) fn alarm(row: AlarmColumns) -> Alarm {
    let (shard, key, at, due, failures) = row;
    Alarm { shard: shard.cast_unsigned(), key: key.into(), at, due, failures: failures.unsigned_abs() }
}

/// The new value of the column `state`, if `change` stores JSON.
pub(super) fn json(change: &Change) -> Option<&str> {
    if let Encoded::Json(text) = change.state()? { Some(text) } else { None }
}

/// The new value of the column `bytes`, if `change` stores a state that is not JSON.
pub(super) fn bytes(change: &Change) -> Option<&[u8]> {
    if let Encoded::Bytes(bytes) = change.state()? { Some(bytes) } else { None }
}
