//! The JSON that a caller and an owner exchange at the reserved path. During a rollout they may be of different
//! releases, so each must understand what the other sends.
//!
//! An HTTP body is one [`Request`], or a *bundle*: an array of requests, which gets an array of responses. A *delivery*
//! is a request to run a stored message. Its *successors* are the next messages from the same sender to the same
//! receiver.

use crate::import::{Import, Part};
use crate::local::CallId;
use crate::{
    EndCounts, LastError, LiveStatus, LiveSummary, MethodStatistics, Room, RoomSelection, RowsVerdict, Sort, Subject,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_model::ExecutorId;
use leasehold_objects_storage::entries::{Listing, Range};
use leasehold_objects_storage::error::Facts;
use leasehold_objects_storage::tables::{TableName, Violation};
use leasehold_objects_storage::{Encoded, Error, ErrorReport, ObjectId, TaskId, unix_ms};
use leasehold_persistence::objects::messages::{Message, NewMessage, Pair};
use leasehold_persistence::objects::outputs::Offset;
use leasehold_persistence::objects::tasks::TaskChange;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The content type of requests and responses. It is not `application/json`, so that a framework's body parser leaves
/// the body alone.
pub const CONTENT_TYPE: &str = "application/x-leasehold";
/// The largest body of a request. The largest arguments fit, however they are escaped.
pub const MAX_REQUEST_BYTES: usize = 4 << 20;
/// The largest body of a response. The largest state or page fits, however it is escaped.
pub(crate) const MAX_RESPONSE_BYTES: usize = 24 << 20;
/// The most requests in one bundle.
pub(crate) const MAX_BUNDLED: usize = 64;
/// How far the clocks of a caller, an owner and the database may differ.
pub(crate) const CLOCK_MARGIN: Duration = Duration::from_secs(300);
/// The longest that an owner delays its answer to a query that waits for a change.
pub(crate) const LONG_POLL: Duration = Duration::from_secs(20);

/// How much earlier the owner's deadline is than that of a caller who waits for `time`. The refusal of a call that is still
/// queued then arrives in time, and the caller knows that the call has not run.
pub(crate) fn margin(time: Duration) -> Duration {
    (time / 10).min(Duration::from_millis(250))
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    /// A random id, which is the same in each attempt. The response repeats it.
    pub id: Arc<str>,
    /// In Unix milliseconds. After this time, owners refuse the request, and the database refuses a commit under `id`.
    pub expires: i64,
    /// How long the caller waits for the answer to this attempt.
    pub within_ms: u64,
    /// The deadline of a call, in Unix milliseconds. Unlike `within_ms`, it counts the time for which the request has
    /// waited on its way. A caller whose clock may be behind the owner's does not give it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin_by: Option<i64>,
    pub kind: Arc<str>,
    pub key: Arc<str>,
    pub wants: Wants,
    /// How many successors a delivery may consume too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successors: Option<u32>,
    /// For a delivery: the shard that has the message's row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender_shard: Option<u32>,
    /// For the first attempt to deliver a new message: what its row has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Box<MessageCopy>>,
    /// Set if the caller is a task. The owner then measures the method's time, and keeps it under this random number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<u64>,
    /// Set in each delivery. An owner of 0.1.7 gives [`Answer::Failed`] only then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_evidence: bool,
}

/// What a request asks the owner to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Wants {
    Call {
        method: Arc<str>,
        args: Arc<str>,
        idempotency_key: Option<Arc<str>>,
        /// Whether an earlier attempt has gone unanswered.
        is_repeat: bool,
        /// Whether the caller holds a shard. See [`Call::holds`](crate::Call::holds).
        holds: bool,
        /// See [`Call::is_background`](crate::Call::is_background).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_background: bool,
        trace: Option<Arc<str>>,
    },
    /// A call by an attempt of a task. The owner runs it only if that attempt is still the current one.
    AttemptCall {
        attempt: AttemptId,
        method: Arc<str>,
        args: Arc<str>,
        is_repeat: bool,
        trace: Option<Arc<str>>,
    },
    Emit(Emit),
    /// How long the method of the call with this [`Request::timing`] has run so far.
    MethodTime(u64),
    /// Tells the owner that the attempt is still running.
    Heartbeat(AttemptId),
    /// Tells the owner that the attempt has stored its end.
    AttemptEnd {
        attempt: AttemptId,
        remainder: Remainder,
    },
    /// Runs the message with this id. The owner reads it from the database, unless it can use [`Request::copy`].
    Delivery(i64),
    /// Fetches the response that a bundle has left for later under this number. See [`Response::later`].
    Collect(u64),
    Query(Query),
    Operation(Operation),
    /// Stores a part of a large object, where nobody sees it yet.
    Stage(Part),
    /// Stores an object in the place of the present one.
    Import(Import),
    /// Asks which of these states need a migration. The request's key only selects an executor.
    WouldMigrate(Arc<[String]>),
    /// Runs a method as a migration: behind callers, and only on an object that is stored.
    MigrateBy {
        method: Arc<str>,
        args: Arc<str>,
    },
    /// Compares the object's rows in a derived table with its state. With `fills`, the owner also corrects them.
    Rows {
        table: TableName,
        fills: bool,
    },
    /// Asks for the turn that has the object now, if that turn is a long one.
    Turn,
    /// Asks for the statistics of each method. The request's object only selects an executor.
    Statistics,
    /// Asks how each subject has ended lately. The request's object only selects an executor.
    Ends,
    /// Asks for the last errors of a subject. Otherwise it is like `Ends`.
    LastErrors(SubjectName),
    /// Asks for the live objects of the executor that the request's object selects.
    LiveSummary,
    /// Asks for the object's connections, and why its last instance has ended.
    LiveStatus,
    /// Lists live objects of the executor that the request's object selects. Owners of 0.1.7 do not know it.
    Rooms(RoomSelection),
    /// An operator's retry of a method of the kind, or of its alarms if `method` is `None`. The request's key only
    /// selects an executor.
    Retry {
        method: Option<Arc<str>>,
        /// `true` ends the pauses of that executor's failing messages. `false` ends the pause of the circuit breaker.
        messages: bool,
    },
}

