//! The released shapes of [`crate::status`]: the brief status and its details are two structs.

use super::follower_mark::kind_of;
use crate::ids::{Address, ClusterName, ExecutorId, ExecutorName, ManagerId, Revision, ShardCount, Version};
use crate::leader::ClusterOverview;
use crate::membership::{GatewayStatus, PresenceReport};
use crate::message::{Condition, ShardTotals, Weight};
use crate::oplog_store::OplogStoreRef;
use crate::report::{ManagerStatus, MissingExecutor, ProgramStatus, StoreMember, Summary};
use crate::state::ClusterState;
use crate::status;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One executor as the leader sees it.
///
/// Kept for released programs. Its successor is [`crate::status::ExecutorStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutorStatus {
    /// The life.
    pub id: ExecutorId,
    /// Its name.
    pub name: ExecutorName,
    /// Where it is dialled.
    pub address: Address,
    /// Failure domain, if any.
    pub zone: Option<String>,
    /// Its share relative to others.
    pub weight: Weight,
    /// Shards owned.
    pub owned: u32,
    /// Shards it is still releasing.
    pub releasing: u32,
    /// Milliseconds left on its lease by the leader's clock.
    pub lease_remaining_ms: u64,
    /// Whether it was asked to leave.
    pub draining: bool,
    /// Whether a newer life has its name.
    pub superseded: bool,
    /// How long the newest push has gone unanswered, in milliseconds; `None` when it has not.
    pub lagging_ms: Option<u64>,
    /// What it last said of itself.
    pub condition: Condition,
    /// When it registered, Unix milliseconds; for showing only.
    pub registered_at_ms: i64,
}

/// A short account of the cluster, for people.
///
/// Kept for released programs. Its successor is [`crate::status::ClusterStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Why shards have no owner, if any has none: never empty while `totals.unassigned > 0`.
    pub unassigned_because: Option<String>,
    /// What is wrong at the moment, one sentence each, worst first.
    pub troubles: Vec<String>,
    /// Every executor, by name.
    pub executors: Vec<ExecutorStatus>,
    /// How long this process has led, in milliseconds.
    pub leading_ms: u64,
}

impl ClusterStatus {
    /// As [`status::ClusterStatus::nobody_takes`].
    #[must_use]
    pub fn nobody_takes(&self) -> bool {
        status::ClusterStatus::from(self.clone()).nobody_takes()
    }
}

/// A [`ClusterStatus`] with details. Whatever is wrong in the details is also among the status' troubles.
///
/// Kept for released programs. Its successor is [`crate::status::ClusterStatus`].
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
    /// Pins, the pause and the hottest shards. An older manager sends none.
    pub placement: Option<status::PlacementStatus>,
    /// The only executor that takes shards, while nothing else blocks restarts. Known in the leader's process only.
    #[serde(skip)]
    pub(crate) only_taker: Option<ExecutorName>,
}

impl ClusterReport {
    /// As [`status::ClusterStatus::block_restarts`].
    pub fn block_restarts(&mut self, why: &str) {
        self.edit(|status| status.block_restarts(why));
    }

    /// As [`status::ClusterStatus::restart_blocker`].
    #[must_use]
    pub fn restart_blocker(&self, executor: Option<&ExecutorName>) -> Option<String> {
        status::ClusterStatus::from(self.clone()).restart_blocker(executor)
    }

    /// As [`status::ClusterStatus::add_trouble`].
    pub fn add_trouble(&mut self, trouble: String) {
        self.edit(|status| status.add_trouble(trouble));
    }

    /// As [`status::ClusterStatus::add_managers`].
    pub fn add_managers(&mut self, managers: Vec<ManagerStatus>) {
        self.edit(|status| status.add_managers(managers));
    }

    /// As [`status::ClusterStatus::add_store_members`].
    pub fn add_store_members(&mut self, members: Vec<StoreMember>) {
        self.edit(|status| status.add_store_members(members));
    }

    fn edit(&mut self, edit: impl FnOnce(&mut status::ClusterStatus)) {
        let mut status = self.clone().into();
        edit(&mut status);
        *self = status.into();
    }
}

