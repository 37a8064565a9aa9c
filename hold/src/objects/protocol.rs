//! Parses the application's lines on the connection for objects. docs/internals/holder.md describes each field.

use super::ends::{self, Completed, CompletedFields, TriedFields};
use crate::protocol::{Numbered, Reply, read};
use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_objects_calls::{
    Call as MethodCall, Declaration, Derived, Figures, Follow, InstanceChange, LongTurn, Operated, OutputRead, Query,
    StepEnds, TaskDefinition, Tried, WhichTask,
};
use leasehold_objects_storage::entries::{self, Changes, Collection, EntryChanges, Position, Range};
use leasehold_objects_storage::tables::Violation;
use leasehold_objects_storage::{
    Change, Commit, Draft, Encoded, Error, ErrorReport, NewOutput, ObjectId, Outgoing, Row, RowStep,
};
use serde::{Deserialize, Deserializer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The most bytes in one line, without its newline. A state and a result of the largest size fit, even with the most
/// costly JSON escaping.
pub(crate) const MAX_LINE: usize = 32 << 20;

/// A line of the application.
#[derive(Debug)]
pub(crate) enum Request {
    /// A request to the database for one object.
    Call {
        id: ObjectId,
        /// The epoch under which the application has the object's shard.
        epoch: u64,
        /// Whether the application says that the objects of this kind are documents.
        is_document: bool,
        call: Call,
    },
    Alarms {
        kind: Arc<str>,
        max: u32,
    },
    AlarmDone {
        id: ObjectId,
        epoch: u64,
        /// Set if the alarm has failed. Its text is empty if the client gives no reason.
        error: Option<ErrorReport>,
        /// Whether the callback ran to its end. A client may leave that out.
        finished: Option<bool>,
    },
    /// Confirms the `drop_cache` with this number.
    CacheDropped(u64),
    /// A request for the owner of an object, wherever that is. If the request comes from an attempt of a task, the
    /// second value is that attempt's number.
    Ask(Ask, Option<u64>),
    /// Cancels the `Ask` that had this line number. Only reads can be cancelled.
    Abandon(u64),
    /// An HTTP request that another process has sent to the application's port, and that the holder must answer.
    Serve {
        proof: String,
        body: String,
    },
    /// How the run with this number has ended, and when its method began.
    Ran(u64, Option<Instant>, Result<Arc<str>, Error>),
    /// A local call has ended without a commit, and needs no answer.
    Called(ObjectId, Box<Tried>),
    /// The state for the `peek` with this number.
    Peeked(u64, Option<Encoded>),
    /// The tables of a kind.
    Tables(Arc<str>, Vec<Declaration>),
    /// The rows for the `derive` with this number.
    Derived(u64, Vec<Derived>),
    /// The complete list of the turns that have been running for a long time. It replaces the previous list.
    LongTurns(Vec<LongTurn>),
    /// How blocks and the steps of live objects have ended since the last such line, and which instances have changed.
    Figures(Figures),
    /// A task that the application can run.
    Task(TaskDefinition),
    /// A call by the attempt with this number.
    AttemptCall {
        attempt: u64,
        method: Arc<str>,
        args: Arc<str>,
        trace: Option<Arc<str>>,
    },
    /// Items for the output of the attempt with this number.
    Emit {
        attempt: u64,
        items: Vec<Arc<str>>,
    },
    /// How the function of the attempt with this number has ended.
    AttemptDone {
        attempt: u64,
        ended: Result<Arc<str>, Error>,
        has_lost_slots: bool,
    },
    /// The milliseconds that attempts and runs have used since the last such line, by their numbers.
    TimeUsed {
        attempts: Vec<(u64, u64)>,
        runs: Vec<(u64, u64)>,
    },
    /// A type of line that this holder does not know, from a newer client. It is ignored.
    Unknown,
}

#[derive(Debug)]
pub(crate) enum Ask {
    Call(MethodCall),
    Query(ObjectId, Query, Duration),
    Keys { kind: Arc<str>, after: Option<Arc<str>>, limit: u32, timeout: Duration },
}

#[derive(Debug)]
pub(crate) enum Call {
    Load {
        /// Whether the answer must say if the object is a document that was deleted.
        of_document: bool,
    },
    /// The result under an idempotency key. `request_line` is the HTTP method and path that the key belongs to.
    Result {
        key: Arc<str>,
        request_line: Option<String>,
    },
    Entries(Range, Changes),
    /// Carries out the operation with this number.
    Operate(u64),
    /// A commit, with its entries and messages, and the runs that it completes.
    Commit {
        commit: Commit,
        draft: Box<Draft>,
        runs: Vec<Completed>,
        request_line: Option<String>,
    },
}

type ChangeList = Vec<(Position, Option<Arc<str>>)>;

#[derive(Deserialize)]
struct ChangedEntries {
    log: Option<Arc<str>>,
    map: Option<Arc<str>>,
    #[serde(default)]
    last: u64,
    changes: ChangeList,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Type {
    Load,
    Result,
    Commit,
    Alarms,
    AlarmDone,
    CacheDropped,
    Entries,
    Call,
    Read,
    Page,
    Follow,
    Abandon,
    Serve,
    Ran,
    Called,
    Peeked,
    Tables,
    Derived,
    Operate,
    LongTurns,
    Figures,
    Keys,
    Task,
    AttemptCall,
    Emit,
    AttemptDone,
    TimeUsed,
    #[serde(other)]
    Unknown,
}

/// The fields of all types, so that a large line is parsed once.
#[derive(Deserialize)]
struct Fields {
    r#type: Type,
    line: Option<u64>,
    #[serde(default)]
    kind: Arc<str>,
    key: Option<Arc<str>>,
    epoch: Option<u64>,
    version: Option<u64>,
    base: Option<String>,
    json: Option<Arc<str>>,
    bytes: Option<String>,
    #[serde(default, deserialize_with = "present")]
    alarm: Option<Option<i64>>,
    #[serde(default)]
    delete: bool,
    #[serde(default)]
    erase: bool,
    #[serde(default)]
    document: bool,
    idempotency_key: Option<Arc<str>>,
    request_line: Option<String>,
    result: Option<Arc<str>>,
    max: Option<u32>,
    drop: Option<u64>,
    #[serde(default)]
    failed: bool,
    error: Option<String>,
    #[serde(default)]
    causes: Vec<String>,
    traceback: Option<String>,
    finished: Option<bool>,
    entries: Option<Vec<ChangedEntries>>,
    sends: Option<Vec<Outgoing>>,
    cancels: Option<Vec<Arc<str>>>,
    runs: Option<Vec<CompletedFields>>,
    tried: Option<Box<TriedFields>>,
    rows: Option<Vec<RowStep>>,
    tables: Option<Vec<Declaration>>,
    results: Option<Vec<Derived>>,
    violation: Option<Box<Violation>>,
    log: Option<Arc<str>>,
    map: Option<Arc<str>>,
    only: Option<Position>,
    after: Option<Position>,
    before: Option<Position>,
    reverse: Option<bool>,
    limit: Option<u32>,
    keys_only: Option<bool>,
    changes: Option<ChangeList>,
    method: Option<Arc<str>>,
    args: Option<Arc<str>>,
    timeout_ms: Option<u64>,
    holds: Option<bool>,
    background: Option<bool>,
    trace: Option<Arc<str>>,
    seen: Option<String>,
    #[serde(default)]
    cached: bool,
    cursor: Option<String>,
    last: Option<u32>,
    wait: Option<bool>,
    request: Option<u64>,
    proof: Option<String>,
    body: Option<String>,
    run: Option<u64>,
    outcome: Option<Arc<str>>,
    #[serde(default, rename = "elapsed_us", deserialize_with = "microseconds_ago")]
    began: Option<Instant>,
    code: Option<String>,
    message: Option<String>,
    turns: Option<Vec<LongTurn>>,
    #[serde(default)]
    ends: Vec<StepEnds>,
    #[serde(default)]
    live: Vec<InstanceChange>,
    #[serde(default)]
    live_kinds: Vec<Arc<str>>,
    task: Option<Arc<str>>,
    tries: Option<u32>,
    then: Option<Arc<str>>,
    on_failure: Option<Arc<str>>,
    attempt: Option<u64>,
    keep_output_ms: Option<i64>,
    outputs: Option<Vec<NewOutput>>,
    output: Option<WhichTask>,
    items: Option<Vec<Arc<str>>>,
    #[serde(default)]
    lost_slots: bool,
    #[serde(default)]
    attempt_ms: Vec<(u64, u64)>,
    #[serde(default)]
    run_ms: Vec<(u64, u64)>,
}

/// Distinguishes `null`, which becomes `Some(None)`, from a field that is left out.
fn present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Option<i64>>, D::Error> {
    Option::deserialize(value).map(Some)
}

/// Reads an instant that is given as "so many microseconds ago". The application cannot send an absolute time, because
/// it has another clock.
pub(super) fn microseconds_ago<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Instant>, D::Error> {
    Ok(Option::deserialize(value)?.and_then(|age| Instant::now().checked_sub(Duration::from_micros(age))))
}

/// The name of a field that a line lacks.
#[derive(Clone, Copy)]
pub(super) struct Missing(&'static str);

impl From<Missing> for String {
    fn from(Missing(field): Missing) -> Self {
        format!("{field}: it is missing")
    }
}

pub(super) fn required<T>(field: &'static str, value: Option<T>) -> Result<T, Missing> {
    value.ok_or(Missing(field))
}

/// Parses a line, and also returns its number if it has one. With a number, an error fails only that request.
pub(crate) fn parse(line: &[u8]) -> (Option<u64>, Result<Request, String>) {
    match read::<Fields>(line) {
        Ok(fields) => (fields.line, fields.request()),
        Err(why) => (read::<Numbered>(line).ok().map(|it| it.line), Err(why)),
    }
}

impl Fields {
    fn request(mut self) -> Result<Request, String> {
        // These results are unwrapped only by the types that need them, so that no other type fails for a missing
        // field.
        let id = required("key", self.key.clone()).map(|key| ObjectId { kind: self.kind.clone(), key });
        let line = required("line", self.line);
        let epoch = required("epoch", self.epoch);
        let timeout = line.and(required("timeout_ms", self.timeout_ms)).map(Duration::from_millis);
        let is_document = self.document;
        let ask = move |ask| Ok(Request::Ask(ask, self.attempt));

        // The requests to the database give a `Call`. All others return at once.
        let call = match self.r#type {
            Type::Alarms => return Ok(Request::Alarms { kind: self.kind, max: required("max", self.max)? }),
            Type::AlarmDone => {
                let error = self.failed.then(|| self.report());
                return Ok(Request::AlarmDone { id: id?, epoch: epoch?, error, finished: self.finished });
            }
            Type::CacheDropped => return Ok(Request::CacheDropped(required("drop", self.drop)?)),
            Type::Unknown => return Ok(Request::Unknown),
            Type::Call => return ask(self.call(id?, timeout?)?),
            Type::Read => return ask(Ask::Query(id?, Query::State { seen: self.seen, cached: self.cached }, timeout?)),
            Type::Page => return ask(Ask::Query(id?, Query::Page(self.range()), timeout?)),
            Type::Follow => return ask(Ask::Query(id?, self.follow()?, timeout?)),
            Type::Abandon => return Ok(Request::Abandon(required("request", self.request)?)),
            Type::Serve => {
                let proof = required("proof", self.proof)?;
                let body = required("body", self.body)?;
                line?;
                return Ok(Request::Serve { proof, body });
            }
            Type::Ran => return Ok(Request::Ran(required("run", self.run)?, self.began, self.ended()?)),
            Type::Called => {
                let tried = required("tried", self.tried)?.tried(required("method", self.method)?, timeout?)?;
                return Ok(Request::Called(id?, tried));
            }
            Type::Keys => return ask(self.keys(timeout?)?),
            Type::Task => return Ok(Request::Task(self.task()?)),
            Type::AttemptCall => {
                let method = required("method", self.method)?;
                let args = required("args", self.args)?;
                let attempt = required("attempt", self.attempt)?;
                line?;
                return Ok(Request::AttemptCall { attempt, method, args, trace: self.trace });
            }
            Type::Emit => {
                let attempt = required("attempt", self.attempt)?;
                let items = required("items", self.items)?;
                return Ok(Request::Emit { attempt, items });
            }
            Type::AttemptDone => {
                let attempt = required("attempt", self.attempt)?;
                let has_lost_slots = self.lost_slots;
                return Ok(Request::AttemptDone { attempt, ended: self.ended()?, has_lost_slots });
            }
            Type::TimeUsed => return Ok(Request::TimeUsed { attempts: self.attempt_ms, runs: self.run_ms }),
            Type::Entries => {
                let range = self.range();
                let changed = self.changes.unwrap_or_default();
                let changed = range.checked().and_then(|span| changes(&span.of, changed));
                Call::Entries(range, changed.map_err(|why| why.to_string())?)
            }
            Type::Peeked => return Ok(Request::Peeked(required("run", self.run)?, self.state()?)),
            Type::Tables => return Ok(Request::Tables(self.kind, required("tables", self.tables)?)),
            Type::Derived => {
                return Ok(Request::Derived(required("run", self.run)?, required("results", self.results)?));
            }
            Type::LongTurns => return Ok(Request::LongTurns(required("turns", self.turns)?)),
            Type::Figures => {
                return Ok(Request::Figures(Figures { ends: self.ends, live: self.live, live_kinds: self.live_kinds }));
            }
            Type::Operate => Call::Operate(required("run", self.run)?),
            Type::Load => Call::Load { of_document: is_document },
            Type::Result => Call::Result {
                key: required("idempotency_key", self.idempotency_key)?,
                request_line: self.request_line,
            },
            Type::Commit => {
                let draft = Box::new(self.draft().map_err(|why| why.to_string())?);
                let runs = self.runs.take().into_iter().flatten().map(CompletedFields::completed);
                let runs = runs.collect::<Result<_, _>>()?;
                let request_line = self.request_line.take();
                Call::Commit { commit: self.commit(id.clone()?)?, draft, runs, request_line }
            }
        };

        let request = Request::Call { id: id?, epoch: epoch?, is_document, call };
        line?;
        Ok(request)
    }

    fn call(self, to: ObjectId, timeout: Duration) -> Result<Ask, String> {
        let method = required("method", self.method)?;
        let tried = self.tried.map(|it| it.tried(Arc::clone(&method), timeout)).transpose()?;
        Ok(Ask::Call(MethodCall {
            to,
            method,
            args: required("args", self.args)?,
            idempotency_key: self.idempotency_key,
            timeout,
            holds: self.holds.unwrap_or(false),
            is_background: self.background.unwrap_or(false),
            trace: self.trace,
            tried,
        }))
    }

    fn follow(self) -> Result<Query, String> {
        let cursor = self.cursor;
        let wait = self.wait.unwrap_or(false);
        Ok(match self.output {
            Some(task) => Query::Output(OutputRead { task, definition: self.task, cursor, wait }),
            None => Query::Follow(Follow { log: required("log", self.log)?, cursor, last: self.last, wait }),
        })
    }

    fn report(&self) -> ErrorReport {
        ErrorReport::new(self.error.as_deref().unwrap_or_default(), &self.causes, self.traceback.as_deref())
    }

    fn ended(self) -> Result<Result<Arc<str>, Error>, Missing> {
        ends::ended(self.outcome, self.violation, self.code, self.message)
    }

    fn keys(self, timeout: Duration) -> Result<Ask, String> {
        let after = match self.after {
            None => None,
            Some(Position::Key(key)) => Some(key),
            Some(Position::Number(_)) => return Err("after: expected a key".to_owned()),
        };
        Ok(Ask::Keys { kind: self.kind, after, limit: required("limit", self.limit)?, timeout })
    }

    fn task(self) -> Result<TaskDefinition, String> {
        Ok(TaskDefinition {
            kind: self.kind,
            task: required("task", self.task)?,
            tries: required("tries", self.tries)?,
            timeout_ms: required("timeout_ms", self.timeout_ms)?,
            limit: required("limit", self.limit)?,
            then: self.then,
            on_failure: self.on_failure,
            keep_output_ms: self.keep_output_ms,
        })
    }

    fn range(&mut self) -> Range {
        Range {
            log: self.log.take(),
            map: self.map.take(),
            only: self.only.take(),
            after: self.after.take(),
            before: self.before.take(),
            reverse: self.reverse.unwrap_or(false),
            limit: self.limit.unwrap_or(0),
            keys_only: self.keys_only.unwrap_or(false),
        }
    }

    fn draft(&mut self) -> Result<Draft, Error> {
        let mut entries = Vec::new();
        for changed in self.entries.take().unwrap_or_default() {
            let of = entries::collection(changed.log, changed.map)?;
            let changes = changes(&of, changed.changes)?;
            let highest = changes.last_key_value().and_then(|(place, _)| place.as_number()).unwrap_or(0);
            if !(highest..=i64::MAX.cast_unsigned()).contains(&changed.last) {
                return Err(Error::InvalidField(format!("last: {}; expected {highest} or more", changed.last)));
            }
            entries.push(EntryChanges { of, last: changed.last, changes });
        }

        Ok(Draft {
            entries,
            sends: self.sends.take().unwrap_or_default(),
            cancels: self.cancels.take().unwrap_or_default(),
            outputs: self.outputs.take().unwrap_or_default(),
            rows: self.rows.take().unwrap_or_default(),
        })
    }

    fn state(&mut self) -> Result<Option<Encoded>, String> {
        let bytes = self.bytes.take().map(|it| BASE64_STANDARD.decode(it)).transpose();
        let bytes = bytes.map_err(|why| format!("bytes: it is not Base64: {why}"))?;
        match (self.json.take(), bytes) {
            (Some(_), Some(_)) => Err("bytes: a state is json or bytes, not both".to_owned()),
            (Some(json), None) => Ok(Some(Encoded::Json(json))),
            (None, Some(bytes)) => Ok(Some(Encoded::Bytes(bytes.into()))),
            (None, None) => Ok(None),
        }
    }

    fn commit(mut self, id: ObjectId) -> Result<Commit, String> {
        let change = match (self.state()?, self.alarm) {
            _ if self.delete => Change::Delete,
            (None, None) => Change::Keep,
            (state, alarm) => Change::Save { state, alarm },
        };
        let result = match (self.idempotency_key, self.result) {
            (None, None) => None,
            (key, result) => Some((required("idempotency_key", key)?, required("result", result)?)),
        };
        let base = self.base.map(|it| it.parse()).transpose().map_err(|why| format!("base: {why}"))?;

        let version = required("version", self.version)?;
        if version >= i64::MAX.cast_unsigned() {
            return Err(format!("version: {version} is too large"));
        }
        Ok(Commit { base, result, erases: self.erase, ..Commit::new(id, version, change) })
    }
}

fn changes(of: &Collection, list: ChangeList) -> Result<Changes, Error> {
    list.into_iter().map(|(position, value)| Ok((position.place("changes", of)?, value))).collect()
}

/// The fields `json` and `bytes` of a line that has `state`.
pub(super) fn state_fields(state: Option<Encoded>) -> (Option<Arc<str>>, Option<String>) {
    match state {
        Some(Encoded::Json(json)) => (Some(json), None),
        Some(Encoded::Bytes(bytes)) => (None, Some(BASE64_STANDARD.encode(bytes))),
        None => (None, None),
    }
}

/// The answer to a `load`.
pub(super) fn loaded(to: u64, row: Row, deleted: bool) -> Reply {
    object(to, Operated { row, is_replaced: false }, deleted)
}

/// The answer to an `operate`.
pub(super) fn operated(to: u64, operated: Operated) -> Reply {
    object(to, operated, false)
}

fn object(to: u64, Operated { row, is_replaced }: Operated, deleted: bool) -> Reply {
    let Row { version, state, alarm, logs, stamp } = row;
    let (json, bytes) = state_fields(state);
    Reply::Object {
        to,
        version,
        stamp: stamp.map(|it| it.to_string()),
        json,
        bytes,
        alarm,
        logs,
        deleted,
        replaced: is_replaced,
    }
}