/// A message as its sender has stored it. The request names its receiver.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MessageCopy {
    from_kind: Arc<str>,
    from_key: Arc<str>,
    method: Arc<str>,
    args: Arc<str>,
    due: i64,
    trace: Option<Arc<str>>,
}

impl MessageCopy {
    pub fn of(from: &ObjectId, message: &NewMessage) -> Self {
        let NewMessage { method, args, due, trace, .. } = message.clone();
        Self { from_kind: from.kind.clone(), from_key: from.key.clone(), method, args, due, trace }
    }

    /// The message as a read of its row would give it.
    pub fn into_message(self, sender_shard: u32, to: ObjectId) -> Message {
        let Self { from_kind, from_key, method, args, due, trace } = self;
        let pair = Pair { shard: sender_shard, from: ObjectId { kind: from_kind, key: from_key }, to };
        Message { pair, method, args: Ok(args), due, is_timer: false, name: None, trace, marks: 0 }
    }
}

/// A [`Subject`] as it travels. Blocks and live steps travel as methods, with a prefix that no method's name can have.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SubjectName {
    is_task: bool,
    kind: Arc<str>,
    name: Arc<str>,
}

const BLOCK_PREFIX: &str = "block:";
const LIVE_PREFIX: &str = "live:";

impl From<Subject> for SubjectName {
    fn from(Subject { sort, kind, name }: Subject) -> Self {
        let name = match sort {
            Sort::Method | Sort::Task => name,
            Sort::Block => format!("{BLOCK_PREFIX}{name}").into(),
            Sort::Live => format!("{LIVE_PREFIX}{name}").into(),
        };
        Self { is_task: sort == Sort::Task, kind, name }
    }
}

impl From<SubjectName> for Subject {
    fn from(SubjectName { is_task, kind, name }: SubjectName) -> Self {
        if let Some(name) = name.strip_prefix(BLOCK_PREFIX) {
            return Self { sort: Sort::Block, kind, name: name.into() };
        }
        if let Some(name) = name.strip_prefix(LIVE_PREFIX) {
            return Self { sort: Sort::Live, kind, name: name.into() };
        }
        Self { sort: if is_task { Sort::Task } else { Sort::Method }, kind, name }
    }
}

/// Identifies one attempt of a task in the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct AttemptId {
    pub task: i64,
    pub token: i64,
}

/// Items for the output of a task. `after` fixes their positions, so a repeated request stores nothing twice.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Emit {
    pub attempt: AttemptId,
    pub after: Offset,
    pub items: Arc<[Arc<str>]>,
}

/// The work that is left when an attempt has ended: the task itself if it runs again, or the timer that delivers its
/// result.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Remainder {
    /// The earliest time at which that work is due, in Unix milliseconds. `None` if nothing is left.
    pub time: Option<i64>,
    /// Whether that work may be failing, so that `status` has to show it.
    pub may_fail: bool,
}

impl Remainder {
    pub const fn after(change: &TaskChange) -> Self {
        Self { time: change.time(), may_fail: matches!(change, TaskChange::Record { failures: 1.., .. }) }
    }

    /// For when it is not known what is left. Any work may be due from `time` on.
    pub const fn unknown(time: i64) -> Self {
        Self { time: Some(time), may_fail: true }
    }
}

