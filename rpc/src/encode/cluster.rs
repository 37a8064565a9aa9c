//! Encodes the routing table, and the operator's calls `ExplainShard` and `SetDraining`.

use super::owner;
use crate::wire;
use leasehold_model::message::{Route, RoutingTable, ShardExplanation};
use leasehold_model::{ExecutorName, ShardId};

/// The table in the answer to `GetRoutingTable`, or in an item of `WatchRoutingTable`.
pub(crate) fn routing_table(table: &RoutingTable) -> Option<wire::RoutingTable> {
    let (routes, epochs) = table.routes.iter().map(route).unzip();
    Some(wire::RoutingTable {
        cluster: table.cluster.to_string(),
        manager_id: table.manager.as_bytes().to_vec(),
        revision: table.revision.0,
        owners: table.owners.iter().map(owner).collect(),
        routes,
        epochs,
        members: None,
        parked: Vec::new(),
    })
}

/// A route's entries in the lists `routes` and `epochs`. In `routes`, `0` means unassigned, `2i+1` owned by
/// `owners[i]`, and `2i+2` being handed off by `owners[i]`.
pub(super) const fn route(route: &Route) -> (u32, u64) {
    match route {
        Route::Unassigned => (0, 0),
        Route::Owned(at, epoch) => (at.saturating_mul(2).saturating_add(1), epoch.get()),
        Route::Releasing(at) => (at.saturating_mul(2).saturating_add(2), 0),
    }
}

/// `ExplainShard`.
pub(crate) fn shard(shard: ShardId) -> wire::ExplainShardRequest {
    wire::ExplainShardRequest { shard: Some(shard.0) }
}

/// The answer to `ExplainShard`.
pub(crate) fn explanation(explanation: ShardExplanation) -> wire::ExplainShardResponse {
    let state = match explanation.state.as_str() {
        "unassigned" => wire::ShardState::Unassigned,
        "owned" => wire::ShardState::Owned,
        "releasing" => wire::ShardState::Releasing,
        _ => wire::ShardState::Unspecified,
    };
    wire::ExplainShardResponse {
        shard: explanation.shard.0,
        epoch: explanation.epoch.get(),
        state: state.into(),
        owner: explanation.owner.as_ref().map(owner),
        lease_remaining_ms: explanation.lease_remaining_ms,
        because: explanation.because,
    }
}

/// `SetDraining`.
pub(crate) fn draining(name: ExecutorName, draining: bool) -> wire::SetDrainingRequest {
    wire::SetDrainingRequest { name: name.into(), draining }
}
