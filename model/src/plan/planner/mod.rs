//! The planner, which decides the moves of shards. [`crate::plan`] explains the rules and the words.
//!
//! A plan must stay cheap in a large cluster. So the planner keeps its counts between plans, and reads again only what
//! a commit or a report has changed.
//!
//! A shard counts towards its target's share from the moment that its move is planned. Targets are advice: they grant
//! nothing and are not stored. A new leader chooses them anew.
//!
//! | A shard that is | is in |
//! | --- | --- |
//! | served, and about to move | `queue` |
//! | without an owner | `targets`, or `homeless` until one is found |
//! | granted, and not served yet | `loading` |

mod balance;
mod facts;
mod grouping;
mod idle;
mod pacing;
mod reading;
mod steering;
mod targets;
mod telling;

pub(crate) use telling::Snapshot;

use super::backlogs::Backlogs;
use super::homes::Homes;
use super::load::Loads;
use super::loading::Loading;
use super::queue::{Intent, Queue, Stage};
use super::shares::{Availability, Shares};
use super::{By, Hosts, Plan, Reason};
use crate::deadlines::Deadlines;
use crate::health::{Finding, Health};
use crate::ids::{ExecutorId, ExecutorName, ShardEpoch, ShardId};
use crate::progress::Progress;
use crate::state::{ClusterState, Shard, ShardState};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// The settings that the planner needs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rules {
    pub max_moves: u32,
    pub lease: Duration,
    pub by: By,
    pub load_warning: Duration,
}

/// What the planner reads: the state, the hosts' reports and the time.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub state: &'a ClusterState,
    pub hosts: &'a dyn Hosts,
    pub now: Tick,
    /// The wall-clock time in Unix milliseconds, by which pins expire.
    pub now_ms: i64,
}

impl<'a> Input<'a> {
    fn row(&self, shard: ShardId) -> &'a Shard {
        self.state.shard(shard).expect("the planner knows only shards that exist")
    }

    pub fn name(&self, id: ExecutorId) -> Option<&'a ExecutorName> {
        self.state.executor(id).map(|row| &row.name)
    }

    /// Whether `shard` has an owner that has not refused it.
    pub fn is_accepted(&self, shard: ShardId) -> bool {
        let accepts = |owner| self.hosts.report(owner).is_none_or(|report| !report.refusals.contains_key(&shard));
        self.state.shard(shard).and_then(|row| row.state.owner()).is_some_and(accepts)
    }

    /// Whether `shard` is unassigned, so that it can be granted now.
    fn is_free(&self, shard: ShardId) -> bool {
        self.row(shard).state == ShardState::Unassigned
    }

    /// The progress and the name of a host that reports its progress. Only moves to such a host are paced.
    pub fn paced(&self, id: ExecutorId) -> Option<(&'a Progress, &'a ExecutorName)> {
        self.hosts.progress(id).zip(self.name(id))
    }
}

/// A plan, and what else the leader must act on after planning.
#[derive(Debug, Clone, Default)]
pub(crate) struct Placement {
    pub plan: Plan,
    /// The executors whose advice has changed, or who must show that they are alive.
    pub advised: BTreeSet<ExecutorId>,
    pub findings: Vec<Finding>,
    /// When [`Health`] next needs a plan, even if nothing else happens.
    pub alarm: Tick,
}

/// A move that has taken its shard out of service.
#[derive(Debug, Clone, Copy)]
struct Departure {
    from: ExecutorId,
    reason: Reason,
    /// Whether preparing took too long, so that the shard moves unprepared.
    late: bool,
}

