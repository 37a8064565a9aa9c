//! The requests and responses of a testkit. Each is one line of JSON.
//!
//! The package blocks until the response comes. After 60 s it kills this process, and the next testkit starts another.

use leasehold_objects_storage::tables::NamedRow;
use serde::{Deserialize, Serialize, Serializer};
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Request {
    /// A number that the package chooses.
    pub cluster: u64,
    /// The clusters that the package no longer needs.
    #[serde(default)]
    pub closed: Vec<u64>,
    /// Opens the cluster.
    pub open: Option<Options>,
    /// The package's steady time since it has opened the cluster. The holder's own timers run up to it, or until one of
    /// them writes a line.
    #[serde(default)]
    pub uptime_ms: u64,
    /// What the application has written on its connection for objects.
    #[serde(default)]
    pub lines: String,
    /// It is carried out last.
    pub command: Option<Command>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Options {
    /// The package's release, such as `0.2.0`, if it knows it. The binary must be of the same.
    pub release: Option<String>,
    pub shard_count: u32,
    pub grace_ms: u64,
    pub exact_time: bool,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    /// Opens the connection for objects, which has no `hello`. Rows and the clock outlive it.
    Connect,
    Disconnect,
    /// Reports the stage of an assignment. A shard's next epoch is higher by two or more.
    Shard {
        shard: u32,
        epoch: u64,
        stage: Stage,
    },
    Step(Step),
    /// Hides the outcome of one more commit.
    FailNextCommit {
        stored: bool,
    },
    /// Interrupts the object's attempts, and gives their number.
    Interrupt {
        kind: Arc<str>,
        key: Arc<str>,
    },
    /// Gives the rejected messages.
    Kept,
    /// Gives a failure that no step has reported, if there is one.
    Failure,
    /// Makes writes wait, fail or work again.
    Health {
        health: Health,
    },
    /// Runs SQL on the user's tables. The parameters are cells. Without any, `sql` may have several statements.
    Sql {
        sql: String,
        #[serde(default)]
        parameters: Vec<serde_json::Value>,
    },
}

/// How far an assignment has come in the application. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    Loading,
    Serving,
    Leaving,
    /// The application has let go of the shard.
    Released,
    Lost,
}

/// One step of `deliver` or `advance`. The package repeats it until the response has no [`Outcome`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Step {
    /// Where `advance` is going. `None` for `deliver`, which does not wait for alarms.
    pub until_ms: Option<i64>,
    pub wait_for_tasks: bool,
    /// The attempts that wait for a quota. Their timeouts move with the clock.
    #[serde(default)]
    pub paused: Vec<u64>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Health {
    Well,
    Slow,
    Away,
}

#[derive(Default, Serialize)]
pub(super) struct Response {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What the application must read on its connection for objects.
    pub lines: String,
    /// The time of alarms, timers and tasks.
    pub now_ms: i64,
    /// When the package must send the next request, so that the holder's own timers run.
    pub next_uptime_ms: u64,
    /// The shards whose assignments the holder has finished. Only then may one be assigned again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<String>,
    #[serde(flatten)]
    pub outcome: Option<Outcome>,
}

/// What a command gives.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    /// The work that a step must wait for. The package steps again after its next request.
    Busy(String),
    /// How far a step has moved the clock. The package lets new attempts begin, and steps again.
    MovedMs(i64),
    /// The package raises it.
    Failure(String),
    Interrupted(usize),
    Kept(Vec<KeptMessage>),
    Rows(Vec<ResultRow>),
}

/// A row of a query's result. It is written as an object, with its columns in their order.
pub(super) struct ResultRow(pub NamedRow);

impl Serialize for ResultRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

#[derive(Serialize)]
pub(super) struct KeptMessage {
    pub kind: Arc<str>,
    pub key: Arc<str>,
    pub method: Arc<str>,
    pub code: String,
    pub reason: String,
}
