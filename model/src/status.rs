//! What `shard-manager status` and the page show. [`crate::report`] has the parts.

use crate::follow::ExecutorKind;
use crate::ids::{Address, ClusterName, ExecutorId, ExecutorName, ManagerId, Revision, ShardCount, ShardId, Version};
use crate::membership::{GatewayStatus, PresenceReport};
use crate::message::{Condition, ShardTotals, Weight};
use crate::oplog_store::OplogStoreRef;
use crate::plan::By;
use crate::problem::ProblemStatus;
use crate::report::{ManagerRole, ManagerStatus, MissingExecutor, ProgramStatus, StoreMember, Summary};
use serde::Serialize;

/// What [`ClusterStatus::nobody_takes`] means, and what to do.
pub const NOBODY_TAKES: &str = "no executor takes shards, all are draining: each keeps what it owns, and what is being handed off \
    or has no owner stays unserved; let one stay (shard-manager undrain NAME), or start another";

/// How much of the status is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Shards, executors and their troubles. The leader can answer this without asking the store.
    Brief,
    /// Also the summary, gateways, managers and the store's members.
    Full,
}

/// One executor as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExecutorStatus {
    /// The id of its present registration.
    pub id: ExecutorId,
    /// Its name.
    pub name: ExecutorName,
    /// Where it is dialled.
    pub address: Address,
    /// Failure domain, if any.
    pub zone: Option<String>,
    /// How large a share of the shards it should get, relative to other executors.
    pub weight: Weight,
    /// Shards owned.
    pub owned: u32,
    /// Shards it is still releasing.
    pub releasing: u32,
    /// How many of its shards it does not serve yet.
    pub loading: u32,
    /// How many shards it is preparing to take over, while other executors still own them.
    pub preparing: u32,
    /// The load of its shards per minute: the number of calls, plus any costs that the application has added. `None` if
    /// the load is unknown.
    pub load_per_min: Option<u64>,
    /// Milliseconds left on its lease by the leader's clock.
    pub lease_remaining_ms: u64,
    /// Whether it was asked to leave, or is stopping.
    pub draining: bool,
    /// Whether a newer registration has taken its name.
    pub superseded: bool,
    /// How long the leader has been waiting for it to confirm a new set of shards, in milliseconds. `None` if it has
    /// confirmed the latest set.
    pub lagging_ms: Option<u64>,
    /// Its last report about its own condition.
    pub condition: Condition,
    /// When it registered, Unix milliseconds; for showing only.
    pub registered_at_ms: i64,
    /// Why no shard moves to it now, worded to follow its name in a sentence.
    pub objection: Option<String>,
    /// How it receives its shard sets: the leader dials it, or it opens a stream to the leader.
    #[serde(skip)]
    pub kind: ExecutorKind,
}

/// How shards are placed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlacementStatus {
    /// Whether balancing evens out the count of shards or their load.
    pub by: By,
    /// Whether an operator has paused balancing.
    pub paused: bool,
    /// How many moves are planned or being prepared. The present owners still serve those shards.
    pub planned_moves: u32,
    /// Ascending by shard.
    pub pins: Vec<PinStatus>,
    /// The shards with the most load, in descending order.
    pub hottest: Vec<HotShard>,
}

/// A pinned shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PinStatus {
    /// The shard's number.
    pub shard: ShardId,
    /// The executor that it is pinned to.
    pub to: ExecutorName,
    /// Milliseconds until the pin expires. `None` if it lasts until the shard is unpinned.
    pub left_ms: Option<u64>,
}

/// One of the shards with most load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HotShard {
    /// The shard's number.
    pub shard: ShardId,
    /// Who has it.
    pub owner: Option<ExecutorName>,
    /// Its load per minute: the number of calls, plus any costs that the application has added.
    pub load_per_min: u64,
}

