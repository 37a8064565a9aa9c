//! Parts of the [status](crate::status): its summary, the managers, the members of their store, and who is missing.

use crate::ids::{Address, ExecutorName};
use crate::program::Program;
use serde::Serialize;
use std::time::Duration;

/// How long a process that vanished without a clean stop is reported, unless it comes back.
pub const MISSING_REPORTED_FOR: Duration = Duration::from_secs(15 * 60);

/// How the cluster is, in short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// The first line of `status` and of the page.
    pub sentence: String,
    /// The worst state that any shard is in.
    pub level: Level,
    /// Why no process should be restarted now; `None` if one may be.
    pub restart_blocker: Option<String>,
}

impl Summary {
    /// The answer to "may I restart the next one?".
    #[must_use]
    pub fn may_restart(&self) -> String {
        self.restart_blocker.as_ref().map_or_else(|| "yes".to_owned(), |why| format!("no: {why}"))
    }
}

/// How well a shard is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Its owner is healthy and serves it.
    Served,
    /// It is being handed over, or its new owner is loading it.
    Moving,
    /// Its owner may not be serving it.
    InDoubt,
    /// It has no owner that accepts it, or it has been on its way to one for too long.
    NotServed,
}

/// Formats milliseconds for people: `250 ms`, `1.5 s` or `3 min`.
#[must_use]
pub fn span(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..120_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        _ => format!("{} min", ms / 60_000),
    }
}

/// The executors that run one service at one version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProgramStatus {
    /// What they run.
    #[serde(flatten)]
    pub program: Program,
    /// Their names, in order.
    pub executors: Vec<ExecutorName>,
}

/// An executor that was removed because its lease lapsed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MissingExecutor {
    /// Its name.
    pub name: ExecutorName,
    /// Where it was.
    pub address: Address,
    /// Milliseconds since it was removed.
    pub missing_ms: u64,
}

/// One manager process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ManagerStatus {
    /// Where it serves gRPC.
    pub address: Address,
    /// What it does.
    pub role: ManagerRole,
}

/// What a manager does in the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ManagerRole {
    /// It leads.
    Leader,
    /// It waits to lead.
    Standby,
    /// It left the election lately, without a clean stop.
    Missing,
}

/// One member of etcd, or one server of PostgreSQL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoreMember {
    /// Its name in etcd, or its role in PostgreSQL, if that is known.
    pub name: Option<String>,
    /// Its client URL.
    pub endpoint: String,
    /// How it answered.
    pub state: MemberState,
}

/// How a member of the store answered a read. On etcd the read is linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// It served the read.
    Healthy,
    /// It said that it has no leader.
    NoLeader,
    /// It did not answer in time, or answered with another error.
    Unavailable,
    /// It was not asked, because `store.url` does not name it.
    Unchecked,
}

impl StoreMember {
    /// What people call it: `etcd member` or `PostgreSQL server`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        if self.endpoint.starts_with("postgres://") { "PostgreSQL server" } else { "etcd member" }
    }

    /// What is wrong with this member, if anything.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        match self.state {
            MemberState::Healthy | MemberState::Unchecked => None,
            MemberState::NoLeader => Some(format!("{} {} has no leader", self.kind(), self.endpoint)),
            MemberState::Unavailable => Some(format!("{} {} is unavailable", self.kind(), self.endpoint)),
        }
    }
}