impl From<ClusterStatus> for ClusterReport {
    fn from(status: ClusterStatus) -> Self {
        status::ClusterStatus::from(status).into()
    }
}

impl From<status::ExecutorStatus> for ExecutorStatus {
    fn from(it: status::ExecutorStatus) -> Self {
        Self {
            id: it.id,
            name: it.name,
            address: it.address,
            zone: it.zone,
            weight: it.weight,
            owned: it.owned,
            releasing: it.releasing,
            lease_remaining_ms: it.lease_remaining_ms,
            draining: it.draining,
            superseded: it.superseded,
            lagging_ms: it.lagging_ms,
            condition: it.condition,
            registered_at_ms: it.registered_at_ms,
        }
    }
}

impl From<ExecutorStatus> for status::ExecutorStatus {
    fn from(it: ExecutorStatus) -> Self {
        Self {
            id: it.id,
            name: it.name,
            address: it.address,
            zone: it.zone,
            weight: it.weight,
            owned: it.owned,
            releasing: it.releasing,
            lease_remaining_ms: it.lease_remaining_ms,
            draining: it.draining,
            superseded: it.superseded,
            lagging_ms: it.lagging_ms,
            condition: it.condition,
            registered_at_ms: it.registered_at_ms,
            kind: kind_of(it.id),
            objection: None,
            loading: 0,
            preparing: 0,
            load_per_min: None,
        }
    }
}

impl From<ClusterStatus> for status::ClusterStatus {
    fn from(it: ClusterStatus) -> Self {
        Self {
            totals: it.totals,
            unassigned_because: it.unassigned_because,
            troubles: it.troubles,
            executors: it.executors.into_iter().map(Into::into).collect(),
            leading_ms: it.leading_ms,
            ..Self::new(it.cluster, it.manager, it.revision, it.shard_count)
        }
    }
}

impl From<ClusterReport> for status::ClusterStatus {
    fn from(it: ClusterReport) -> Self {
        Self {
            summary: it.summary,
            oplog_store: it.oplog_store,
            missing_executors: it.missing_executors,
            gateways: it.gateways,
            presence: it.presence,
            managers: it.managers,
            store_members: it.store_members,
            version: it.version,
            programs: it.programs,
            notes: it.notes,
            placement: it.placement,
            only_taker: it.only_taker,
            ..it.status.into()
        }
    }
}

impl From<status::ClusterStatus> for ClusterReport {
    fn from(it: status::ClusterStatus) -> Self {
        Self {
            status: ClusterStatus {
                cluster: it.cluster,
                manager: it.manager,
                revision: it.revision,
                shard_count: it.shard_count,
                totals: it.totals,
                unassigned_because: it.unassigned_because,
                troubles: it.troubles,
                executors: it.executors.into_iter().map(Into::into).collect(),
                leading_ms: it.leading_ms,
            },
            summary: it.summary,
            oplog_store: it.oplog_store,
            missing_executors: it.missing_executors,
            gateways: it.gateways,
            presence: it.presence,
            managers: it.managers,
            store_members: it.store_members,
            version: it.version,
            programs: it.programs,
            notes: it.notes,
            placement: it.placement,
            only_taker: it.only_taker,
        }
    }
}

/// The cluster at one moment.
///
/// Kept for released programs. Its successor is [`crate::leader::ClusterOverview`].
#[derive(Debug, Clone)]
pub struct Overview {
    /// The report, with its summary.
    pub report: ClusterReport,
    /// The state that it was made of.
    pub state: Arc<ClusterState>,
    /// The length of a lease.
    pub lease_ms: u64,
    /// The executors whose shards are in doubt, each with the reason.
    pub doubts: BTreeMap<ExecutorId, String>,
    /// What hosts say that they cannot do.
    pub reports: BTreeMap<ExecutorId, String>,
}

impl From<ClusterOverview> for Overview {
    fn from(ClusterOverview { status, state, lease_ms, doubts, reports, .. }: ClusterOverview) -> Self {
        Self { report: status.into(), state, lease_ms, doubts, reports }
    }
}
