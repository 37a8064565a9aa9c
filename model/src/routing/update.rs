//! What a watcher of the routing table receives.
//!
//! A table has a row for each shard, and most commits change few of them. So a watcher gets the whole table once, and
//! then only [`Difference`]s.

use crate::ids::{ExecutorId, GatewayId, InvalidValue, Revision, ShardEpoch, ShardId};
use crate::membership::{Gateway, Members, Routing, TunnelRecord};
use crate::message::{Owner, Route, RoutingTable};
use crate::records::{Record, Table};
use crate::state::{ClusterState, ShardState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How soon a watcher wants to hear of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// After each commit. For gateways, which route every call by the table.
    AtOnce,
    /// At most every 100 ms, and only if more than the revision changed. For executors, which use the table for
    /// redirects.
    Coalesced,
}

/// One message to a watcher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// Replaces what the watcher has.
    Table(Routing),
    /// Changes what the watcher has.
    Difference(Difference),
    /// Executors that have failed. It is sent after the difference that takes their shards, and after each whole table,
    /// but only with [`Pace::AtOnce`].
    Failures(Vec<Failure>),
}

/// An executor has lapsed or crashed. Requests that were routed to it by a table older than `revision` will get no
/// useful answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failure {
    /// Which executor. It may still be registered, and may serve again later.
    pub executor: ExecutorId,
    /// The commit that took its shards.
    pub revision: Revision,
}

/// A [`Route`] that names its executor by id, so that it means the same in every table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardRoute {
    /// Nobody owns the shard.
    Unassigned,
    /// This executor may admit work for it.
    Owned(ExecutorId, ShardEpoch),
    /// This executor is handing it off.
    Releasing(ExecutorId),
}

impl ShardRoute {
    fn of(state: &ClusterState, shard: ShardId) -> Option<Self> {
        let row = state.shard(shard)?;
        Some(match row.state {
            ShardState::Unassigned => Self::Unassigned,
            ShardState::Owned(owner) => Self::Owned(owner, row.epoch),
            ShardState::Releasing { from, .. } => Self::Releasing(from),
        })
    }
}

/// What changed between two [`Routing`]s of one manager process. In each map, `None` removes the entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The revision that it builds on.
    pub base: Revision,
    /// The revision that it leads to.
    pub revision: Revision,
    /// Executors that came, went or have another address.
    pub owners: BTreeMap<ExecutorId, Option<Owner>>,
    /// The new route of each shard that changed.
    pub routes: BTreeMap<ShardId, ShardRoute>,
    /// All parked shards, if they changed.
    pub parked: Option<Arc<BTreeSet<ShardId>>>,
    /// Gateways that changed.
    pub gateways: BTreeMap<GatewayId, Option<Gateway>>,
    /// Tunnel records that changed.
    pub tunnels: BTreeMap<ExecutorId, Option<TunnelRecord>>,
    /// The new [`Routing::reconnect_grace`].
    pub reconnect_grace: Duration,
    /// The new [`Routing::sent_at_ms`].
    pub sent_at_ms: i64,
}

impl Difference {
    /// Compares two snapshots of one cluster. The cost follows what changed between them.
    #[must_use]
    pub fn between(before: &ClusterState, after: &ClusterState, reconnect_grace: Duration, sent_at_ms: i64) -> Self {
        let tunnels = changes(&before.members().tunnels, &after.members().tunnels);
        // A tunnelled executor's address is in its tunnel record.
        let executors = after.executors_changed_since(before).chain(tunnels.keys().copied());
        let owners = executors.map(|id| (id, after.owner(id))).filter(|(id, owner)| *owner != before.owner(*id));
        let routes = after.shards_changed_since(before).filter_map(|shard| {
            let route = ShardRoute::of(after, shard)?;
            (ShardRoute::of(before, shard) != Some(route)).then_some((shard, route))
        });

        Self {
            base: before.revision,
            revision: after.revision,
            owners: owners.collect(),
            routes: routes.collect(),
            parked: (before.records.parked != after.records.parked).then(|| Arc::new(after.parked())),
            gateways: changes(&before.members().gateways, &after.members().gateways),
            tunnels,
            reconnect_grace,
            sent_at_ms,
        }
    }

