//! What the leader tells people and routers: the status, explanations, previews and routing tables.
//!
//! Building these can take long in a large cluster, and no renewal may wait for that. So the leader only takes a cheap
//! snapshot, a [`View`], and the rest is computed from that on another thread.

mod absences;
mod gateways;
mod health;
mod leases;
mod outage;
mod overview;
mod placement;
mod problems;
mod programs;
mod reachability;
mod reports;
mod routing;
mod status;
mod unconfirmed;

pub use overview::ClusterOverview;
pub use placement::Previewer;
pub(crate) use reports::ranges;
pub use routing::{Published, routing_table};

use super::fleet::Fleet;
use super::gateways::Gateways;
use super::leases::{GatewayLeases, Lease, Table};
use super::missing::Missing;
use super::reconciliation::Reconciliation;
use super::records::Records;
use super::timelines::TimelineGuard;
use super::{Failures, Leader, Settings};
use crate::ids::{ExecutorId, ManagerId, ShardId};
use crate::message::ShardExplanation;
use crate::plan::{self, Input};
use crate::state::ClusterState;
use crate::status::ClusterStatus;
use crate::time::Tick;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The leader at one moment. Taking it costs little, and any thread can read it.
#[derive(Debug, Clone)]
pub struct View {
    now: Tick,
    now_ms: i64,
    placement: plan::Snapshot,
    settings: Settings,
    manager: ManagerId,
    began: Tick,
    state: Arc<ClusterState>,
    records: Records,
    leases: Table,
    gateway_leases: GatewayLeases,
    guard: TimelineGuard,
    reconciliation: Option<Reconciliation>,
    gateways: Gateways,
    missing: Missing,
    /// The executors whose renewal waits for the store.
    asking: BTreeSet<ExecutorId>,
    settle_until: Option<Tick>,
    pass_trouble: Option<String>,
    refused_write: Option<(Tick, String)>,
}

impl View {
    fn fleet(&self) -> Fleet<'_> {
        Fleet {
            now: self.now,
            settings: &self.settings,
            state: &self.state,
            records: &self.records,
            leases: &self.leases,
        }
    }
}

impl Leader {
    /// This leadership's process.
    #[must_use]
    pub const fn manager(&self) -> ManagerId {
        self.manager
    }

    /// The last committed state.
    #[must_use]
    pub const fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }

    /// When the grants to `id` end on the manager's clock. Witnesses may extend its lease beyond that.
    #[must_use]
    pub fn deadline(&self, id: ExecutorId) -> Option<Tick> {
        self.leases.executors().get(id).map(Lease::deadline)
    }

    /// A snapshot at `now`.
    #[must_use]
    pub fn view(&self, now: Tick) -> View {
        View {
            now,
            now_ms: self.unix_ms(now),
            placement: self.planner.snapshot(),
            settings: self.settings.clone(),
            manager: self.manager,
            began: self.began,
            state: Arc::clone(&self.state),
            records: self.records.clone(),
            leases: self.leases.executors().clone(),
            gateway_leases: self.leases.gateways().clone(),
            guard: self.guard.clone(),
            reconciliation: self.reconciliation.clone(),
            gateways: self.gateways.clone(),
            missing: self.missing.clone(),
            asking: self.leases.asking(now, &self.state),
            settle_until: self.pass.settle_until,
            pass_trouble: self.pass.trouble.clone(),
            refused_write: self.pass.refused.clone(),
        }
    }

    /// A copy of the planner at `now`, to preview moves with.
    #[must_use]
    pub fn previewer(&self, now: Tick) -> Previewer {
        Previewer { view: self.view(now), planner: self.planner.clone() }
    }

    /// The executors that have lapsed or crashed lately.
    #[must_use]
    pub const fn failures(&self) -> &Failures {
        &self.failures
    }

    /// [`View::status`] at `now`.
    #[must_use]
    pub fn status(&self, now: Tick) -> ClusterStatus {
        self.view(now).status()
    }

    /// One shard's row at `now`, and why it is as it is. `None` if there is no such shard.
    #[must_use]
    pub fn explain(&self, now: Tick, shard: ShardId) -> Option<ShardExplanation> {
        let view = self.view(now);
        let mut explanation = view.explain(shard)?;
        let input = Input { state: &self.state, hosts: &view.fleet(), now, now_ms: view.now_ms };
        explanation.because.extend(self.planner.explain(&input, shard));
        explanation.because.extend(view.explain_health(shard));
        explanation.because.extend(self.handovers.explain(shard));
        explanation.because.extend(explanation.owner.as_ref().and_then(|it| view.explain_tunnel(it.executor)));
        Some(explanation)
    }
}
