//! Describes one object as JSON, for programs. Stored JSON is passed on as it is, so that no number loses digits.

use super::task::Task;
use super::{Live, Shown, explain};
use crate::operator::kept::{self, Detailed};
use leasehold_objects_calls::{LiveCounts, LiveStatus};
use leasehold_persistence::objects::inspect::{Collection, EntryStart, Output, Sent, Work};
use leasehold_persistence::objects::outputs::Offset;
use leasehold_persistence::objects::tasks::task_of;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// An item that has a stored value, such as a state, an entry or a message.
#[derive(Serialize)]
struct WithValue<'a> {
    #[serde(flatten)]
    fields: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    /// The value as text, in place of `value`, if it was cut short or is not JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<&'a str>,
}

/// A list of items, with fields about the list itself.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    fields: Value,
    items: Vec<WithValue<'a>>,
}

#[derive(Serialize)]
pub struct Document<'a> {
    #[serde(flatten)]
    fields: Value,
    state: Option<WithValue<'a>>,
    entries: Vec<Listed<'a>>,
    timers: Listed<'a>,
    messages: Listed<'a>,
    tasks: Listed<'a>,
    kept: Listed<'a>,
    /// Only the page reads the outputs of tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    outputs: Option<Value>,
}

impl Document<'_> {
    /// Moves each value to `start`, as text, because a browser would round the numbers in it.
    pub fn with_values_as_text(mut self) -> Self {
        let lists =
            self.entries.iter_mut().chain([&mut self.timers, &mut self.messages, &mut self.tasks, &mut self.kept]);
        for item in lists.flat_map(|it| &mut it.items).chain(&mut self.state) {
            item.start = item.start.or(item.value.take().map(RawValue::get));
        }
        self
    }
}

/// A task, message or timer with its object, and without its arguments.
pub fn work(Work { kind, key, sent }: &Work) -> Value {
    let mut fields = if task_of(&sent.method).is_some() { task(sent) } else { message(sent) }.fields;
    fields["object"] = json!({ "kind": kind, "key": key });
    fields
}

/// Adds a stored value to `fields`. The whole value has `bytes` bytes, and `text` may be only its start.
fn with_value(mut fields: Value, text: Option<&str>, bytes: u64) -> WithValue<'_> {
    fields["bytes"] = bytes.into();
    let whole = text.filter(|it| it.len() as u64 == bytes);
    let value: Option<&RawValue> = whole.and_then(|it| serde_json::from_str(it).ok());
    let start = if value.is_none() { text } else { None };
    WithValue { fields, value, start }
}

fn entry(entry: &EntryStart) -> WithValue<'_> {
    let place = entry.place();
    let fields = match place.as_number() {
        Some(number) => json!({ "number": number }),
        None => json!({ "key": place.as_key() }),
    };
    with_value(fields, Some(&entry.value), entry.bytes)
}

fn collection(Collection { name, is_log, count, size, entries }: &Collection) -> Listed<'_> {
    let fields = json!({
        "name": name, "form": if *is_log { "log" } else { "map" }, "count": count,
        "bytes": size.bytes, "more_bytes": size.is_partial,
    });
    Listed { fields, items: entries.iter().map(entry).collect() }
}

/// Describes a message or a timer. Its id is text, because many programs would round a number of so many digits.
fn message(row: &Sent) -> WithValue<'_> {
    let Sent { id, to_kind, to_key, method, args, bytes, due, name, failures, retry_at, error, .. } = row;
    let is_stopped = row.awaits_operator();
    let retry_at = if is_stopped { None } else { *retry_at };
    let fields = json!({
        "id": id.to_string(), "kind": to_kind, "key": to_key, "method": method, "due_ms": due, "name": name,
        "failures": failures, "retry_ms": retry_at, "error": error.as_ref().map(|it| &it.summary),
        "evidence": error.as_ref().map(|it| &it.evidence), "failing": row.is_failing(), "stopped": is_stopped,
    });
    with_value(fields, Some(args), *bytes)
}

fn task(row: &Sent) -> WithValue<'_> {
    let Task { task, state, record, next } = Task::of(row);
    let running = record.running.as_ref();
    let fields = json!({
        "id": row.id.to_string(), "task": task, "name": row.name, "state": state, "next_ms": next,
        "attempt": record.attempts, "used_tries": record.used_tries, "crashes": record.crashes, "failures": row.failures,
        "process": running.map(|it| &it.process), "since_ms": running.map(|it| it.since),
        "error": row.error.as_ref().map(|it| &it.summary), "evidence": row.error.as_ref().map(|it| &it.evidence),
        "failing": row.is_failing(),
    });
    with_value(fields, Some(&row.args), row.bytes)
}

