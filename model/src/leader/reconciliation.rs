//! W9: after a failover of PostgreSQL, executors may hold shards by commits that the new primary lacks.
//!
//! The leader first grants nothing, until the former primary has stopped committing. Then it confirms only the shards on
//! which the store and their owner agree, and gives out nothing. When every lease of the lost history is over, one write
//! stores the timeline and gives the other shards new epochs. A leader that takes over before that write begins anew.

use super::{Settings, millis};
use crate::command::Command;
use crate::error::Refusal;
use crate::ids::{ExecutorId, ShardEpoch, ShardId};
use crate::protocol::Renewal;
use crate::report::span;
use crate::set::Holdings;
use crate::state::ClusterState;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};

/// Cheap to clone.
#[derive(Debug, Clone, Hash)]
pub(super) struct Reconciliation {
    timeline: u32,
    grants_from: Tick,
    earliest_end: Tick,
    /// What each executor that has renewed owns in the store, and has admitted all along.
    confirmed: OrdMap<ExecutorId, Holdings>,
    /// The stored executors that may still hold a set of the lost history.
    awaited: OrdSet<ExecutorId>,
}

/// The server's timeline, if it is watched and another one is stored.
pub(super) fn unstored_timeline(settings: &Settings, state: &ClusterState) -> Option<u32> {
    settings.witnesses.as_ref()?.demotion_time?;
    state.server_timeline.filter(|timeline| Some(*timeline) != state.stored_timeline())
}

impl Reconciliation {
    /// `None` unless the server is on a later timeline than the stored one.
    pub fn begin(settings: &Settings, state: &ClusterState, now: Tick) -> Option<Self> {
        let (witnesses, stored) = settings.witnesses.as_ref().zip(state.stored_timeline())?;
        let timeline = state.server_timeline.filter(|timeline| *timeline > stored)?;
        let grants_from = now.plus(witnesses.demotion_time?);
        // Stored executors are awaited one by one. This time is for those whose registration was lost.
        let lost_leases = (witnesses.terms.lease.as_duration() * 2).max(settings.lease.as_duration());
        let (earliest_end, awaited) = (grants_from.plus(lost_leases), state.executors().map(|(id, _)| id).collect());
        Some(Self { timeline, grants_from, earliest_end, confirmed: OrdMap::new(), awaited })
    }

    pub const fn timeline(&self) -> u32 {
        self.timeline
    }

    /// Until this instant a leader on the former primary may grant.
    pub const fn grants_from(&self) -> Tick {
        self.grants_from
    }

    /// The answer to a registration or a renewal, while nothing is granted.
    pub fn refusal(&self, now: Tick) -> Option<Refusal> {
        (now < self.grants_from).then(|| Refusal::LeadershipUnconfirmed { why: self.describe(now) })
    }

    /// Takes in a renewal. `follows` means that its executor has applied a set of this leader.
    pub fn hear(&mut self, state: &ClusterState, renewal: &Renewal, follows: bool) {
        let id = renewal.executor;
        let admits = |(shard, epoch): &(ShardId, ShardEpoch)| {
            renewal.claim.shards.epoch_of(*shard) == Some(*epoch)
                && renewal.progress.as_ref().is_some_and(|it| !it.lapsed && !it.loading.contains_key(shard))
        };
        let before = self.confirmed.get(&id).cloned().unwrap_or_else(|| state.set_of(id));
        let kept = Holdings::new(before.iter().filter(admits).collect()).expect("a part of a set is a set");
        self.confirmed.insert(id, kept);
        if follows {
            self.awaited.remove(&id);
        }
    }

    /// The set that `id` is told.
    pub fn confirmed(&self, id: ExecutorId) -> Holdings {
        self.confirmed.get(&id).cloned().unwrap_or_default()
    }

    /// The shards that their stored owner has not confirmed by its renewals, and so does not serve.
    pub fn withheld<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = (ShardId, ShardEpoch)> + 'a {
        state.shards().filter_map(|(shard, row)| {
            let confirmed = self.confirmed.get(&row.state.owner()?)?;
            (!confirmed.contains(shard)).then_some((shard, row.epoch))
        })
    }

    /// The write that ends the reconciliation. Empty until that is safe.
    pub fn finish(&self, now: Tick, state: &ClusterState) -> Vec<Command> {
        if now < self.earliest_end || self.awaited.iter().any(|id| state.executor(*id).is_some()) {
            return Vec::new();
        }
        let new_epochs = self.withheld(state).map(|(shard, above)| Command::RaiseEpoch { shard, above });
        [Command::SetTimeline(self.timeline)].into_iter().chain(new_epochs).collect()
    }

    /// What is going on, and for how much longer.
    pub fn describe(&self, now: Tick) -> String {
        let left = |end: Tick| span(millis(end.since(now)));
        let outlook = if now < self.grants_from {
            format!(
                "no lease is granted for {}, and no shard moves for {}",
                left(self.grants_from),
                left(self.earliest_end)
            )
        } else if now < self.earliest_end {
            format!("no shard moves for {}", left(self.earliest_end))
        } else {
            "no shard moves until every executor has renewed or lapsed".to_owned()
        };
        format!("PostgreSQL has failed over to timeline {} and may have lost commits: {outlook}", self.timeline)
    }
}
