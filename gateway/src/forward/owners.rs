//! Chooses the host for a forwarded request.

use super::hop;
use crate::retry::Places;
use leasehold_model::compat::follower_mark::kind_of;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::ExecutorKind;
use leasehold_model::membership::Routing;
use leasehold_model::message::{Owner, Route};
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ExecutorId, ShardCount, ShardId};

/// Of how many random shards the owners are compared for a request without a key.
const CANDIDATES: usize = 8;

/// The owners in one routing table.
pub(super) struct Owners {
    pub(super) routing: Routing,
    count: ShardCount,
    /// Whether services without a tunnel are reached.
    direct: bool,
}

impl Owners {
    /// `None` for a table without shards.
    pub(super) fn new(routing: Routing, direct: bool) -> Option<Self> {
        let count = ShardCount::new(u32::try_from(routing.table.routes.len()).ok()?).ok()?;
        Some(Self { routing, count, direct })
    }

    pub(super) fn shard_of(&self, key: &str) -> ShardId {
        shard_of_key(key, self.count)
    }

    pub(super) fn has_tunnel(&self, owner: &Owner) -> bool {
        self.routing.members.tunnels.contains_key(&owner.executor)
    }

    /// The owner of `shard`. Callers are redirected to one that is not forwarded to.
    pub(super) fn of(&self, shard: ShardId) -> Result<&Owner, CallError> {
        let table = &self.routing.table;
        let why = || format!("`shard-manager explain {shard}` says why");
        Err(CallError::Refused(match table.owner(shard) {
            Some((owner, _)) if self.has_tunnel(owner) || (self.direct && is_service(owner)) => return Ok(owner),
            Some(_) if self.direct => return Err(hop::runs_agents()),
            Some((owner, _)) => Refusal::WrongOwner { shard, owner: Some(owner.clone()), revision: table.revision },
            None if self.routing.parked.contains(&shard) => Refusal::ShardParked { shard },
            None if table.routes[shard.index()] == Route::Unassigned => Refusal::ShardUnassigned { shard, why: why() },
            None => Refusal::HandoffInProgress { shard, why: why() },
        }))
    }

    /// F8: a host that serves shards, so one that has joined and is fit. Those with a backlog come last, and so does the
    /// one that was `tried`.
    pub(super) fn any(&self, places: &Places, tried: Option<ExecutorId>) -> Result<&Owner, CallError> {
        let serving = |shard| {
            let (owner, _) = self.routing.table.owner(shard)?;
            (is_service(owner) && (self.direct || self.has_tunnel(owner))).then_some(owner)
        };
        let sample = (0..CANDIDATES).filter_map(|_| serving(ShardId(rand::random_range(0..self.count.get()))));
        let best = sample.min_by_key(|owner| (Some(owner.executor) == tried, places.backlog(owner.executor)));
        best.or_else(|| self.count.shards().find_map(serving)).ok_or_else(|| {
            let advice = if self.direct { "see `shard-manager status`" } else { "route.forward is off" };
            CallError::Unreachable(format!("no service that this gateway reaches has a shard; {advice}"))
        })
    }
}

/// The address of any other is its gRPC port.
fn is_service(owner: &Owner) -> bool {
    kind_of(owner.executor) == ExecutorKind::Follower
}