/// An operator's change of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Removes its row, alarm, entries, timers, results and outcomes.
    Delete,
    /// Clears its alarm.
    DropAlarm,
    /// Removes the message, timer or task with this id, which the object has sent or has rejected.
    DropMessage(i64),
    /// Runs the message, timer or task with this id now, which the object has sent and which fails, or which it has
    /// rejected.
    RetryMessage(i64),
    /// Replaces the running attempts of its tasks. That uses no try.
    RestartTasks,
    /// Stores its state as the owner's code reads it, if that differs.
    Migrate,
}

/// A turn that has run for a second or more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningTurn {
    /// How long it has run, in milliseconds.
    pub ms: u64,
    /// How many turns wait for it.
    #[serde(default)]
    pub waiting: u64,
    /// Its method. `None` if the turn is a block of the user's code.
    pub method: Option<Arc<str>>,
}

/// A read of an object, from any process.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// Its state.
    State {
        /// The [tag](State::tag) of an earlier answer. If it is given, the owner waits a while for the state to change.
        seen: Option<String>,
        /// Whether the owner may answer from its memory.
        #[serde(default)]
        cached: bool,
    },
    /// Some of its entries.
    Page(Range),
    /// What was appended to one of its logs.
    Follow(Follow),
    /// What was added to the output of one of its tasks.
    Output(OutputRead),
    /// Keys of its kind. The object's own key only selects an executor.
    Keys {
        /// The last key of the page before.
        after: Option<Arc<str>>,
        /// The most keys.
        limit: u32,
    },
}

/// See [`Query::Follow`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Follow {
    /// The log's name.
    pub log: Arc<str>,
    /// What the follower has seen.
    pub cursor: Option<String>,
    /// Without a cursor: how many of the last entries to begin with. `None` begins with the oldest entry.
    pub last: Option<u32>,
    /// Whether the owner waits a while for an entry if there is no new one.
    pub wait: bool,
}

/// See [`Query::Output`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OutputRead {
    /// The task. If it is given by name and there is a cursor, the cursor's task is read instead.
    pub task: WhichTask,
    /// The name of the reader's definition. `None` reads the output of any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<Arc<str>>,
    /// What the reader has seen. `None`: it begins with the latest attempt.
    pub cursor: Option<String>,
    /// Whether the owner waits a while for an event if there is no new one.
    pub wait: bool,
}

/// One of the tasks of an object.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WhichTask {
    /// The one with this id.
    Id(TaskId),
    /// The one that was last started under this name.
    Name(Arc<str>),
}

/// What an owner has done.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Answers a call with the text of an [`Outcome`](crate::Outcome).
    Outcome(Arc<str>),
    /// Answers a task's call with the text of its outcome, and the time that the method itself took.
    TimedOutcome(Arc<str>, Duration),
    /// How long the method of a task's call has run so far.
    MethodTime(Duration),
    /// The message has been consumed, now or earlier.
    Delivered,
    /// The message has been consumed, and so have successors that were sent at these times.
    DeliveredWith(Vec<i64>),
    /// The message has failed in the executor of this name, and stays.
    Failed(String, Box<ErrorReport>),
    /// Answers [`Query::State`].
    State(State),
    /// Answers [`Query::Page`].
    Entries(Listing),
    /// Answers [`Query::Follow`] and [`Query::Output`]. In an output, events other than items have the number 0.
    Appended(Appended),
    /// Answers [`Query::Keys`].
    Keys(Vec<Arc<str>>),
    /// Confirms the heartbeat, the items or the end of an attempt, or a staged part.
    Heard,
    /// Answers an [`Operation`]: whether the row, the alarm or the message existed. For an import: whether it is stored.
    Operated(bool),
    /// How the object's rows compare with its state.
    Rows(RowsVerdict),
    /// The object's long turn, if it has one.
    Turn(Option<RunningTurn>),
    /// The executor that answers, and the statistics of each method that it has run.
    Statistics(ExecutorId, Vec<MethodStatistics>),
    /// The executor that answers, and how each subject has ended there in the last ten minutes.
    Ends(ExecutorId, Vec<(SubjectName, EndCounts)>),
    /// The executor that answers, and its last errors of one subject.
    LastErrors(ExecutorId, Vec<LastError>),
    /// The executor that answers, and its live objects.
    LiveSummary(ExecutorId, LiveSummary),
    /// What the owner knows of one live object.
    LiveStatus(LiveStatus),
    /// The executor that answers, and the selected ones of its live objects.
    Rooms(ExecutorId, Vec<Room>),
}

/// A committed state, as JSON or as bytes. Both are absent if the object has no row.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    /// A hash of the state, by which a reader notices a change.
    pub tag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<Arc<str>>,
    /// In Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
}

