//! Chooses the executor for an HTTP request from the routing table: the owner of the request's key, or a lightly loaded
//! executor if the request has no key.

use super::hop::{self, Destination};
use crate::retry::Places;
use crate::router::Router;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::ExecutorKind;
use leasehold_model::follower_mark::kind_of;
use leasehold_model::membership::Routing;
use leasehold_model::message::{Owner, Route};
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ExecutorId, ShardCount, ShardId};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request avoids an executor that lapsed or crashed during one of its attempts. The leader may take that
/// executor's shards away in several commits, so the next table can still name it.
const AVOID_FAILED: Duration = Duration::from_secs(3);
/// For a request without a key, this many shards are drawn at random, and their owners are compared.
const CANDIDATES: usize = 8;

/// The owners in one routing table.
pub(crate) struct Owners {
    pub(crate) routing: Routing,
    count: ShardCount,
    /// Whether services without a tunnel are reached too, at their addresses.
    direct: bool,
}

impl Owners {
    /// `None` for a table without shards.
    pub(crate) fn new(routing: Routing, direct: bool) -> Option<Self> {
        let count = ShardCount::new(u32::try_from(routing.table.routes.len()).ok()?).ok()?;
        Some(Self { routing, count, direct })
    }

    pub(crate) fn shard_of(&self, key: &str) -> ShardId {
        shard_of_key(key, self.count)
    }

    pub(crate) fn has_tunnel(&self, owner: &Owner) -> bool {
        self.routing.members.tunnels.contains_key(&owner.executor)
    }

    /// The owner of `shard`, or the refusal that explains why the request cannot be sent.
    ///
    /// If this gateway forwards only down tunnels and the owner has no tunnel, the refusal is `WrongOwner`. It names
    /// the owner, so that the caller can connect to it directly.
    pub(crate) fn of(&self, shard: ShardId) -> Result<&Owner, CallError> {
        let table = &self.routing.table;
        let why = || format!("`shard-manager explain {shard}` says why");
        let refusal = match table.owner(shard) {
            Some((owner, _)) if self.has_tunnel(owner) || (self.direct && is_service(owner)) => return Ok(owner),
            Some(_) if self.direct => return Err(hop::runs_agents()),
            Some((owner, _)) => Refusal::WrongOwner { shard, owner: Some(owner.clone()), revision: table.revision },
            None if self.routing.parked.contains(&shard) => Refusal::ShardParked { shard },
            None if table.routes[shard.index()] == Route::Unassigned => Refusal::ShardUnassigned { shard, why: why() },
            None => Refusal::HandoffInProgress { shard, why: why() },
        };
        Err(CallError::Refused(refusal))
    }

    /// The executor that is handing `shard` over.
    pub(crate) fn leaving(&self, shard: ShardId) -> Option<&Owner> {
        let table = &self.routing.table;
        if let Route::Releasing(at) = table.routes[shard.index()] { table.owners.get(at as usize) } else { None }
    }

    /// Where an attempt for `owner` goes, unless that executor is known to have failed.
    ///
    /// `failed` is the last executor that lapsed or crashed during an attempt of this request, and when.
    pub(crate) fn destination(
        &self,
        router: &Router,
        owner: &Owner,
        failed: Option<(ExecutorId, Instant)>,
    ) -> Result<Destination, CallError> {
        let host = router.host(owner.executor);
        let revision = self.routing.table.revision;

        let is_avoided = failed.is_some_and(|(id, at)| id == owner.executor && at.elapsed() < AVOID_FAILED);
        if is_avoided || host.has_failed_since(revision) {
            return Err(CallError::unreachable(format!("{} has lapsed or crashed", owner.name)));
        }
        Ok(Destination { owner: owner.clone(), has_tunnel: self.has_tunnel(owner), host, revision })
    }

    /// An executor for a request without a key. Only owners of shards are chosen, because they
    /// have joined and can serve.
    ///
    /// The executor that was `tried` last is the last choice. Among the others, the one with the smallest backlog of
    /// unanswered calls wins.
    pub(crate) fn any(&self, places: &Places, tried: Option<ExecutorId>) -> Result<&Owner, CallError> {
        let serving = |shard| {
            let (owner, _) = self.routing.table.owner(shard)?;
            (is_service(owner) && (self.direct || self.has_tunnel(owner))).then_some(owner)
        };

        let sample = (0..CANDIDATES).filter_map(|_| serving(ShardId(rand::random_range(0..self.count.get()))));
        let best = sample.min_by_key(|owner| (Some(owner.executor) == tried, places.backlog(owner.executor)));

        // The sample may have missed the few shards that have an owner.
        best.or_else(|| self.count.shards().find_map(serving)).ok_or_else(|| {
            let advice = if self.direct { "see `shard-manager status`" } else { "route.forward is off" };
            CallError::unreachable(format!("no service that this gateway reaches has a shard; {advice}"))
        })
    }
}

/// Whether the executor's address is the HTTP port of a service. An agent executor's address is its gRPC port.
fn is_service(owner: &Owner) -> bool {
    kind_of(owner.executor) == ExecutorKind::Follower
}
