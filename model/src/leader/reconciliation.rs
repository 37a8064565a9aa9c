//! W9: after a failover of PostgreSQL, executors may hold shards by commits that the new primary lacks.
//!
//! The leader first grants nothing, until the former primary has stopped committing. Then it confirms only the shards on
//! which the store and their owner agree, and gives out nothing. Meanwhile the witnesses refuse the executors that the
//! store does not know. When every lease of the lost history is over, one write stores the timeline and gives the other shards
//! new epochs. A leader that takes over before that write begins anew.

use super::timelines::TimelineGuard;
use super::{PollId, Settings, millis};
use crate::command::Command;
use crate::ids::{Address, ExecutorId, LeaseKeyHash, ShardEpoch, ShardId};
use crate::protocol::Renewal;
use crate::report::span;
use crate::set::Holdings;
use crate::state::ClusterState;
use crate::time::{Tick, Ttl};
use crate::timeline::Timeline;
use crate::witness::{MAX_POLLED, PollAnswer, Terms};
use imbl::{OrdMap, OrdSet};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Cheap to clone.
#[derive(Debug, Clone, Hash)]
pub(super) struct Reconciliation {
    timeline: Timeline,
    /// Otherwise an operator has gone back to an earlier timeline.
    is_failover: bool,
    grants_from: Tick,
    earliest_end: Tick,
    /// What each executor that has renewed owns in the store, and has admitted all along.
    confirmed: OrdMap<ExecutorId, Holdings>,
    /// The stored executors that may still hold a set of the lost history.
    awaited: OrdSet<ExecutorId>,
    terms: Vec<Terms>,
    /// The executors that were stored at the take-over. `None` once all others have lapsed, or if a poll cannot list them.
    known: Option<Arc<BTreeSet<LeaseKeyHash>>>,
    /// For each recent poll, how long each witness had been silent towards all others when it began.
    silences: BTreeMap<PollId, BTreeMap<Address, Duration>>,
    /// When the leases of all others have ended, with their extensions.
    unknown_end: Tick,
}

/// Why nothing is granted, if the timeline is the reason.
pub(super) fn obstacle(guard: &TimelineGuard, reconciliation: Option<&Reconciliation>, now: Tick) -> Option<String> {
    let waiting = reconciliation.filter(|it| now < it.grants_from && !guard.is_outranked());
    waiting.map(|it| it.describe(now)).or_else(|| guard.obstacle())
}

impl Reconciliation {
    /// `None` unless `timeline` is later than the stored one.
    pub fn begin(settings: &Settings, state: &ClusterState, timeline: Option<Timeline>, now: Tick) -> Option<Self> {
        let (witnesses, timeline) =
            settings.witnesses.as_ref().zip(timeline.filter(|it| state.may_lack_commits(it)))?;
        let grants_from = now.plus(witnesses.demotion_time?);
        let stored_terms = state.executors().flat_map(|(id, _)| state.witness_terms(id));
        let terms = BTreeSet::from_iter(stored_terms.chain([&witnesses.terms]));
        let longest =
            |length: fn(&Terms) -> Ttl| terms.iter().map(|it| length(it).as_duration()).max().unwrap_or_default();
        // Stored executors are awaited one by one. These times are for those whose registration was lost.
        let earliest_end = grants_from.plus((longest(|it| it.lease) * 2).max(settings.lease.as_duration()));
        let unknown_end = grants_from.plus(longest(|it| it.ride_through));
        let known = BTreeSet::from_iter(state.executors().map(|(_, row)| row.key_hash));
        Some(Self {
            timeline,
            is_failover: state.has_failed_over(&timeline),
            grants_from,
            earliest_end,
            confirmed: OrdMap::new(),
            awaited: state.executors().map(|(id, _)| id).collect(),
            terms: terms.into_iter().cloned().collect(),
            known: (known.len() <= MAX_POLLED).then(|| Arc::new(known)),
            silences: BTreeMap::new(),
            unknown_end,
        })
    }

    pub const fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// When all grants of the lost history have ended.
    pub const fn earliest_end(&self) -> Tick {
        self.earliest_end
    }

    /// All terms that an executor of the lost history may hold.
    pub fn terms(&self) -> &[Terms] {
        &self.terms
    }

    /// The only executors that witnesses may extend. `None` if there is nothing to ask them.
    pub const fn known_executors(&self) -> Option<&Arc<BTreeSet<LeaseKeyHash>>> {
        self.known.as_ref()
    }

    /// W3 for all executors that the store does not know. Returns whether this answer shows that they have lapsed.
    pub fn hear_witness(&mut self, now: Tick, (id, witness): &(PollId, Address), answer: &PollAnswer) -> bool {
        let is_awaited = self.known.is_some() && self.earliest_end <= id.0;
        let Some(silence) = answer.silence_towards_unknown.filter(|_| is_awaited) else { return false };
        self.silences.retain(|poll, _| self.terms.iter().any(|terms| now.since(poll.0) < terms.lease.as_duration()));
        let silences = self.silences.entry(*id).or_default();
        silences.insert(witness.clone(), silence.saturating_sub(id.elapsed(now)));
        let has_majority = |terms: &Terms| {
            let answers = terms.managers.addresses().iter().filter_map(|witness| silences.get(witness));
            answers.filter(|silence| **silence >= terms.lease.as_duration()).count() >= terms.managers.majority()
        };
        let have_lapsed = self.terms.iter().all(has_majority);
        if have_lapsed {
            (self.known, self.unknown_end) = (None, self.unknown_end.min(now));
        }
        have_lapsed
    }

    /// Until this instant a leader on the former primary may grant.
    pub const fn grants_from(&self) -> Tick {
        self.grants_from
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
        if now < self.earliest_end.max(self.unknown_end) || self.awaited.iter().any(|id| state.executor(*id).is_some())
        {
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
        } else if now < self.unknown_end {
            format!(
                "no shard moves until a majority of the witnesses, of version 0.1.3 or later, confirms that no lost \
                 executor serves, for {} at most",
                left(self.unknown_end)
            )
        } else {
            "no shard moves until every executor has renewed or lapsed".to_owned()
        };
        let event = if self.is_failover { "has failed over" } else { "has gone back" };
        format!("PostgreSQL {event} to timeline {} and may have lost commits: {outlook}", self.timeline.server.number)
    }
}
