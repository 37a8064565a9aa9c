//! The format of an export: one JSON object on each line. docs/operate/backup.md describes it.
//!
//! Users' values keep their text, so that no number is rounded and no field changes its place.

use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, SecondsFormat};
use leasehold_objects_storage::entries::{Logs, Place};
use leasehold_objects_storage::whole::{Content, Entry, Head, Piece, Timer};
use leasehold_objects_storage::{Encoded, ObjectId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::error::Category;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A JSON value as it stands in a line. JSON has line breaks only as white space, so this is the same value.
pub(super) fn on_one_line(json: &str) -> Cow<'_, str> {
    let json = json.trim_ascii();
    if json.contains(['\n', '\r']) { json.replace(['\n', '\r'], " ").into() } else { json.into() }
}

pub(super) fn time_text(unix_ms: i64) -> Option<String> {
    Some(DateTime::from_timestamp_millis(unix_ms)?.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// A line that is being written.
struct Line(String);

impl Line {
    fn json(&mut self, field: &str, json: &str) {
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        self.0.extend(["\"", field, "\":", &on_one_line(json)]);
    }

    fn put(&mut self, field: &str, value: impl Serialize) {
        self.json(field, &serde_json::to_string(&value).expect("it has only texts and numbers"));
    }

    fn put_some(&mut self, field: &str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.put(field, value);
        }
    }
}

/// The line of a `piece` of the object `id`, with its line break.
pub(super) fn write(id: &ObjectId, piece: &Piece) -> String {
    let mut line = Line(String::new());
    line.put("kind", &id.kind);
    line.put("key", &id.key);

    match piece {
        Piece::Head(head) => {
            line.put("version", head.version);
            line.put_some("changed", head.changed.and_then(time_text));
            line.put_some("alarm", head.alarm.and_then(time_text));
            if !head.logs.is_empty() {
                line.put("logs", &head.logs);
            }
            line.put_some("entries", head.entries.filter(|count| *count > 0));
            match &head.state {
                Encoded::Json(json) => line.json("state", json),
                Encoded::Bytes(bytes) => line.put("bytes", BASE64_STANDARD.encode(bytes)),
            }
        }
        Piece::Content(Content::Timer(timer)) => {
            line.put(if timer.is_task { "task" } else { "timer" }, &timer.method);
            if timer.to_kind != id.kind || timer.to_key != id.key {
                line.put("to_kind", &timer.to_kind);
                line.put("to_key", &timer.to_key);
            }
            line.put_some("at", time_text(timer.at));
            line.put_some("name", timer.name.as_ref());
            line.put_some("keep_output_ms", timer.keep_output_ms);
            line.json("args", &timer.args);
        }
        Piece::Content(Content::Entry(entry)) => {
            line.put(if entry.collection().is_log { "log" } else { "map" }, &entry.name);
            line.put_some("number", entry.place.as_number());
            line.put_some("entry_key", entry.place.as_key());
            line.json("value", &entry.value);
        }
    }
    line.0 + "}\n"
}

/// Why a line cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadLine {
    #[error("expected one whole JSON object on each line; it ends too early")]
    CutOff,
    #[error("expected one whole JSON object on each line; this is another JSON value")]
    NoObject,
    #[error("expected one whole JSON object on each line; see column {column}")]
    Syntax { column: usize },
    #[error("expected one of the fields state, bytes, log, map, timer and task")]
    UnknownSort,
    #[error("{0}: it is missing")]
    Missing(&'static str),
    #[error("{field}: expected {expected}")]
    Wrong { field: &'static str, expected: &'static str },
    #[error("bytes: it is not Base64: {0}")]
    Base64(base64::DecodeError),
    #[error("{0:?}: such a line has no such field")]
    UnknownField(String),
}

/// The fields of a line that have not been taken yet.
struct Fields<'a>(BTreeMap<String, &'a RawValue>);

fn required<T>(field: &'static str, value: Option<T>) -> Result<T, BadLine> {
    value.ok_or(BadLine::Missing(field))
}