/// Describes the output of a task. Its items are text, and its `length` counts those of the latest attempt.
fn output(output: &Output) -> Value {
    let Output { task, definition, status, is_cancelled, last, items } = output;
    let item = |entry: &EntryStart| {
        let number = Offset::at(&entry.place()).map(|it| it.number);
        json!({ "number": number, "start": entry.value, "bytes": entry.bytes })
    };
    let end: Option<Value> = if *is_cancelled {
        Some(json!({ "type": "end", "status": "cancelled" }))
    } else {
        status.end.as_deref().and_then(|text| serde_json::from_str(text).ok())
    };
    json!({
        "id": task.to_string(), "task": definition, "name": status.name, "end": end, "until_ms": status.until,
        "attempt": last.map(|it| it.attempt), "length": last.map_or(0, |it| it.number),
        "items": Vec::from_iter(items.iter().map(item)),
    })
}

/// Describes the outputs that were read, if there are any. `found` has their total count, and the latest few.
fn outputs(found: &(u64, Vec<Output>)) -> Option<Value> {
    let (count, latest) = found;
    if *count == 0 {
        return None;
    }
    Some(json!({ "count": count, "items": Vec::from_iter(latest.iter().map(output)) }))
}

/// Describes timers, messages or tasks. `rows` has their total count, and the first few rows.
fn sent(rows: &(u64, Vec<Sent>), item: fn(&Sent) -> WithValue<'_>) -> Listed<'_> {
    let (count, first) = rows;
    Listed { fields: json!({ "count": count }), items: first.iter().map(item).collect() }
}

/// Describes kept messages. `found` has their total count, and the oldest few.
fn kept_messages(found: &(u64, Vec<Detailed>)) -> Listed<'_> {
    let (count, oldest) = found;
    let items = oldest.iter().map(|it| with_value(kept::json(&it.kept), Some(&it.args.text), it.args.bytes)).collect();
    Listed { fields: json!({ "count": count }), items }
}

/// Describes the object's instance and its last end. `None` if the owner knows of neither.
fn instance(LiveStatus { counts, last_end, .. }: &LiveStatus) -> Option<Value> {
    if *counts == LiveCounts::default() && last_end.is_none() {
        return None;
    }

    let last_end = last_end.as_ref().map(|end| {
        json!({ "at_ms": end.at_ms, "cause": end.cause, "why": explain(end), "step": end.step, "error": end.error })
    });
    Some(json!({ "in_memory": counts.instances > 0, "connections": counts.connections, "last_end": last_end }))
}

pub fn of<'a>(shown: &'a Shown<'_>) -> Document<'a> {
    let Shown { namespace, id, shard, stored, kept, live } = shown;
    let row = stored.row.as_ref();
    let known = live.as_ref().ok();

    let alarm = row.and_then(|row| {
        Some(json!({
            "at_ms": row.summary.alarm?, "failures": row.alarm_failures, "retry_ms": row.alarm_retry_at,
            "evidence": row.alarm_evidence,
        }))
    });
    let owner = known.and_then(|Live { shard, .. }| {
        let owner = shard.owner.as_ref()?;
        Some(json!({ "name": owner.name, "address": owner.address, "epoch": shard.epoch, "state": shard.state }))
    });
    let turn = live.as_ref().and_then(|it| it.turn.as_ref());
    let status = live.as_ref().and_then(|it| it.instance.as_ref());
    let of_instances = status.ok().and_then(Option::as_ref);
    let fields = json!({
        "namespace": namespace, "kind": &*id.kind, "key": &*id.key, "shard": shard,
        "version": row.map_or(0, |row| row.summary.version), "alarm": alarm,
        "more_entries": stored.has_more_collections, "results": stored.results,
        "owner": owner, "owner_unknown": live.as_ref().err(), "turn": turn.ok(), "turn_unknown": turn.err(),
        "live": of_instances.and_then(instance), "live_unknown": status.err(),
        "ends_known_since_ms": of_instances.and_then(|it| it.known_since_ms),
        "problems": known.map(|it| &it.problems),
    });

    let state = row.map(|row| {
        let fields = row.hex.as_ref().map_or_else(|| json!({}), |hex| json!({ "hex": hex }));
        with_value(fields, row.json.as_deref(), row.summary.bytes)
    });
    Document {
        fields,
        state,
        entries: stored.collections.iter().map(collection).collect(),
        timers: sent(&stored.timers, message),
        messages: sent(&stored.messages, message),
        tasks: sent(&stored.tasks, task),
        kept: kept_messages(kept),
        outputs: outputs(&stored.outputs),
    }
}