/// What the leader knows and intends about placement, between two plans.
#[derive(Debug, Clone, Default)]
pub(crate) struct Planner {
    rules: Rules,
    shares: Shares,
    /// The executors that take no shards or refuse some.
    restricted: BTreeSet<ExecutorId>,
    queue: Queue,
    /// Where each shard goes that is unassigned or being released.
    targets: BTreeMap<ShardId, ExecutorId>,
    /// The entries of `targets` whose executors have prepared the shard.
    prepared: BTreeSet<(ExecutorId, ShardId)>,
    /// The shards that need a target and have none yet.
    homeless: BTreeSet<ShardId>,
    loading: Loading,
    /// The moves whose shards are out of service, until they are served again. These count against `max_moves`.
    departures: BTreeMap<ShardId, Departure>,
    /// The former owners of shards whose move has failed.
    fallbacks: BTreeMap<ShardId, ExecutorId>,
    /// Unassigned shards whose epochs are exhausted. They are in nobody's share.
    exhausted: BTreeSet<ShardId>,
    /// The parked shards. They are in nobody's share either.
    parked: BTreeSet<ShardId>,
    health: Health,
    backlogs: Backlogs,
    /// Whether no taker was idle at the last search, and none has become idle since.
    all_busy: bool,
    homes: Homes,
    wishes: steering::Wishes,
    loads: Loads,
    grouping: grouping::Grouping,
    /// The takers that wait for shards that they had before.
    returning: BTreeSet<ExecutorId>,
    /// With placement by load: the takers that joined without a shard and have not been given their part yet.
    newcomers: BTreeSet<ExecutorId>,
    /// The executors that wait to hear that they have *settled*: all their shards have arrived, and none has failed.
    unsettled: BTreeSet<ExecutorId>,
    /// The executors that are stopping, and whose shards nobody can take.
    stranded: BTreeSet<ExecutorId>,
    /// The executors that the next plan must read again.
    changed_executors: BTreeSet<ExecutorId>,
    /// The shards that the next plan must read again.
    changed_shards: BTreeSet<ShardId>,
    /// When each executor must be read again, even if nothing changes.
    alarms: Deadlines<ExecutorId>,
    /// The result of the next plan, as far as it is known.
    out: Placement,
}

/// Hashes only what the model checker must tell states apart by. The other fields follow from the state and the
/// reports, or only pace moves.
impl Hash for Planner {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.targets.hash(state);
        self.health.hash(state);
        self.shares.waiting().map(|id| (id, self.changed_executors.contains(&id))).collect::<BTreeSet<_>>().hash(state);
    }
}

/// Whether a shard can have another owner, which needs a higher epoch.
fn is_movable(row: &Shard) -> bool {
    row.epoch < ShardEpoch::MAX
}

impl Planner {
    pub fn new(state: &ClusterState, rules: Rules) -> Self {
        // An older manager ignores parking, and may have given a parked shard away.
        let needs_reading =
            |(shard, row): &(ShardId, &Shard)| row.state.owner().is_none() || state.records.parked.contains_key(shard);
        Self {
            rules,
            health: Health::new(rules),
            changed_executors: state.executors().map(|(id, _)| id).collect(),
            changed_shards: state.shards().filter(needs_reading).map(|(shard, _)| shard).collect(),
            ..Self::default()
        }
    }

    /// Decides what moves, and begins the moves whose turn it is.
    pub fn plan(&mut self, input: &Input<'_>) -> Placement {
        let read = self.catch_up(input);
        let new_round = self.loads.end_round(input.now, self.round());

        // Shards that nobody serves come first.
        self.release_unservable(input);
        self.place_homeless(input);
        self.employ_idle(input);

        // Then come the moves that an operator or a departure asks for.
        self.follow_operator(input);
        self.drain(input);
        self.start_moves(input);

        // Balancing gets the room that is left.
        if input.state.pause().is_none() {
            self.send_home(input);
            self.start_moves(input);
            match self.rules.by {
                By::Count => self.balance_counts(input),
                By::Load => self.balance_load(input, new_round),
            }
            self.group_partitions(input);
            self.start_moves(input);
        } else {
            self.put_off_grouping(input.now);
        }

        self.conclude(input, read);
        self.hand_out(input)
    }

    /// When the next plan is due, even if nothing else happens.
    pub fn next_alarm(&self) -> Tick {
        self.alarms.earliest().min(self.loads.next_round(self.round())).min(self.grouping.next_alarm())
    }

    /// The length of a round of load measurements. It is the longest time between renewals, because hosts report their
    /// load with each renewal.
    fn round(&self) -> Duration {
        self.rules.lease / 3
    }

    /// Completes the plan with its grants, and returns it.
    fn hand_out(&mut self, input: &Input<'_>) -> Placement {
        let mut out = std::mem::take(&mut self.out);
        let Plan { revision, releases, grants } = &mut out.plan;
        *revision = input.state.revision;
        releases.sort_unstable();

        // Read these again in the next plan, because the write of this one may fail.
        self.changed_shards.extend(releases.iter().map(|(shard, _)| shard));
        self.changed_executors.extend(releases.iter().map(|(_, from)| from));

        let is_due = |(shard, to): &(ShardId, ExecutorId)| input.is_free(*shard) && !self.health.awaits_answer(*to);
        grants.extend(self.targets.iter().map(|(shard, to)| (*shard, *to)).filter(is_due));
        grants.extend(self.offer_refused(input));
        grants.sort_unstable();

        out.findings = self.health.take_findings();
        out.alarm = self.health.next_alarm(input.now);
        out
    }