impl Fields<'_> {
    /// A user's value, which may be `null`.
    fn json(&mut self, field: &str) -> Option<Arc<str>> {
        self.0.remove(field).map(|value| value.get().into())
    }

    /// One of our own fields. `null` counts as missing, since that is what SQL makes of an empty column.
    fn take<T: DeserializeOwned>(&mut self, field: &'static str, expected: &'static str) -> Result<Option<T>, BadLine> {
        let Some(value) = self.0.remove(field) else { return Ok(None) };
        serde_json::from_str(value.get()).map_err(|_| BadLine::Wrong { field, expected })
    }

    fn text(&mut self, field: &'static str) -> Result<Option<Arc<str>>, BadLine> {
        self.take(field, "a string")
    }

    fn number<T: DeserializeOwned>(&mut self, field: &'static str) -> Result<Option<T>, BadLine> {
        self.take(field, "a whole number that is not negative")
    }

    fn time(&mut self, field: &'static str) -> Result<Option<i64>, BadLine> {
        let time =
            self.take::<DateTime<chrono::FixedOffset>>(field, "a time with its zone, as in 2027-01-31T09:00:00Z")?;
        Ok(time.map(|time| time.timestamp_millis()))
    }

    fn head(&mut self, id: ObjectId, state: Encoded) -> Result<Piece, BadLine> {
        Ok(Piece::Head(Head {
            id,
            version: self.number("version")?.unwrap_or(1),
            changed: self.time("changed")?,
            state,
            alarm: self.time("alarm")?,
            logs: self.take::<Logs>("logs", "an object with the last number of each log")?.unwrap_or_default(),
            entries: self.number("entries")?,
        }))
    }

    fn entry(&mut self, name: Arc<str>, place: Place) -> Result<Piece, BadLine> {
        let value = required("value", self.json("value"))?;
        Ok(Piece::Content(Content::Entry(Entry { name, place, value })))
    }

    fn timer(&mut self, sender: &ObjectId, method: Arc<str>, is_task: bool) -> Result<Piece, BadLine> {
        Ok(Piece::Content(Content::Timer(Timer {
            to_kind: self.text("to_kind")?.unwrap_or_else(|| Arc::clone(&sender.kind)),
            to_key: self.text("to_key")?.unwrap_or_else(|| Arc::clone(&sender.key)),
            method,
            is_task,
            args: self.json("args").unwrap_or_else(|| "[]".into()),
            at: required("at", self.time("at")?)?,
            name: self.text("name")?,
            keep_output_ms: self.number("keep_output_ms")?,
        })))
    }

    fn piece(&mut self, id: &ObjectId) -> Result<Piece, BadLine> {
        if let Some(json) = self.json("state") {
            self.head(id.clone(), Encoded::Json(json))
        } else if let Some(text) = self.text("bytes")? {
            let bytes = BASE64_STANDARD.decode(&*text).map_err(BadLine::Base64)?;
            self.head(id.clone(), Encoded::Bytes(bytes.into()))
        } else if let Some(log) = self.text("log")? {
            let number = required("number", self.number("number")?)?;
            self.entry(log, Place::number(number))
        } else if let Some(map) = self.text("map")? {
            let key = required("entry_key", self.text("entry_key")?)?;
            self.entry(map, Place::key(&key))
        } else if let Some(method) = self.text("timer")? {
            self.timer(id, method, false)
        } else if let Some(task) = self.text("task")? {
            self.timer(id, task, true)
        } else {
            Err(BadLine::UnknownSort)
        }
    }
}

/// Reads a line. Returns the object that it is about, and its piece.
pub(super) fn read(line: &str) -> Result<(ObjectId, Piece), BadLine> {
    let malformed = |error: serde_json::Error| match error.classify() {
        Category::Eof => BadLine::CutOff,
        Category::Data => BadLine::NoObject,
        Category::Syntax | Category::Io => BadLine::Syntax { column: error.column() },
    };
    let mut fields = Fields(serde_json::from_str(line).map_err(malformed)?);

    let kind = required("kind", fields.text("kind")?)?;
    let key = required("key", fields.text("key")?)?;
    let id = ObjectId { kind, key };
    let piece = fields.piece(&id)?;

    match fields.0.first_key_value() {
        Some((field, _)) => Err(BadLine::UnknownField(field.clone())),
        None => Ok((id, piece)),
    }
}
