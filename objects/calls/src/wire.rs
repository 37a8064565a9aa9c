//! What a process and an owner say to each other at the reserved path. Processes of different releases must understand it.
//!
//! A body is one [`Request`], or a bundle: an array of them, which gets an array of responses.

use crate::MethodStatistics;
use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_model::ExecutorId;
use leasehold_objects_storage::entries::{Listing, Range};
use leasehold_objects_storage::{Encoded, Error, ErrorReport, ObjectId, TaskId, unix_ms};
use leasehold_persistence::objects::outputs::Offset;
use leasehold_persistence::objects::tasks::TaskChange;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Of requests and answers. It is not JSON's, so that a framework's body parser leaves it alone.
pub const CONTENT_TYPE: &str = "application/x-leasehold";
/// The body of a request. Arguments fit, however they are escaped.
pub const MAX_REQUEST_BYTES: usize = 4 << 20;
/// The same for a state or a page.
pub(crate) const MAX_RESPONSE_BYTES: usize = 24 << 20;
/// The requests of one bundle.
pub(crate) const MAX_BUNDLED: usize = 64;
/// How far the clocks of a caller, an owner and the database may differ.
pub(crate) const CLOCK_MARGIN: Duration = Duration::from_secs(300);
/// The longest that an owner holds a request back, until there is something new.
pub(crate) const LONG_POLL: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    /// Random, and the same in each attempt. The answer names it.
    pub id: Arc<str>,
    /// In Unix milliseconds. Afterwards its proof is void, and it cannot be committed under `id`.
    pub expires: i64,
    /// After this long, its caller has gone.
    pub within_ms: u64,
    pub kind: Arc<str>,
    pub key: Arc<str>,
    pub wants: Wants,
    /// How many of the pair's next messages a delivery may consume too. Owners before 0.1.4 take none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successors: Option<u32>,
    /// The shard that has the row of a delivery. Senders before 0.1.4 do not say it, and know no partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender_shard: Option<u32>,
    /// Set if a task calls: the owner measures the method under this random number. Owners before 0.1.5 do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<u64>,
    /// Whether the sender of a delivery can read [`Answer::Failed`]. Those before 0.1.5 cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_evidence: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Wants {
    Call {
        method: Arc<str>,
        args: Arc<str>,
        idempotency_key: Option<Arc<str>>,
        /// Whether an earlier attempt has gone unanswered.
        is_repeat: bool,
        holds: bool,
        trace: Option<Arc<str>>,
    },
    /// A call by an attempt of a task. It is no field of `Call`, because 0.1.3 would ignore that and run it unchecked.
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
    /// The attempt lives.
    Heartbeat(AttemptId),
    /// The attempt has stored its end.
    AttemptEnd {
        attempt: AttemptId,
        remainder: Remainder,
    },
    /// The message with this id, which the owner reads from the database.
    Delivery(i64),
    /// The response that a bundle has left for later, under this number.
    Collect(u64),
    Query(Query),
    Operation(Operation),
    /// Which of these states the kind's `migrate` would change. The key only leads to an executor.
    WouldMigrate(Arc<[String]>),
    /// The turn that has the object, if that is a long one.
    Turn,
    /// The numbers of each method. The object only leads to an executor.
    Statistics,
    /// An operator's retry of a method of the kind, or of its alarms. The key only leads to an executor.
    Retry {
        method: Option<Arc<str>>,
        /// Whether it ends the pauses of that executor's failing messages, or else the pause of a hold.
        messages: bool,
    },
}

/// Names an attempt in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct AttemptId {
    pub task: i64,
    pub token: i64,
}

/// Items for the output of a task. They have fixed places, so it may be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Emit {
    pub attempt: AttemptId,
    pub after: Offset,
    pub items: Arc<[Arc<str>]>,
}

/// What an attempt has left for the owner: its task, or the timer with its result.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Remainder {
    /// It is due no earlier. `None` if nothing is left.
    pub time: Option<i64>,
    /// Whether `status` may have to show it.
    pub may_fail: bool,
}

impl Remainder {
    pub const fn after(change: &TaskChange) -> Self {
        Self { time: change.time(), may_fail: matches!(change, TaskChange::Record { failures: 1.., .. }) }
    }

    /// Anything may be left, from `time` on.
    pub const fn unknown(time: i64) -> Self {
        Self { time: Some(time), may_fail: true }
    }
}

/// An operator's change of an object (U9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Removes its row, alarm, entries, timers, results and outcomes.
    Delete,
    /// Clears its alarm.
    DropAlarm,
    /// Removes the message, timer or task with this id, which the object has sent.
    DropMessage(i64),
    /// Runs the failing message, timer or task with this id now. Owners before 0.1.5 do not know it.
    RetryMessage(i64),
    /// Replaces the running attempts of its tasks. That uses no try.
    RestartTasks,
    /// Stores what its kind's `migrate` makes of its state, if that differs.
    Migrate,
}

