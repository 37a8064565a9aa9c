//! The limits of what may be stored, and their checks. Names and keys together must fit into one entry of a PostgreSQL
//! index.

use crate::Error;
use crate::error::too_large;
use leasehold_persistence::objects::effects::Effects;
use leasehold_persistence::objects::tasks::task_of;
use leasehold_persistence::objects::{Change, Commit, Encoded, ObjectId};
use serde::de::IgnoredAny;

pub(crate) const MAX_STATE_BYTES: usize = 4 << 20;
/// The size of a result, of the arguments of a call, and of an entry.
pub const MAX_VALUE_BYTES: usize = 1 << 20;
/// The size of the value that a refusal carries.
pub const MAX_REFUSAL_BYTES: usize = 512 << 10;
/// The size of a call's outcome: its result, and the JSON around that.
const MAX_OUTCOME_BYTES: usize = MAX_VALUE_BYTES + 64;
/// The entries that one commit puts or deletes.
pub const MAX_ENTRY_CHANGES: usize = 10_000;
/// The messages that one commit sends, and the timers that it sets or cancels.
pub const MAX_SENDS: usize = 1000;
/// The total size of one commit's entries, and of the arguments of its messages.
pub const MAX_DRAFT_BYTES: usize = 4 << 20;
/// The rows that one turn gives one table.
pub const MAX_ROWS: usize = 1000;
/// The tables of one kind.
pub const MAX_TABLES: usize = 16;
/// The logs of one object.
pub const MAX_LOGS: usize = 100;
/// The entries of a page.
pub const MAX_PAGE_ENTRIES: u32 = 1000;
pub(crate) const MAX_PAGE_BYTES: usize = 4 << 20;
/// The waiting messages from one object to one receiver.
pub const MAX_BACKLOG: u32 = 1000;
/// Replaces `MAX_BACKLOG` in a turn that a message or a timer began. It is higher, so that two objects with full
/// backlogs to each other can still process those messages and send replies.
pub(crate) const MAX_SPARE_BACKLOG: u32 = 10 * MAX_BACKLOG;
const MAX_NAME_BYTES: usize = 128;
/// The size of an object's key, and of a key in a map.
pub const MAX_KEY_BYTES: usize = 1024;
const MAX_IDEMPOTENCY_KEY_BYTES: usize = 256;
/// The name of a timer.
pub const MAX_TIMER_NAME_BYTES: usize = 256;
const MAX_TRACE_BYTES: usize = 256;
const MAX_KEEP_OUTPUT_MS: i64 = 365 * 24 * 3600 * 1000;
/// The times of alarms and timers: up to the end of the year 9999.
const TIMES: std::ops::RangeInclusive<i64> = 0..=253_402_300_799_999;

/// Checks the name of a kind, a namespace, a method, a log or a map.
pub fn check_name(field: &str, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Error::InvalidField(format!("{field}: expected 1 to {MAX_NAME_BYTES} letters, digits, '.', '_' or '-'")))
}

/// Checks an object's kind and key, and the idempotency key of its turn.
pub fn check_keys(id: &ObjectId, idempotency_key: Option<&str>) -> Result<(), Error> {
    check_name("kind", &id.kind)?;
    check_text("key", &id.key, MAX_KEY_BYTES)?;
    idempotency_key.map_or(Ok(()), |key| check_text("idempotency_key", key, MAX_IDEMPOTENCY_KEY_BYTES))
}

/// Checks a key of any sort.
pub fn check_text(field: &str, text: &str, most: usize) -> Result<(), Error> {
    let bytes = text.len();
    if bytes == 0 || bytes > most {
        return Err(Error::InvalidField(format!("{field}: it has {bytes} bytes; expected 1 to {most}")));
    }
    if text.contains('\0') {
        return Err(Error::InvalidField(format!("{field}: it has a NUL character, which the database cannot hold")));
    }
    Ok(())
}

/// Checks a request for a page of keys.
pub fn check_listing(kind: &str, after: Option<&str>, limit: u32) -> Result<(), Error> {
    check_name("kind", kind)?;
    if let Some(after) = after {
        check_text("after", after, MAX_KEY_BYTES)?;
    }
    check_count("limit", limit.into(), MAX_PAGE_ENTRIES.into())
}

