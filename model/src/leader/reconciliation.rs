//! Makes the store and the executors agree again after a failover of PostgreSQL (W9).
//!
//! The new primary may lack the last commits of the old one: the *lost history*. Executors may hold shards that those
//! commits assigned, and some executors may be missing from the store altogether. So the leader proceeds in steps:
//!
//! 1. It grants nothing until the old primary must have stopped committing.
//! 2. It grants leases, but only for the shards on which the store and their owner agree, and moves no shard.
//!    Meanwhile it tells any witnesses to refuse the executors that the store does not know.
//! 3. When every lease of the lost history has ended, one write stores the new timeline, and gives new epochs to the
//!    shards that their owners have not confirmed.
//!
//! A leader that takes over before that write starts again at the first step. Without witnesses, leases may lapse
//! during the first step. The steps are skipped if the managers' notes prove a [switchover](crate::timeline::switchover).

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
use crate::timeline::switchover::{Fork, ManagerList};
use crate::witness::{MAX_POLLED, PollAnswer, Terms};
use imbl::{OrdMap, OrdSet};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The progress of one reconciliation. Cheap to clone.
#[derive(Debug, Clone, Hash)]
pub(super) struct Reconciliation {
    timeline: Timeline,
    /// True after a failover. False if an operator has chosen to go back to an earlier timeline.
    is_failover: bool,
    /// `None` if the change of timeline cannot be a switchover.
    fork: Option<Fork>,
    grants_from: Tick,
    earliest_end: Tick,
    /// For each executor that has renewed: the shards that it owns in the store, and has served without a break.
    confirmed: OrdMap<ExecutorId, Holdings>,
    /// The stored executors that may still hold a set of the lost history.
    awaited: OrdSet<ExecutorId>,
    terms: Vec<Terms>,
    /// The executors that were stored at the take-over. Any other is *unknown*. `None` once all unknown executors have
    /// lapsed, without witnesses, or if there are too many stored ones to list in a poll.
    known: Option<Arc<BTreeSet<LeaseKeyHash>>>,
    /// For each recent poll and each witness: the time from the witness's last extension for an unknown executor to the
    /// start of the poll.
    silences: BTreeMap<PollId, BTreeMap<Address, Duration>>,
    /// When the leases of all unknown executors have ended, including extensions.
    unknown_end: Tick,
}

/// Why nothing is granted, if the timeline is the reason.
pub(super) fn obstacle(guard: &TimelineGuard, reconciliation: Option<&Reconciliation>, now: Tick) -> Option<String> {
    match reconciliation {
        Some(reconciliation) if now < reconciliation.grants_from && !guard.is_outranked() => {
            Some(reconciliation.describe(now))
        }
        Some(_) | None => guard.obstacle(),
    }
}

impl Reconciliation {
    /// Begins a reconciliation if `state` may lack commits, and a demotion time is configured.
    pub fn begin(settings: &Settings, state: &ClusterState, timeline: Option<Timeline>, now: Tick) -> Option<Self> {
        let timeline = timeline.filter(|it| state.may_lack_commits(it))?;
        let grants_from = now.plus(settings.demotion_time?);

        let stored_terms = state.executors().flat_map(|(id, _)| state.witness_terms(id));
        let terms = BTreeSet::from_iter(stored_terms.chain(&settings.witnesses));
        let longest =
            |length: fn(&Terms) -> Ttl| terms.iter().map(|it| length(it).as_duration()).max().unwrap_or_default();
        // The leader waits for each stored executor to renew or lapse. It cannot do that for executors whose
        // registration was lost, so it waits until their grants (`earliest_end`) and extensions (`unknown_end`) must
        // have ended.
        let plain_rows = state.executors().filter(|(id, _)| state.witnessed_lease(*id).is_none());
        let longest_plain = plain_rows.map(|(_, row)| row.lease_length).fold(settings.lease, Ttl::max);
        let earliest_end = grants_from.plus((longest(|it| it.lease) * 2).max(longest_plain.as_duration()));
        let unknown_end = grants_from.plus(longest(|it| it.ride_through));

        let known = BTreeSet::from_iter(state.executors().map(|(_, row)| row.key_hash));
        let can_poll = settings.witnesses.is_some() && known.len() <= MAX_POLLED;
        Some(Self {
            timeline,
            is_failover: state.has_failed_over(&timeline),
            fork: state.fork(&timeline),
            grants_from,
            earliest_end,
            confirmed: OrdMap::new(),
            awaited: state.executors().map(|(id, _)| id).collect(),
            terms: terms.into_iter().cloned().collect(),
            known: can_poll.then(|| Arc::new(known)),
            silences: BTreeMap::new(),
            unknown_end,
        })
    }

