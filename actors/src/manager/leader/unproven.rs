//! Protects another cluster when this one's store is a copy of that cluster's store.
//!
//! A stored executor or gateway is *unproven* until it has contacted this leader, or is named in the routing table that
//! this manager kept as a standby. The leader dials no unproven executor, and gives out no routing table while any
//! member is unproven. Running gateways keep their tables.
//!
//! As a result, every table that is given out names only members of this cluster. A standby that has kept such a table
//! can therefore lead without waiting for those members to contact it.

use super::Leader;
use crate::manager::KeptTable;
use actix::Context;
use leasehold_model::command::Changes;
use leasehold_model::error::Refusal;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::ids::GatewayId;
use leasehold_model::leader::Published;
use leasehold_model::state::ClusterState;
use leasehold_model::{Address, ExecutorId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const WITHHELD: &str = "the routing table is withheld until each stored executor has renewed with this leader, or its \
    lease has ended; if the database is a copy, see \"A staging copy\" in docs/deploy/units.md";

/// The executors and gateways that are still unproven. None is added after the leader has started.
#[derive(Default)]
pub(super) struct Unproven {
    executors: BTreeMap<ExecutorId, Address>,
    gateways: BTreeSet<GatewayId>,
}

impl Unproven {
    /// The members of `state` that `proven` does not name.
    pub fn of(state: &ClusterState, proven: &KeptTable) -> Self {
        let mut executors = BTreeMap::from_iter(state.executors().map(|(id, row)| (id, row.address.clone())));
        let mut gateways = BTreeSet::from_iter(state.members().gateways.iter().map(|(id, _)| *id));

        if let Some(kept) = proven.get() {
            for owner in &kept.routing.table.owners {
                executors.remove(&owner.executor);
            }
            gateways.retain(|id| !kept.routing.members.gateways.contains_key(id));
        }

        let unproven = Self { executors, gateways };
        if !unproven.is_empty() {
            tracing::info!(executors = unproven.executors.len(), gateways = unproven.gateways.len(), "{WITHHELD}");
        }
        unproven
    }

    fn is_empty(&self) -> bool {
        self.executors.is_empty() && self.gateways.is_empty()
    }

    pub fn contains(&self, executor: ExecutorId) -> bool {
        self.executors.contains_key(&executor)
    }

    /// Stops waiting for members that cannot prove themselves any more. A member is forgotten if `state` lacks it. An
    /// executor without a tunnel is also forgotten if another one has registered at its address since `before`.
    pub fn follow(&mut self, before: &ClusterState, state: &ClusterState, changes: &Changes) {
        let newcomers = || changes.executors.iter().filter(|(id, _)| before.executor(**id).is_none());
        let is_taken = |id: &ExecutorId, address: &Address| {
            !state.members().tunnels.contains_key(id) && newcomers().any(|(_, row)| row.address == *address)
        };
        self.executors.retain(|id, address| state.executor(*id).is_some() && !is_taken(id, address));
        self.gateways.retain(|id| state.members().gateways.contains_key(id));
    }

    /// Marks the routing table as withheld while any member is unproven.
    pub fn restrict(&self, mut published: Published) -> Arc<Published> {
        if !self.is_empty() {
            published.refusal.get_or_insert_with(|| Refusal::LeadershipUnconfirmed { why: WITHHELD.to_owned() });
            published.is_withheld = true;
        }
        Arc::new(published)
    }
}

impl Leader {
    /// Records that `executor` has contacted this leader, which proves that it belongs to this cluster.
    pub(super) fn prove_executor(&mut self, executor: ExecutorId, ctx: &mut Context<Self>) {
        let Some(address) = self.unproven.executors.remove(&executor) else { return };
        if self.core.kind_of(executor) == Some(ExecutorKind::Dialled) {
            self.open_session(executor, address, ctx);
        }
        self.publish_again();
    }

    pub(super) fn prove_gateway(&mut self, gateway: GatewayId) {
        if self.unproven.gateways.remove(&gateway) {
            self.publish_again();
        }
    }

    fn publish_again(&self) {
        let state = Arc::clone(&self.published.borrow().state);
        self.published.send_replace(self.unproven.restrict(self.core.published(state)));
    }
}