impl State {
    pub(crate) fn new(state: Option<Encoded>) -> Self {
        let tag = match &state {
            Some(state) => format!("{:x}", xxhash_rust::xxh3::xxh3_128(state.as_bytes())),
            None => "none".to_owned(),
        };
        match state {
            Some(Encoded::Json(json)) => Self { tag, json: Some(json), bytes: None },
            Some(Encoded::Bytes(bytes)) => Self { tag, json: None, bytes: Some(BASE64_STANDARD.encode(bytes)) },
            None => Self { tag, json: None, bytes: None },
        }
    }

    /// The state as it is stored.
    ///
    /// # Errors
    /// The answer was damaged.
    pub fn encoded(&self) -> Result<Option<Encoded>, Error> {
        let bytes = self.bytes.as_ref().map(|it| BASE64_STANDARD.decode(it)).transpose();
        let bytes = bytes.map_err(|why| Error::InvalidState(format!("state: it is not Base64: {why}")))?;
        match &self.json {
            Some(json) => Ok(Some(Encoded::Json(json.clone()))),
            None => Ok(bytes.map(|bytes| Encoded::Bytes(bytes.into()))),
        }
    }
}

/// The next entries of a log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Appended {
    /// The cursor for the next read.
    pub cursor: String,
    /// The cursor, the number and the JSON text of each entry.
    pub entries: Vec<(String, u64, Arc<str>)>,
}

impl Query {
    /// Whether this is a long poll: the owner may delay its answer until there is something new.
    pub(crate) const fn waits(&self) -> bool {
        matches!(
            self,
            Self::State { seen: Some(_), .. }
                | Self::Follow(Follow { wait: true, .. })
                | Self::Output(OutputRead { wait: true, .. })
        )
    }
}

impl Request {
    /// A request with a new id, whose attempts may take `timeout` in all.
    pub fn new(ObjectId { kind, key }: ObjectId, wants: Wants, timeout: Duration) -> Self {
        let CallId { random, expires } = CallId::new(timeout);
        let deadline = SystemTime::now() + timeout;

        Self {
            id: random,
            expires,
            within_ms: 0,
            begin_by: matches!(wants, Wants::Call { .. }).then(|| unix_ms(deadline)),
            kind,
            key,
            wants,
            successors: None,
            sender_shard: None,
            copy: None,
            timing: None,
            takes_evidence: false,
        }
    }

    /// Parses a request, and refuses one that has expired.
    pub fn read(body: &[u8]) -> Result<Self, Error> {
        let unknown = |why| Error::UnknownMethod(format!("the owner's release does not understand the request: {why}"));
        let request: Self = serde_json::from_slice(body).map_err(unknown)?;
        if request.expires < unix_ms(SystemTime::now()) {
            // This error is chosen because callers of every release turn it into 503, and do not repeat the request.
            return Err(Error::StoreUnavailable(
                "the request has expired by the owner's clock; set the clocks right".to_owned(),
            ));
        }
        Ok(request)
    }

    pub fn object(&self) -> ObjectId {
        ObjectId { kind: self.kind.clone(), key: self.key.clone() }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Response {
    /// The id of the request. `None` if the owner has not read the request, and so has run nothing.
    pub answers: Option<Arc<str>>,
    pub with: Result<Answer, Refusal>,
    /// Set in each response that names its request. A caller of 0.1.7 sends bundles only then.
    #[serde(default)]
    pub bundles: bool,
    /// Set in a bundle if this response is only a placeholder. The caller fetches the real one with [`Wants::Collect`]
    /// and this number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub code: String,
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub violation: Option<Violation>,
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self { code: error.code().to_owned(), message: error.to_string(), violation: Facts::from(&error).violation }
    }
}

impl From<Refusal> for Error {
    fn from(Refusal { code, message, violation }: Refusal) -> Self {
        violation.map_or_else(|| Self::from_code(&code, message), Self::ConstraintViolated)
    }
}

impl Response {
    pub fn new(answers: Option<Arc<str>>, answer: Result<Answer, Error>) -> Self {
        let with = answer.map_err(Refusal::from);
        Self { bundles: answers.is_some(), answers, with, later: None }
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("it has no map, and nothing that can fail")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn v8_each_sort_of_subject_travels_in_the_released_form() {
        let forms = [
            (Sort::Method, false, "save"),
            (Sort::Task, true, "save"),
            (Sort::Block, false, "block:save"),
            (Sort::Live, false, "live:save"),
        ];
        for (sort, is_task, name) in forms {
            let subject = Subject { sort, kind: "room".into(), name: "save".into() };
            let sent = SubjectName::from(subject.clone());
            assert_eq!(json!(sent), json!({ "is_task": is_task, "kind": "room", "name": name }));
            assert_eq!(Subject::from(sent), subject);
        }
    }
}