    /// Offers again the shards that every taker has refused, once the pause between offers is over. Returns the grants.
    ///
    /// Each goes to the taker that refused it at the lowest epoch. Every offer has a higher epoch, so the takers take
    /// turns.
    fn offer_refused(&mut self, input: &Input<'_>) -> Vec<(ShardId, ExecutorId)> {
        let health = &self.health;
        let refusals = health.refusals();
        let waits = |it: &ShardId| self.homeless.contains(it) && input.is_free(*it) && !health.suspects().contains(it);
        let with_taker = |shard| {
            let able = refusals.of(shard).filter(|(id, _)| health.takers(input).may_gain(*id));
            let (taker, _) = able.min_by_key(|(_, refused)| refused.epoch)?;
            Some((shard, taker))
        };
        let mut offers: Vec<_> = refusals.shards().filter(waits).filter_map(with_taker).collect();
        offers.retain(|(shard, _)| self.health.take_offer(input.now, *shard));
        offers
    }

    /// Whether `id` has refused `shard`, however long ago.
    fn has_refused(&self, id: ExecutorId, shard: ShardId) -> bool {
        self.health.refusals().get(id, shard).is_some()
    }

    /// Whether a refusal of `id` still holds back a move of `shard`.
    fn refuses(&self, now: Tick, id: ExecutorId, shard: ShardId) -> bool {
        self.health.refusals().holds(now, id, shard)
    }

    /// Whether `shard` is not moving, and a move could take it from `owner`.
    fn is_at_rest(&self, input: &Input<'_>, owner: ExecutorId, shard: ShardId) -> bool {
        let is_moving =
            self.queue.get(shard).is_some() || self.targets.contains_key(&shard) || self.homeless.contains(&shard);
        let withheld = self.parked.contains(&shard) || self.health.suspects().contains(&shard);
        !is_moving && !withheld && !self.has_refused(owner, shard) && is_movable(input.row(shard))
    }

    /// Whether balancing may take `shard` from `owner`.
    ///
    /// A shard that is still loading may be taken only if it has never had another owner. After any other move, callers
    /// already wait for the shard, and breaking off the load would make them wait longer.
    fn is_spare(&self, input: &Input<'_>, owner: ExecutorId, shard: ShardId) -> bool {
        self.is_at_rest(input, owner, shard)
            && (self.loading.get(owner, shard).is_none() || input.row(shard).epoch.get() == 1)
            && !self.backlogs.contains(owner)
            && !self.is_held_by_operator(input, owner, shard)
    }

    /// Counts a shard at its target instead of its owner.
    fn count_move(&mut self, from: ExecutorId, to: ExecutorId) {
        self.shares.add_owned(from, -1);
        self.shares.add_incoming(to, 1);
    }

    /// Queues a move. The caller must already have counted the shard at its target.
    fn enqueue(&mut self, shard: ShardId, from: ExecutorId, to: ExecutorId, reason: Reason) {
        self.queue.put(shard, Intent { from, to, reason, stage: Stage::Planned });
    }

    /// Forgets a queued move. Its shard counts at its owner again.
    fn call_off(&mut self, shard: ShardId) {
        let Some(Intent { from, to, stage, .. }) = self.queue.remove(shard) else { return };
        self.shares.add_owned(from, 1);
        self.shares.add_incoming(to, -1);
        self.changed_executors.insert(to);
        if matches!(stage, Stage::Preparing(_)) {
            self.out.advised.insert(to);
        }
    }

    fn call_off_all(&mut self, which: impl Fn(Intent) -> bool) {
        for (shard, _) in Vec::from_iter(self.queue.iter().filter(|(_, intent)| which(*intent))) {
            self.call_off(shard);
        }
    }

    /// Whether `id` is a taker that can be given a shard that is served.
    fn can_receive(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        self.shares.availability(id).is_some_and(|it| it <= Availability::Busy)
            && self.shares.may_gain(self.health.takers(input), id)
    }
}

#[cfg(test)]
mod tests;