/// The status of the cluster, for people.
///
/// The fields from `summary` on are empty unless [`Detail::Full`] was asked for. Any fault that they show is also
/// listed in `troubles`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterStatus {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// The process that answers.
    pub manager: ManagerId,
    /// Its committed revision.
    pub revision: Revision,
    /// How many shards.
    pub shard_count: ShardCount,
    /// Shards by state.
    pub totals: ShardTotals,
    /// How many of the unassigned and loading shards are not expected to be served soon. An operator has parked such a
    /// shard, or it is known to fail on every executor that loads it. Nothing waits for these shards.
    pub set_aside: u32,
    /// Why some shards have no owner. It is always set while `totals.unassigned > 0`.
    pub unassigned_because: Option<String>,
    /// What is wrong at the moment, one sentence each, worst first.
    pub troubles: Vec<String>,
    /// The problems that executors have reported, and that need an operator. Each is also listed in `troubles`. Unlike
    /// other troubles, a problem does not block restarts.
    pub problems: Vec<ProblemStatus>,
    /// Every executor, by name.
    pub executors: Vec<ExecutorStatus>,
    /// How long this process has led, in milliseconds.
    pub leading_ms: u64,
    /// A short summary of the cluster's health.
    pub summary: Option<Summary>,
    /// The oplog store that the cluster remembers.
    pub oplog_store: Option<OplogStoreRef>,
    /// Executors whose lease expired recently, and under whose name no executor has registered since.
    pub missing_executors: Vec<MissingExecutor>,
    /// The gateways that accept tunnels from executors, sorted by address.
    pub gateways: Vec<GatewayStatus>,
    /// The executors that use tunnels or did so lately, by name.
    pub presence: Vec<PresenceReport>,
    /// The managers, the leader first. Empty in local mode.
    pub managers: Vec<ManagerStatus>,
    /// The members of the store. Empty in local mode.
    pub store_members: Vec<StoreMember>,
    /// The leader's version.
    pub version: Option<Version>,
    /// The executors, grouped by service and version.
    pub programs: Vec<ProgramStatus>,
    /// Things that may be mistakes, one sentence each. A note is not listed in `troubles`, and does not block restarts.
    pub notes: Vec<String>,
    /// The pinned shards, the shards with the most load, and whether balancing is paused.
    pub placement: Option<PlacementStatus>,
    /// Set if restarts are blocked only because a single executor can take shards, or only the copies of one unit. This
    /// names such an executor. Drained executors may still be restarted. The field is set only in the leader's process.
    #[serde(skip)]
    pub only_taker: Option<ExecutorName>,
}

impl ClusterStatus {
    /// The status of a cluster without executors.
    #[must_use]
    pub fn new(cluster: ClusterName, manager: ManagerId, revision: Revision, shard_count: ShardCount) -> Self {
        Self {
            cluster,
            manager,
            revision,
            shard_count,
            totals: ShardTotals::default(),
            set_aside: 0,
            unassigned_because: None,
            troubles: Vec::new(),
            problems: Vec::new(),
            executors: Vec::new(),
            leading_ms: 0,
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
            placement: None,
            only_taker: None,
        }
    }

    /// Whether there are executors, but none can be given a shard, because each is draining or superseded.
    #[must_use]
    pub fn nobody_takes(&self) -> bool {
        !self.executors.is_empty() && self.executors.iter().all(|executor| executor.draining || executor.superseded)
    }

    /// How many shards have an owner and are not served yet.
    #[must_use]
    pub fn loading(&self) -> u32 {
        self.executors.iter().map(|executor| executor.loading).sum()
    }

    /// Records `why` as the reason not to restart any process. If such a reason is recorded already, the earlier one is
    /// kept.
    pub fn block_restarts(&mut self, why: &str) {
        if let Some(summary) = &mut self.summary {
            // If `only_taker` is set, the recorded reason spares drained executors. The new reason applies to all
            // processes, so it replaces the recorded one.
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
        let is_drained = |name: &ExecutorName| self.executors.iter().all(|it| it.name != *name || it.draining);
        match executor {
            Some(name) if self.executors.iter().all(|it| it.name != *name) => {
                Some(format!("no executor {name} is registered"))
            }
            Some(name) if self.only_taker.as_ref().is_some_and(|taker| taker != name) && is_drained(name) => None,
            Some(_) | None => summary.restart_blocker.clone(),
        }
    }

    /// Adds a trouble, which also blocks restarts.
    pub fn add_trouble(&mut self, trouble: String) {
        self.block_restarts(&trouble);
        self.troubles.push(trouble);
    }

    /// Adds the managers, and a trouble for each missing one.
    pub fn add_managers(&mut self, managers: Vec<ManagerStatus>) {
        for ManagerStatus { address, .. } in managers.iter().filter(|it| it.role == ManagerRole::Missing) {
            self.add_trouble(format!(
                "manager {address} left the election without a clean stop: start it again, or check its connection to the store"
            ));
        }
        self.managers = managers;
    }

    /// Adds the members of the store, and a trouble for each that does not serve.
    pub fn add_store_members(&mut self, members: Vec<StoreMember>) {
        for trouble in members.iter().filter_map(StoreMember::trouble) {
            self.add_trouble(trouble);
        }
        self.store_members = members;
    }
}
