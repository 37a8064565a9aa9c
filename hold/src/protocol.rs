//! The lines of JSON that the holder and its application exchange. docs/internals/holder.md describes each field.
//!
//! The application numbers its requests in `line`, and a reply names that number in `to`. The requests for objects are
//! in `objects::protocol`.

use leasehold_objects_calls::{Appended, CallId, State, StopReason, is_too_large_outcome};
use leasehold_objects_storage::entries::{Listing, Logs};
use leasehold_objects_storage::error::Facts;
use leasehold_objects_storage::strikes::KeyWork;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const VERSION: u32 = 1;
/// The release of this holder.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The packages of 0.1.7 use only the features that the answer to their `hello` lists.
pub(crate) const FEATURES: &[&str] = &[
    "entries",
    "calls",
    "messages",
    "follow",
    "operations",
    "strict_idempotency",
    "ends_at_commit",
    "tasks",
    "keys",
    "stopwatches",
    "outputs",
    "figures",
    "tables",
    "local_calls",
];
/// The most bytes in one line, without its newline. A claim of 65,536 shards takes about half of that.
pub(crate) const MAX_LINE: usize = 8 * 1024 * 1024;
/// The most bytes in the text of an error. The parser's errors quote the input, so they could be very long.
const MAX_COMPLAINT: usize = 512;

/// A line of the application.
#[derive(Debug)]
pub enum Request {
    /// The first line of a connection.
    Hello(Hello),
    /// The application's whole state.
    Claim(Box<Claim>),
    /// Who owns a shard?
    Locate(Locate),
    /// Takes from a quota.
    Reserve(Reserve),
    /// Ends a reservation.
    Settle(Settle),
    /// Asks for the metrics.
    Metrics(Numbered),
    /// A type of request that this holder does not know, from a newer client.
    Other(Numbered),
}

/// See [`Request::Hello`].
#[derive(Debug, Deserialize)]
pub struct Hello {
    pub(crate) version: u32,
    // All other fields are optional. A client of another protocol version may omit them. Its `hello` must still parse,
    // so that it gets an error about its version.
    #[serde(default)]
    pub(crate) application: String,
    pub(crate) pid: Option<i32>,
    /// `false` if the application has no handler, and so nothing to flush.
    pub(crate) has_handler: Option<bool>,
    /// `objects` on the second connection, and `calls` on that of a worker.
    pub(crate) channel: Option<String>,
    /// Whether the application runs methods.
    #[serde(default)]
    pub(crate) runs: bool,
    /// Whether it takes `operation` lines, which carry out an operator's commands.
    #[serde(default)]
    pub(crate) operations: bool,
    /// Whether it answers `peek`.
    #[serde(default)]
    pub(crate) peeks: bool,
    /// Whether the holder may answer a method's caller as soon as the commit is stored, without waiting for the
    /// application's `ran` line.
    #[serde(default)]
    pub(crate) ends_at_commit: bool,
    /// Whether it reports the time that attempts and their calls use.
    #[serde(default)]
    pub(crate) stopwatches: bool,
    /// Whether it writes what it runs into a file.
    #[serde(default)]
    pub(crate) running_file: bool,
    #[serde(default)]
    pub(crate) options: serde_json::Map<String, serde_json::Value>,
}

impl Hello {
    pub(crate) fn is_for_objects(&self) -> bool {
        self.channel.as_deref() == Some("objects")
    }

    pub(crate) fn is_of_worker(&self) -> bool {
        self.channel.as_deref() == Some("calls")
    }
}