/// Checks that a number is from 1 to `most`.
pub fn check_count(field: &str, count: u64, most: u64) -> Result<(), Error> {
    if !(1..=most).contains(&count) {
        return Err(Error::InvalidField(format!("{field}: {count}; expected 1 to {most}")));
    }
    Ok(())
}

/// Checks for how long a task's output is kept.
pub fn check_keep_output(ms: i64) -> Result<(), Error> {
    if !(1000..=MAX_KEEP_OUTPUT_MS).contains(&ms) {
        return Err(Error::InvalidField(format!("keep_output: {ms} ms; expected 1 s to 365 days")));
    }
    Ok(())
}

/// Checks what a call and a message have in common.
pub fn check_call(to: &ObjectId, method: &str, args: &str, trace: Option<&str>) -> Result<(), Error> {
    check_keys(to, None)?;
    check_name("method", method)?;
    if let Some(trace) = trace {
        check_text("trace", trace, MAX_TRACE_BYTES)?;
    }
    check_json("args", args, MAX_VALUE_BYTES).map_err(Error::InvalidArgument)?;
    if !args.starts_with('[') {
        return Err(Error::InvalidArgument("args: expected a JSON array".to_owned()));
    }
    Ok(())
}

/// Checks the state, result, alarm and effects.
pub(crate) fn check_values(commit: &Commit) -> Result<(), String> {
    if commit.version == 0 && matches!(commit.change, Change::Save { state: None, .. }) {
        return Err("state: a new object needs one".to_owned());
    }
    if commit.change.alarm().flatten().is_some_and(|at| !TIMES.contains(&at)) {
        return Err("alarm: expected a time in the years 1970 to 9999".to_owned());
    }

    if commit.erases && commit.version_after() > 0 {
        return Err("erase: the commit must leave no row".to_owned());
    }
    if let Some((_, result)) = &commit.result {
        check_json("result", result, MAX_VALUE_BYTES)?;
    }
    if let Some(effects) = &commit.effects {
        check_effects(commit, effects)?;
    }
    match commit.change.state() {
        Some(Encoded::Json(text)) => check_json("state", text, MAX_STATE_BYTES),
        Some(Encoded::Bytes(bytes)) => check_size("state", bytes.len(), MAX_STATE_BYTES),
        None => Ok(()),
    }
}

fn check_effects(commit: &Commit, effects: &Effects) -> Result<(), String> {
    let has_row = commit.change != Change::Delete && (commit.version > 0 || commit.change.state().is_some());
    // A write to a task's output is exempt: the database checks that its attempt still runs, so its object is stored.
    if effects.needs_life() && !has_row && commit.change != Change::Output {
        return Err("state: entries and timers need an object that is stored".to_owned());
    }
    if effects.sends.iter().any(|send| task_of(&send.method).is_some() && send.to != commit.id) {
        return Err("task: a turn can start one only on its own object".to_owned());
    }
    if effects.sends.iter().any(|send| !TIMES.contains(&send.due)) {
        return Err("at: expected a time in the years 1970 to 9999".to_owned());
    }

    let mut values = effects.entries.iter().flat_map(|it| it.changes.values().flatten());
    values.try_for_each(|value| check_json("entry", value, MAX_VALUE_BYTES))?;
    effects.outcomes.iter().try_for_each(|it| check_json("outcome", &it.outcome, MAX_OUTCOME_BYTES))
}

/// Checks the time of an alarm or a timer.
pub(crate) fn check_time(field: &str, unix_ms: i64) -> Result<(), Error> {
    if !TIMES.contains(&unix_ms) {
        return Err(Error::InvalidField(format!("{field}: expected a time in the years 1970 to 9999")));
    }
    Ok(())
}

/// Checks the size and the syntax of a value.
pub fn check_json(field: &str, text: &str, most: usize) -> Result<(), String> {
    check_size(field, text.len(), most)?;
    serde_json::from_str::<IgnoredAny>(text).map(drop).map_err(|error| format!("{field}: it is not JSON: {error}"))
}

/// Checks the size of a value whose limit is some MiB.
pub fn check_size(field: &str, bytes: usize, most: usize) -> Result<(), String> {
    if bytes > most {
        return Err(too_large(format!("{field}: it has {bytes} bytes; the limit is {} MiB", most >> 20)));
    }
    Ok(())
}