    pub const fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Where the timeline began. Each write stores that.
    pub const fn fork(&self) -> Option<Fork> {
        self.fork
    }

    /// Whether `list` proves that there is no lost history. That counts only during the first step, because later
    /// grants have withheld shards.
    pub fn is_needless(&self, now: Tick, list: &ManagerList) -> bool {
        let is_in_time = now < self.grants_from && list.server == self.timeline.server;
        is_in_time && self.fork.is_some_and(|fork| list.proves_switchover(fork))
    }

    /// When all grants of the lost history have ended.
    pub const fn earliest_end(&self) -> Tick {
        self.earliest_end
    }

    /// All terms that an executor of the lost history may hold.
    pub fn terms(&self) -> &[Terms] {
        &self.terms
    }

    /// The stored executors, which are the only ones whose leases the witnesses may extend. `None` if the witnesses
    /// are not told.
    pub const fn known_executors(&self) -> Option<&Arc<BTreeSet<LeaseKeyHash>>> {
        self.known.as_ref()
    }

    /// Records a witness's answer to the poll `id`. Returns whether it shows that all unknown executors have lapsed.
    ///
    /// That is so once, in each list of witnesses, a majority has extended no unknown executor's lease for a whole
    /// lease.
    pub fn hear_witness(&mut self, now: Tick, id: PollId, witness: &Address, answer: &PollAnswer) -> bool {
        // A poll counts only if it began after all grants of the lost history had ended.
        if self.known.is_none() || id.0 < self.earliest_end {
            return false;
        }
        let Some(silence) = answer.silence_towards_unknown else { return false };

        self.silences.retain(|poll, _| self.terms.iter().any(|terms| now.since(poll.0) < terms.lease.as_duration()));
        let silences = self.silences.entry(id).or_default();
        silences.insert(witness.clone(), silence.saturating_sub(id.elapsed(now)));

        let has_majority = |terms: &Terms| {
            let answers = terms.managers.addresses().iter().filter_map(|witness| silences.get(witness));
            answers.filter(|silence| **silence >= terms.lease.as_duration()).count() >= terms.managers.majority()
        };
        let have_lapsed = self.terms.iter().all(has_majority);
        if have_lapsed {
            self.known = None;
            self.unknown_end = self.unknown_end.min(now);
        }
        have_lapsed
    }

    /// Until this instant a leader on the former primary may grant.
    pub const fn grants_from(&self) -> Tick {
        self.grants_from
    }

    /// Narrows the confirmed shards of an executor to those that its renewal shows it to serve. `follows` means that
    /// the executor has applied a set of this leader.
    pub fn hear(&mut self, state: &ClusterState, renewal: &Renewal, follows: bool) {
        let id = renewal.executor;
        let serves = |(shard, epoch): &(ShardId, ShardEpoch)| {
            renewal.claim.shards.epoch_of(*shard) == Some(*epoch)
                && renewal.progress.as_ref().is_some_and(|it| !it.lapsed && !it.loading.contains_key(shard))
        };
        let before = self.confirmed.get(&id).cloned().unwrap_or_else(|| state.set_of(id));
        let kept = Holdings::new(before.iter().filter(serves).collect()).expect("a part of a set is a set");
        self.confirmed.insert(id, kept);
        if follows {
            self.awaited.remove(&id);
        }
    }

    /// The shards that `id` has confirmed. Its grants list only these.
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
        let awaits_executor = self.awaited.iter().any(|id| state.executor(*id).is_some());
        if now < self.earliest_end.max(self.unknown_end) || awaits_executor {
            return Vec::new();
        }

        let new_epochs = self.withheld(state).map(|(shard, above)| Command::RaiseEpoch { shard, above });
        [Command::SetTimeline(self.timeline)].into_iter().chain(new_epochs).collect()
    }

    /// Tells the operator what is suspended, and for how much longer.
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
                "no shard moves until a majority of the witnesses confirms that no lost \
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