/// See [`Request::Claim`].
#[derive(Debug, Default, Deserialize)]
pub struct Claim {
    pub(crate) line: u64,
    /// The number of the last answer that the application has applied.
    pub(crate) seen: u64,
    /// The epoch of each shard that it has.
    pub(crate) have: BTreeMap<u32, u64>,
    #[serde(default)]
    pub(crate) loading: BTreeSet<u32>,
    #[serde(default)]
    pub(crate) refuse: BTreeMap<u32, Refused>,
    /// By shard, the highest epoch that it will not load.
    #[serde(default)]
    pub(crate) fenced: BTreeMap<u32, u64>,
    #[serde(default)]
    pub(crate) prepared: BTreeSet<u32>,
    #[serde(default)]
    pub(crate) prepare_failed: BTreeMap<u32, String>,
    #[serde(default)]
    pub(crate) calls: BTreeMap<u32, u64>,
    #[serde(default)]
    pub(crate) load: BTreeMap<u32, u32>,
    #[serde(default)]
    pub(crate) failed_writes: u64,
    #[serde(default)]
    pub(crate) reservations: BTreeSet<u64>,
    pub(crate) unfit: Option<String>,
    #[serde(default)]
    pub(crate) leave: bool,
    /// Set if the application has woken from a stall after its promised time was over. It asks which of its assignments
    /// are still valid.
    #[serde(default)]
    pub(crate) resume: bool,
    #[serde(default)]
    pub(crate) kinds: BTreeSet<String>,
    /// The metrics that only the application knows, as OpenMetrics text. Its unit (`shard-manager up`) serves them.
    pub(crate) metrics: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Refused {
    pub(crate) epoch: u64,
    pub(crate) why: String,
}

/// See [`Request::Locate`].
#[derive(Debug, Deserialize)]
pub struct Locate {
    pub(crate) line: u64,
    pub(crate) shard: u32,
}

/// See [`Request::Reserve`].
#[derive(Debug, Deserialize)]
pub struct Reserve {
    pub(crate) line: u64,
    pub(crate) quota: String,
    pub(crate) amount: u64,
    pub(crate) wait_ms: Option<u64>,
    /// Whether the reservation is for a task. Without `wait_ms`, a task is refused once a budget is spent, instead of
    /// waiting for ever.
    #[serde(default)]
    pub(crate) task: bool,
}

/// See [`Request::Settle`].
#[derive(Debug, Deserialize)]
pub struct Settle {
    pub(crate) reservation: u64,
    pub(crate) used: Option<u64>,
}

/// A request that has no fields besides its line number.
#[derive(Debug, Deserialize)]
pub struct Numbered {
    pub(crate) line: u64,
}

/// Parses one line, which is given without its newline.
///
/// # Errors
/// What is wrong, and in which field.
pub fn parse(line: &[u8]) -> Result<Request, String> {
    #[derive(Deserialize)]
    struct Typed {
        r#type: String,
    }
    // The line is parsed twice. A tagged enum would copy it, and could not read numbers as the keys of maps.
    Ok(match read::<Typed>(line)?.r#type.as_str() {
        "hello" => Request::Hello(read(line)?),
        "claim" => Request::Claim(read(line)?),
        "locate" => Request::Locate(read(line)?),
        "reserve" => Request::Reserve(read(line)?),
        "settle" => Request::Settle(read(line)?),
        "metrics" => Request::Metrics(read(line)?),
        _ => Request::Other(read(line)?),
    })
}

pub(crate) fn read<T: DeserializeOwned>(line: &[u8]) -> Result<T, String> {
    // serde would also read a struct from an array.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err("the line is not a JSON object".to_owned());
    }

    // Tracking the path of a field is slow, so that is done in a second pass, and only for a line that fails.
    serde_json::from_slice(line).map_err(|error| {
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(line));
        shortened(match tracked {
            Err(with_path) => with_path.to_string(),
            Ok(_) => error.to_string(),
        })
    })
}

pub(crate) fn shortened(mut complaint: String) -> String {
    complaint.truncate(complaint.floor_char_boundary(MAX_COMPLAINT));
    complaint
}

/// A line of the holder.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Reply {
    Hello {
        version: u32,
        release: &'static str,
        holder: String,
        grace_ms: u64,
        /// The packages of 0.1.7 send [`Claim::resume`] only if this is set.
        resumes: bool,
        features: &'static [&'static str],
        /// Whether the file that the application has asked for is there.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        running_file: bool,
    },
    /// All work that is held now.
    Held {
        work: Vec<KeyWork>,
    },
    Shards(Box<Answer>),
    Location {
        to: u64,
        reason: &'static str,
        message: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        owner: Option<Owner>,
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        parked: bool,
    },
    Reserved {
        to: u64,
        slots: bool,
    },
    Metrics {
        to: u64,
        text: String,
    },
    Object {
        to: u64,
        version: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        stamp: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        json: Option<Arc<str>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        bytes: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        alarm: Option<i64>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        logs: Logs,
        /// Whether it is a document that was deleted. Only a `load` with `document` is told.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        deleted: bool,
        /// Whether an import has replaced the object. Only an `operate` is told.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        replaced: bool,
    },
    Result {
        to: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        result: Option<Arc<str>>,
    },
    Committed {
        to: u64,
        version: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        stamp: Option<String>,
    },
    Alarm {
        kind: Arc<str>,
        key: Arc<str>,
        epoch: u64,
        alarm: i64,
    },
    Entries {
        to: u64,
        entries: Listing,
    },
    Emitted {
        to: u64,
    },
    Outcome {
        to: u64,
        outcome: Arc<str>,
        /// Whether the method has failed because something was too large.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        too_large: bool,
    },
    State {
        to: u64,
        #[serde(flatten)]
        state: State,
    },
    Appended {
        to: u64,
        #[serde(flatten)]
        appended: Appended,
    },
    Served {
        to: u64,
        status: u16,
        body: String,
    },
    Keys {
        to: u64,
        keys: Vec<Arc<str>>,
    },
    Run(Box<RunLine>),
    Attempt(Box<AttemptLine>),
    StopAttempt {
        attempt: u64,
        why: StopReason,
    },
    Operation {
        run: u64,
        kind: Arc<str>,
        key: Arc<str>,
        epoch: u64,
        /// Whether it deletes the object.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        deletes: bool,
    },
    Peek {
        run: u64,
        kind: Arc<str>,
        key: Arc<str>,
        epoch: u64,
    },
    Derive {
        run: u64,
        kind: Arc<str>,
        table: Arc<str>,
        objects: Vec<StoredState>,
    },
    Withdraw {
        run: u64,
    },
    /// The commit of the local `call` has an unknown outcome. The call may be repeated under `id`.
    Unsettled {
        call: i64,
        id: CallId,
    },
    DropCache {
        drop: u64,
    },
    Error {
        #[serde(skip_serializing_if = "Option::is_none")]
        to: Option<u64>,
        code: &'static str,
        message: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        retry_after_ms: Option<u64>,
        #[serde(flatten)]
        facts: Facts,
    },
}