/// A turn that has run for a second or more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningTurn {
    /// For how long.
    pub ms: u64,
    /// How many turns wait for it.
    #[serde(default)]
    pub waiting: u64,
    /// Its method. A block has none.
    pub method: Option<Arc<str>>,
}

/// A read of an object, from any process.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// Its state.
    State {
        /// With the tag of an earlier answer, it waits a while for another.
        seen: Option<String>,
        /// Whether the owner's memory will do. Owners before 0.1.4 read the database.
        #[serde(default)]
        cached: bool,
    },
    /// Some of its entries.
    Page(Range),
    /// What was appended to one of its logs.
    Follow(Follow),
    /// What was added to the output of one of its tasks.
    Output(OutputRead),
    /// Keys of its kind. Its own key only leads to an executor.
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
    /// Without a cursor, it begins with so many of the last entries. `None`: with the oldest.
    pub last: Option<u32>,
    /// Whether it waits a while for an entry.
    pub wait: bool,
}

/// See [`Query::Output`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OutputRead {
    /// The task. A cursor has its own, which counts before a name.
    pub task: WhichTask,
    /// The name of the reader's definition. `None` reads the output of any. Owners before 0.1.6 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<Arc<str>>,
    /// What the reader has seen. `None`: it begins with the latest attempt.
    pub cursor: Option<String>,
    /// Whether it waits a while for an event.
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
    /// Of a call: the text of an [`Outcome`](crate::Outcome).
    Outcome(Arc<str>),
    /// Of a task's call: the same, with the time of the method itself.
    TimedOutcome(Arc<str>, Duration),
    /// That time, of a call that is under way.
    MethodTime(Duration),
    /// The message has been consumed, now or earlier.
    Delivered,
    /// So have its successors, which were sent at these times.
    DeliveredWith(Vec<i64>),
    /// The message has failed in the executor of this name, and stays.
    Failed(String, Box<ErrorReport>),
    /// Of [`Query::State`].
    State(State),
    /// Of [`Query::Page`].
    Entries(Listing),
    /// Of [`Query::Follow`], and of [`Query::Output`], where events other than items have the number 0.
    Appended(Appended),
    /// Of [`Query::Keys`].
    Keys(Vec<Arc<str>>),
    /// Of the heartbeat, the items or the end of an attempt.
    Heard,
    /// Of an [`Operation`]: whether the row, the alarm or the message was there.
    Operated(bool),
    /// The object's long turn, if it has one.
    Turn(Option<RunningTurn>),
    /// Its executor, and the numbers of each method that it has run.
    Statistics(ExecutorId, Vec<MethodStatistics>),
}

/// A committed state. It has neither form if the object has no row.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    /// Differs for a state that differs.
    pub tag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<Arc<str>>,
    /// In Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
}

impl State {
    pub(crate) fn new(state: Option<Encoded>) -> Self {
        let tag = state
            .as_ref()
            .map_or_else(|| "none".to_owned(), |it| format!("{:x}", xxhash_rust::xxh3::xxh3_128(it.as_bytes())));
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
        Ok(self.json.clone().map(Encoded::Json).or_else(|| Some(Encoded::Bytes(bytes?.into()))))
    }
}

/// The next entries of a log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Appended {
    /// Where to go on.
    pub cursor: String,
    /// Each with its cursor and its number, as JSON text.
    pub entries: Vec<(String, u64, Arc<str>)>,
}

impl Query {
    /// Whether the owner may hold it back.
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
    /// The first attempt of a request that has `timeout`.
    pub fn new(ObjectId { kind, key }: ObjectId, wants: Wants, timeout: Duration) -> Self {
        let (id, expires) = (format!("{:032x}", rand::random::<u128>()), SystemTime::now() + timeout + CLOCK_MARGIN);
        Self {
            id: id.into(),
            expires: unix_ms(expires),
            within_ms: 0,
            kind,
            key,
            wants,
            successors: None,
            sender_shard: None,
            timing: None,
            takes_evidence: false,
        }
    }

    pub fn read(body: &[u8]) -> Result<Self, Error> {
        let unknown = |why| Error::UnknownMethod(format!("the owner's release does not understand the request: {why}"));
        let request: Self = serde_json::from_slice(body).map_err(unknown)?;
        if request.expires < unix_ms(SystemTime::now()) {
            // Callers of every release answer this with 503, and do not repeat it.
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
    /// The id of the request. `None` if that was not read, and so nothing has run.
    pub answers: Option<Arc<str>>,
    pub with: Result<Answer, Refusal>,
    /// Whether the owner takes bundles.
    #[serde(default)]
    pub bundles: bool,
    /// In a bundle: the real response must be collected under this number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub code: String,
    pub message: String,
}

impl Response {
    pub fn new(answers: Option<Arc<str>>, answer: Result<Answer, Error>) -> Self {
        let with = answer.map_err(|error| Refusal { code: error.code().to_owned(), message: error.to_string() });
        Self { bundles: answers.is_some(), answers, with, later: None }
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("it has no map, and nothing that can fail")
    }
}
