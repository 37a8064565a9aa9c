//! Decodes the routing table, and the operator's calls `ExplainShard` and `SetDraining`.

use super::{Decoded, Path, any_shard, at_most, millis, owner, required};
use crate::bounds::MAX_LIST;
use crate::wire;
use leasehold_model::message::{Route, RoutingTable, ShardExplanation};
use leasehold_model::{ClusterName, ExecutorName, InvalidValue, ManagerId, Revision, ShardCount, ShardEpoch, ShardId};

/// The table in the answer to `GetRoutingTable`, or in an item of `WatchRoutingTable`.
pub(crate) fn routing_table(wire: Option<wire::RoutingTable>) -> Decoded<RoutingTable> {
    table(required("table", wire)?).within("table")
}

fn table(wire: wire::RoutingTable) -> Decoded<RoutingTable> {
    let cluster = ClusterName::new(wire.cluster)?;
    let manager = ManagerId::from_slice("manager_id", &wire.manager_id)?;
    let revision = Revision::new(wire.revision)?;

    at_most("owners", wire.owners.len(), MAX_LIST)?;
    let shards = u32::try_from(wire.routes.len()).unwrap_or(u32::MAX);
    ShardCount::new(shards).called("routes")?;
    if wire.epochs.len() != wire.routes.len() {
        let found = wire.epochs.len();
        let expected = wire.routes.len();
        return Err(InvalidValue::new("epochs", format!("{found} entries"), format!("{expected}, one per route")));
    }

    let known = wire.owners.len();
    let listed = wire.owners.into_iter().enumerate();
    let owners = listed.map(|(at, wire)| owner(wire).map_err(|invalid| invalid.within(&format!("owners[{at}]"))));
    let owners = owners.collect::<Decoded<_>>()?;

    let listed = wire.routes.iter().zip(&wire.epochs).enumerate();
    let routes = listed
        .map(|(at, (wire, epoch))| {
            route(*wire, *epoch, known).map_err(|invalid| invalid.within(&format!("routes[{at}]")))
        })
        .collect::<Decoded<_>>()?;
    Ok(RoutingTable { cluster, manager, revision, owners, routes })
}

/// Decodes one entry of `routes`. `0` means unassigned, `2i+1` owned by `owners[i]`, and `2i+2` being handed off by
/// `owners[i]`. The parameter `owners` is the length of that list.
pub(super) fn route(wire: u32, epoch: u64, owners: usize) -> Decoded<Route> {
    let Some(place) = wire.checked_sub(1) else { return Ok(Route::Unassigned) };
    let at = place / 2;
    if at as usize >= owners {
        return Err(InvalidValue::new("owner", at, format!("an index into the {owners} owners")));
    }
    Ok(if place % 2 == 0 { Route::Owned(at, ShardEpoch::owned(epoch)?) } else { Route::Releasing(at) })
}

/// `ExplainShard`. A missing shard is an error, and does not default to shard 0.
pub(crate) fn shard(wire: wire::ExplainShardRequest) -> Decoded<ShardId> {
    any_shard(required("shard", wire.shard)?)
}

/// The answer to `ExplainShard`.
pub(crate) fn explanation(wire: wire::ExplainShardResponse) -> Decoded<ShardExplanation> {
    at_most("because", wire.because.len(), MAX_LIST)?;
    let state = match wire::ShardState::try_from(wire.state) {
        Ok(wire::ShardState::Unassigned) => "unassigned",
        Ok(wire::ShardState::Owned) => "owned",
        Ok(wire::ShardState::Releasing) => "releasing",
        Ok(wire::ShardState::Unspecified) | Err(_) => {
            return Err(InvalidValue::new("state", wire.state, "1 (unassigned), 2 (owned), 3 (releasing)"));
        }
    };
    Ok(ShardExplanation {
        shard: any_shard(wire.shard)?,
        epoch: ShardEpoch::new(wire.epoch)?,
        state: state.to_owned(),
        owner: wire.owner.map(owner).transpose().within("owner")?,
        lease_remaining_ms: wire.lease_remaining_ms.map(|ms| millis("lease_remaining_ms", ms)).transpose()?,
        because: wire.because,
    })
}

/// `SetDraining`.
pub(crate) fn draining(wire: wire::SetDrainingRequest) -> Decoded<(ExecutorName, bool)> {
    Ok((ExecutorName::new(wire.name)?, wire.draining))
}