impl Reply {
    /// Whether replies of this kind usually come several at a time, because one database batch produces them. The
    /// writer then waits briefly for the others before it flushes.
    pub(crate) const fn comes_in_batches(&self) -> bool {
        matches!(
            self,
            Self::Object { .. }
                | Self::Result { .. }
                | Self::Committed { .. }
                | Self::Run(_)
                | Self::Attempt(_)
                | Self::Peek { .. }
                | Self::State { .. }
                | Self::Outcome { .. }
                | Self::Served { .. }
        )
    }

    /// The refusal of the request `to`.
    pub(crate) fn refusal(to: u64, code: &'static str, message: impl Into<String>) -> Self {
        Self::Error { to: Some(to), code, message: message.into(), retry_after_ms: None, facts: Facts::default() }
    }

    /// The answer to the call `to`, whose method has ended.
    pub(crate) fn outcome(to: u64, outcome: Arc<str>) -> Self {
        let too_large = is_too_large_outcome(&outcome);
        Self::Outcome { to, outcome, too_large }
    }
}

/// An object whose rows the application is asked for.
#[derive(Debug, Serialize)]
pub(crate) struct StoredState {
    pub(crate) key: Arc<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) json: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bytes: Option<String>,
}

/// Asks the application to run a method.
#[derive(Debug, Serialize)]
pub(crate) struct RunLine {
    pub(crate) run: u64,
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) epoch: u64,
    pub(crate) method: Arc<str>,
    pub(crate) args: Arc<str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keep: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) message: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) precedes_deletion: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) holds: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) background: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) timed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) begin_by: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trace: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) successors: Vec<leasehold_objects_calls::Successor>,
}

/// Asks the application to run the function of a task.
#[derive(Debug, Serialize)]
pub(crate) struct AttemptLine {
    pub(crate) attempt: u64,
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) task: Arc<str>,
    pub(crate) args: Arc<str>,
    /// As text, since it is too large for JavaScript's numbers.
    pub(crate) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<Arc<str>>,
    pub(crate) count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trace: Option<Arc<str>>,
}

/// The answer to a claim: everything that the application should have now, and for how long.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Answer {
    pub(crate) answer: u64,
    pub(crate) to: u64,
    pub(crate) valid_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) writer: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) own: BTreeMap<u32, u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) leaving: BTreeMap<u32, u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) why: BTreeMap<u32, &'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resumed: Option<Vec<u32>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) prepare: Vec<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost_reservations: Vec<u64>,
    #[serde(flatten)]
    pub(crate) status: Status,
}

/// The state of the holder's membership in the cluster.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Status {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard_count: Option<u32>,
    pub(crate) ready: bool,
    pub(crate) settled: bool,
    pub(crate) left: bool,
    /// The number of the latest `drop_cache`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) drop: Option<u64>,
    /// Set while the middleware must ask each request for a gateway's proof.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proof_keys: Option<Vec<String>>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Owner {
    id: String,
    name: String,
    address: String,
    epoch: u64,
    tunnelled: bool,
}

impl From<leasehold_shards::Owner> for Owner {
    fn from(owner: leasehold_shards::Owner) -> Self {
        let leasehold_shards::Owner { id, name, address, epoch, tunnelled, .. } = owner;
        Self { id, name, address, epoch, tunnelled }
    }
}

/// Whole milliseconds, rounded down.
pub(crate) fn millis(span: std::time::Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
