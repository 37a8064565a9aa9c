//! The shards that have an owner but are not served yet, because the owner is still loading them.
//!
//! Placement, the views and the history all take this fact from here, so that they agree. A host is tracked once it has
//! reported its progress to this leader.

use crate::ids::{ExecutorId, Revision, ShardId};
use crate::progress::Progress;
use crate::set::Claim;
use crate::state::ClusterState;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// One shard that its owner does not serve yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    /// When the load began.
    pub since: Tick,
    /// The commit that granted it. 0 if this leader learnt of the load from the host's report.
    granted: Revision,
    /// Whether it was served under this epoch already, until the owner's lease lapsed.
    pub lapsed: bool,
    /// Whether the owner may know of the grant. `false` is a promise that the grant has not been sent to it.
    pub is_sent: bool,
}

/// The loading shards, by owner. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Loading {
    by_owner: OrdMap<ExecutorId, Arc<BTreeMap<ShardId, Arrival>>>,
    total: usize,
}

impl Loading {
    pub const fn total(&self) -> usize {
        self.total
    }

    pub fn count(&self, owner: ExecutorId) -> usize {
        self.by_owner.get(&owner).map_or(0, |shards| shards.len())
    }

    pub fn get(&self, owner: ExecutorId, shard: ShardId) -> Option<Arrival> {
        self.by_owner.get(&owner)?.get(&shard).copied()
    }

    pub fn owners(&self) -> impl Iterator<Item = ExecutorId> {
        self.by_owner.keys().copied()
    }

    /// The shards that `owner` loads, ascending.
    pub fn at(&self, owner: ExecutorId) -> impl Iterator<Item = (ShardId, Arrival)> {
        self.by_owner.get(&owner).into_iter().flat_map(|shards| shards.iter()).map(|(shard, it)| (*shard, *it))
    }

    /// Those of `shards` that `owner` loads.
    pub fn among(&self, owner: ExecutorId, shards: &OrdSet<ShardId>) -> impl Iterator<Item = ShardId> {
        // `shards` is usually empty, and then the owner's loads need no scan.
        let owner = if shards.is_empty() { None } else { Some(owner) };
        owner.into_iter().flat_map(|owner| self.at(owner)).map(|(shard, _)| shard).filter(|it| shards.contains(it))
    }

    /// When the longest load at `owner` began.
    pub fn oldest(&self, owner: ExecutorId) -> Option<Tick> {
        self.at(owner).filter(|(_, it)| !it.lapsed).map(|(_, it)| it.since).min()
    }

    /// Notes that the commit `granted` has given `shard` to `owner`.
    pub(super) fn grant(&mut self, now: Tick, owner: ExecutorId, shard: ShardId, granted: Revision) {
        self.insert(owner, shard, Arrival { since: now, granted, lapsed: false, is_sent: !owner.is_follower() });
    }

    /// Notes that `owner` may know of all grants up to `revision`.
    pub(super) fn note_sent(&mut self, owner: ExecutorId, revision: Revision) {
        let is_new = |arrival: &Arrival| !arrival.is_sent && arrival.granted <= revision;
        // Look first, because `make_mut` copies a map that a snapshot shares.
        if !self.at(owner).any(|(_, arrival)| is_new(&arrival)) {
            return;
        }
        for arrival in Arc::make_mut(&mut self.by_owner[&owner]).values_mut() {
            if is_new(arrival) {
                arrival.is_sent = true;
            }
        }
    }

    fn insert(&mut self, owner: ExecutorId, shard: ShardId, arrival: Arrival) {
        let shards = Arc::make_mut(self.by_owner.entry(owner).or_default());
        if shards.insert(shard, arrival).is_none() {
            self.total += 1;
        }
    }

    pub(super) fn remove(&mut self, owner: ExecutorId, shard: ShardId) -> Option<Arrival> {
        // Look first, because `make_mut` copies a map that a snapshot shares.
        self.get(owner, shard)?;

        let shards = Arc::make_mut(self.by_owner.get_mut(&owner)?);
        let arrival = shards.remove(&shard);
        if shards.is_empty() {
            self.by_owner.remove(&owner);
        }
        self.total -= 1;
        arrival
    }

    /// Adds the shards that `owner` reports as loading. Returns whether any is new.
    pub(super) fn add(&mut self, now: Tick, state: &ClusterState, owner: ExecutorId, progress: &Progress) -> bool {
        let before = self.total;
        for (&shard, &for_ms) in &progress.loading {
            if state.held_by(owner).owned.contains(shard) && self.get(owner, shard).is_none() {
                let since = now.minus(Duration::from_millis(for_ms));
                let arrival = Arrival { since, granted: Revision(0), lapsed: progress.lapsed, is_sent: true };
                self.insert(owner, shard, arrival);
            }
        }
        self.total > before
    }

    /// Removes and returns the shards that `claim` shows as served.
    ///
    /// A claim without `progress` is the answer to a push. It ends only the loads that began with a grant by this
    /// leader.
    pub(super) fn take_served(
        &mut self,
        state: &ClusterState,
        owner: ExecutorId,
        claim: &Claim,
        progress: Option<&Progress>,
    ) -> Vec<(ShardId, Arrival)> {
        let is_served = |(shard, arrival): &(ShardId, Arrival)| {
            arrival.granted <= claim.applied
                && claim.shards.epoch_of(*shard) == state.shard(*shard).map(|row| row.epoch)
                && progress.map_or(arrival.granted > Revision(0), |it| !it.loading.contains_key(shard))
        };
        let served: Vec<_> = self.at(owner).filter(is_served).collect();
        for (shard, _) in &served {
            self.remove(owner, *shard);
        }
        served
    }
}
