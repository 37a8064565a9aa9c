//! What `shard-manager status` shows: the leader's status, the managers, the members of their store, and who is missing.

use crate::ids::{Address, ExecutorName, Version};
use crate::membership::{GatewayStatus, PresenceReport};
use crate::message::ClusterStatus;
use crate::oplog_store::OplogStoreRef;
use crate::program::Program;
use serde::Serialize;
use std::time::Duration;

/// How long a process that vanished without a clean stop is reported, unless it comes back.
pub const MISSING_REPORTED_FOR: Duration = Duration::from_secs(15 * 60);

/// A [`ClusterStatus`] with details. Whatever is wrong in the details is also among the status' troubles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterReport {
    /// The leader's status.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// How the cluster is, in short. An older manager sends none.
    pub summary: Option<Summary>,
    /// The oplog store that the cluster remembers.
    pub oplog_store: Option<OplogStoreRef>,
    /// Executors whose lease lapsed lately and whose name has not come back.
    pub missing_executors: Vec<MissingExecutor>,
    /// The gateways that take tunnels, by address.
    pub gateways: Vec<GatewayStatus>,
    /// The executors that use tunnels or did so lately, by name.
    pub presence: Vec<PresenceReport>,
    /// The managers, the leader first. Empty in local mode.
    pub managers: Vec<ManagerStatus>,
    /// The members of etcd. Empty in local mode.
    pub store_members: Vec<StoreMember>,
    /// The leader's version. An older manager sends none.
    pub version: Option<Version>,
    /// The executors, grouped by service and version.
    pub programs: Vec<ProgramStatus>,
    /// What may be a mistake, one sentence each. A note is no trouble and blocks no restart.
    pub notes: Vec<String>,
    /// The only executor that takes shards, while nothing else blocks restarts. Known in the leader's process only.
    #[serde(skip)]
    pub(crate) only_taker: Option<ExecutorName>,
}

impl From<ClusterStatus> for ClusterReport {
    fn from(status: ClusterStatus) -> Self {
        Self {
            status,
            summary: None,
            oplog_store: None,
            missing_executors: Vec::new(),
            gateways: Vec::new(),
            presence: Vec::new(),
            managers: Vec::new(),
            store_members: Vec::new(),
            version: None,
            programs: Vec::new(),
            notes: Vec::new(),
            only_taker: None,
        }
    }
}

impl ClusterReport {
    /// Says no to all restarts, unless there is a reason for that already.
    pub fn block_restarts(&mut self, why: &str) {
        if let Some(summary) = &mut self.summary {
            if self.only_taker.take().is_some() {
                summary.restart_blocker = None;
            }
            summary.restart_blocker.get_or_insert_with(|| why.to_owned());
        }
    }

    /// Why `executor` should not be restarted now. Without a name, the answer holds for every process.
    #[must_use]
    pub fn restart_blocker(&self, executor: Option<&ExecutorName>) -> Option<String> {
        let Some(summary) = &self.summary else { return Some("the leader gave no summary".to_owned()) };
        match executor {
            Some(name) if self.status.executors.iter().all(|it| it.name != *name) => {
                Some(format!("no executor {name} is registered"))
            }
            Some(name) if self.only_taker.as_ref().is_some_and(|taker| taker != name) => None,
            Some(_) | None => summary.restart_blocker.clone(),
        }
    }

    /// Adds a trouble, which also blocks restarts.
    pub fn add_trouble(&mut self, trouble: String) {
        self.block_restarts(&trouble);
        self.status.troubles.push(trouble);
    }

    /// Adds the managers, and a trouble for each missing one.
    pub fn add_managers(&mut self, managers: Vec<ManagerStatus>) {
        for ManagerStatus { address, .. } in managers.iter().filter(|it| it.role == ManagerRole::Missing) {
            self.add_trouble(format!(
                "manager {address} left the election without a clean stop: start it again, or check its connection to etcd"
            ));
        }
        self.managers = managers;
    }

    /// Adds the members of etcd, and a trouble for each that does not serve.
    pub fn add_store_members(&mut self, members: Vec<StoreMember>) {
        members.iter().filter_map(StoreMember::trouble).for_each(|trouble| self.add_trouble(trouble));
        self.store_members = members;
    }
}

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
    /// Its owner is well.
    Served,
    /// It is being handed over.
    Moving,
    /// Its owner may not be serving it.
    InDoubt,
    /// It has no owner that accepts it.
    NotServed,
}

/// Milliseconds, for people.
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
#[non_exhaustive]
pub struct ProgramStatus {
    /// What they run.
    #[serde(flatten)]
    pub program: Program,
    /// Their names, in order.
    pub executors: Vec<ExecutorName>,
}

impl ProgramStatus {
    /// These `executors` run `program`.
    #[must_use]
    pub const fn new(program: Program, executors: Vec<ExecutorName>) -> Self {
        Self { program, executors }
    }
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

/// One member of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoreMember {
    /// Its name in etcd, if that is known.
    pub name: Option<String>,
    /// Its client URL.
    pub endpoint: String,
    /// How it answered.
    pub state: MemberState,
}

/// How a member of etcd answered a linearizable read.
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
    /// What is wrong with this member, if anything.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        match self.state {
            MemberState::Healthy | MemberState::Unchecked => None,
            MemberState::NoLeader => Some(format!("etcd member {} has no leader", self.endpoint)),
            MemberState::Unavailable => Some(format!("etcd member {} is unavailable", self.endpoint)),
        }
    }
}
