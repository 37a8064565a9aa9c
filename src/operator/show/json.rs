//! One object for programs. Stored JSON is passed on as it is, so that no number loses digits.

use super::Shown;
use super::task::Task;
use leasehold_persistence::objects::inspect::{Collection, EntryStart, Sent, Work};
use leasehold_persistence::objects::tasks::task_of;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// Fields, and stored JSON beside them.
#[derive(Serialize)]
struct WithValue<'a> {
    #[serde(flatten)]
    fields: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    /// The text, if that is cut or is no JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<&'a str>,
}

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
}

impl Document<'_> {
    /// Moves each value to `start`, as text. A browser would round the numbers in it.
    pub fn with_values_as_text(mut self) -> Self {
        let lists = self.entries.iter_mut().chain([&mut self.timers, &mut self.messages, &mut self.tasks]);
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

/// `text` is the start of a value of so many `bytes`.
fn with_value(mut fields: Value, text: Option<&str>, bytes: u64) -> WithValue<'_> {
    fields["bytes"] = bytes.into();
    let value = text.filter(|it| it.len() as u64 == bytes).and_then(|it| serde_json::from_str(it).ok());
    WithValue { fields, value, start: text.filter(|_| value.is_none()) }
}

fn entry(entry: &EntryStart) -> WithValue<'_> {
    let place = entry.place();
    let fields =
        place.as_number().map_or_else(|| json!({ "key": place.as_key() }), |number| json!({ "number": number }));
    with_value(fields, Some(&entry.value), entry.bytes)
}

fn collection(Collection { name, is_log, count, entries }: &Collection) -> Listed<'_> {
    let fields = json!({ "name": name, "form": if *is_log { "log" } else { "map" }, "count": count });
    Listed { fields, items: entries.iter().map(entry).collect() }
}

/// An id is text, because it has more digits than many programs keep of a number.
fn message(
    Sent { id, to_kind, to_key, method, args, bytes, due, name, failures, retry_at, error, .. }: &Sent,
) -> WithValue<'_> {
    let fields = json!({
        "id": id.to_string(), "kind": to_kind, "key": to_key, "method": method, "due_ms": due, "name": name,
        "failures": failures, "retry_ms": retry_at, "error": error.as_ref().map(|it| &it.summary),
        "evidence": error.as_ref().map(|it| &it.evidence),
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
    });
    with_value(fields, Some(&row.args), row.bytes)
}

fn sent((count, first): &(u64, Vec<Sent>), item: fn(&Sent) -> WithValue<'_>) -> Listed<'_> {
    Listed { fields: json!({ "count": count }), items: first.iter().map(item).collect() }
}

pub fn of<'a>(Shown { namespace, id, shard, stored, live }: &'a Shown<'_>) -> Document<'a> {
    let (row, known) = (stored.row.as_ref(), live.as_ref().ok());
    let alarm = row.and_then(|row| {
        Some(json!({
            "at_ms": row.summary.alarm?, "failures": row.alarm_failures, "retry_ms": row.alarm_retry_at,
            "evidence": row.alarm_evidence,
        }))
    });
    let owner = known.and_then(|it| {
        let owner = it.shard.owner.as_ref()?;
        Some(json!({ "name": owner.name, "address": owner.address, "epoch": it.shard.epoch, "state": it.shard.state }))
    });
    let turn = live.as_ref().and_then(|it| it.turn.as_ref());
    let fields = json!({
        "namespace": namespace, "kind": &*id.kind, "key": &*id.key, "shard": shard,
        "version": row.map_or(0, |row| row.summary.version), "alarm": alarm,
        "more_entries": stored.has_more_collections, "results": stored.results,
        "owner": owner, "owner_unknown": live.as_ref().err(), "turn": turn.ok(), "turn_unknown": turn.err(),
        "problems": known.map(|it| &it.problems),
    });
    let state = row.map(|row| {
        with_value(
            row.hex.as_ref().map_or_else(|| json!({}), |hex| json!({ "hex": hex })),
            row.json.as_deref(),
            row.summary.bytes,
        )
    });
    let entries = stored.collections.iter().map(collection).collect();
    let (timers, messages) = (sent(&stored.timers, message), sent(&stored.messages, message));
    Document { fields, state, entries, timers, messages, tasks: sent(&stored.tasks, task) }
}