    /// Whether it changes no owner, route or member.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
            && self.routes.is_empty()
            && self.gateways.is_empty()
            && self.tunnels.is_empty()
            && self.parked.is_none()
    }

    /// Merges in the difference that follows this one. Applying the merged difference builds one table instead of two.
    ///
    /// # Errors
    /// `next` builds on another revision. Then nothing is changed.
    pub fn append(&mut self, next: &Self) -> Result<(), InvalidValue> {
        next.check_base(self.revision)?;

        self.owners.extend(next.owners.clone());
        self.routes.extend(&next.routes);
        self.parked = next.parked.clone().or(self.parked.take());
        self.gateways.extend(next.gateways.clone());
        self.tunnels.extend(next.tunnels.clone());

        self.revision = next.revision;
        self.reconnect_grace = next.reconnect_grace;
        self.sent_at_ms = next.sent_at_ms;
        Ok(())
    }

    /// Applies this difference to `before`. The result's owners ascend by id, as in a manager's own table.
    ///
    /// # Errors
    /// It builds on another revision, names a shard that does not exist, or leaves a shard with an unknown executor.
    pub fn apply(&self, before: &Routing) -> Result<Routing, InvalidValue> {
        self.check_base(before.table.revision)?;
        let mut members = Members::clone(&before.members);
        apply_changes(&mut members.gateways, &self.gateways);
        apply_changes(&mut members.tunnels, &self.tunnels);
        Ok(Routing {
            table: Arc::new(self.apply_to_table(&before.table)?),
            members: Arc::new(members),
            parked: Arc::clone(self.parked.as_ref().unwrap_or(&before.parked)),
            reconnect_grace: self.reconnect_grace,
            sent_at_ms: self.sent_at_ms,
        })
    }

    fn check_base(&self, known: Revision) -> Result<(), InvalidValue> {
        if self.base == known {
            return Ok(());
        }
        Err(InvalidValue::new("base_revision", self.base.0, format!("{}, the revision received last", known.0)))
    }

    fn apply_to_table(&self, before: &RoutingTable) -> Result<RoutingTable, InvalidValue> {
        let count = before.routes.len();
        if let Some((shard, _)) = self.routes.last_key_value().filter(|(shard, _)| shard.index() >= count) {
            return Err(InvalidValue::new("shards", shard, format!("a shard below {count}")));
        }

        let kept = before.owners.iter().filter(|owner| !self.owners.contains_key(&owner.executor));
        let mut owners: Vec<Owner> = kept.chain(self.owners.values().flatten()).cloned().collect();
        owners.sort_by_key(|owner| owner.executor);

        let routes = self.new_routes(before, &owners)?;
        Ok(RoutingTable {
            cluster: before.cluster.clone(),
            manager: before.manager,
            revision: self.revision,
            owners,
            routes,
        })
    }

    /// The route of every shard after this difference. A route names its executor by an index into `owners`, the new
    /// list, so unchanged routes need new indexes too.
    fn new_routes(&self, before: &RoutingTable, owners: &[Owner]) -> Result<Vec<Route>, InvalidValue> {
        let index = |id: ExecutorId| u32::try_from(owners.binary_search_by_key(&id, |it| it.executor).ok()?).ok();
        let new_indexes: Vec<_> = before.owners.iter().map(|owner| index(owner.executor)).collect();
        let reindex = |at: u32| *new_indexes.get(at as usize)?;

        let mut changed = self.routes.iter().peekable();
        let routes = before.routes.iter().enumerate().map(|(at, old)| {
            let new = changed.next_if(|(shard, _)| shard.index() == at).map(|(_, route)| *route);
            let route = match (new, old) {
                (Some(ShardRoute::Unassigned), _) | (None, Route::Unassigned) => Some(Route::Unassigned),
                (Some(ShardRoute::Owned(id, epoch)), _) => index(id).map(|it| Route::Owned(it, epoch)),
                (Some(ShardRoute::Releasing(id)), _) => index(id).map(Route::Releasing),
                (None, Route::Owned(owner, epoch)) => reindex(*owner).map(|it| Route::Owned(it, *epoch)),
                (None, Route::Releasing(owner)) => reindex(*owner).map(Route::Releasing),
            };
            route.ok_or_else(|| InvalidValue::new("routes", format!("shard {at}"), "a holder that is among the owners"))
        });
        routes.collect()
    }
}

fn changes<R: Record>(before: &Table<R>, after: &Table<R>) -> BTreeMap<R::Key, Option<R>> {
    after.changes_since(before).map(|(key, _, record)| (key.clone(), record.cloned())).collect()
}

fn apply_changes<R: Record>(table: &mut Table<R>, changes: &BTreeMap<R::Key, Option<R>>) {
    for (key, record) in changes {
        match record {
            Some(record) => {
                table.insert(key.clone(), record.clone());
            }
            None => {
                table.remove(key);
            }
        }
    }
}
