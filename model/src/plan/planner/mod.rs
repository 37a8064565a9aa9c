//! The planner: it keeps counts between plans, and reads again only what a commit or a report has changed.
//!
//! A move has a target, and counts there from the moment that it is planned. Targets are advice: they grant nothing and are
//! not stored. A new leader chooses them anew.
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

/// What an operator has set.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rules {
    pub max_moves: u32,
    pub lease: Duration,
    pub by: By,
    pub load_warning: Duration,
}

/// What is true at the instant of a plan.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub state: &'a ClusterState,
    pub hosts: &'a dyn Hosts,
    pub now: Tick,
    /// The same in Unix milliseconds, for pins.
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

    fn is_free(&self, shard: ShardId) -> bool {
        self.row(shard).state == ShardState::Unassigned
    }

    /// The progress and the name of a host that reports its progress. Only moves to such a host are paced.
    pub fn paced(&self, id: ExecutorId) -> Option<(&'a Progress, &'a ExecutorName)> {
        self.hosts.progress(id).zip(self.name(id))
    }
}

/// A plan, and what else came of planning.
#[derive(Debug, Clone, Default)]
pub(crate) struct Placement {
    pub plan: Plan,
    /// The executors whose advice has changed, or who must show that they are alive.
    pub advised: BTreeSet<ExecutorId>,
    pub findings: Vec<Finding>,
    /// When health has something to do next.
    pub alarm: Tick,
}

/// A move that has taken its shard out of service.
#[derive(Debug, Clone, Copy)]
struct Departure {
    from: ExecutorId,
    reason: Reason,
    /// Preparing took too long, and the move went on cold.
    late: bool,
}

/// See the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Planner {
    rules: Rules,
    shares: Shares,
    /// The executors that take no shards or refuse some.
    restricted: BTreeSet<ExecutorId>,
    queue: Queue,
    targets: BTreeMap<ShardId, ExecutorId>,
    /// The `targets` that have prepared their shards.
    prepared: BTreeSet<(ExecutorId, ShardId)>,
    homeless: BTreeSet<ShardId>,
    loading: Loading,
    /// Kept until the shard is served. These count against `max_moves`.
    departures: BTreeMap<ShardId, Departure>,
    /// The former owners of shards whose move has failed.
    fallbacks: BTreeMap<ShardId, ExecutorId>,
    /// Unassigned shards whose epochs are exhausted. They are in nobody's share.
    exhausted: BTreeSet<ShardId>,
    /// The parked shards. They are in nobody's share either.
    parked: BTreeSet<ShardId>,
    health: Health,
    backlogs: Backlogs,
    /// No taker was idle when they were last looked at, and none has become so.
    all_busy: bool,
    homes: Homes,
    wishes: steering::Wishes,
    loads: Loads,
    grouping: grouping::Grouping,
    /// The takers that wait for shards that they had before.
    returning: BTreeSet<ExecutorId>,
    /// By load: the takers that came without a shard and have not been given their part yet.
    newcomers: BTreeSet<ExecutorId>,
    /// Those that wait to hear that they have settled.
    unsettled: BTreeSet<ExecutorId>,
    /// Those that leave, and whose shards nobody can take.
    stranded: BTreeSet<ExecutorId>,
    /// What the next plan must read again, and who must be read again when.
    changed_executors: BTreeSet<ExecutorId>,
    changed_shards: BTreeSet<ShardId>,
    alarms: Deadlines<ExecutorId>,
    /// What the next plan hands out.
    out: Placement,
}

/// The rest follows from the state and the reports, or only paces moves. The model checker need not tell states apart by it.
impl Hash for Planner {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.targets.hash(state);
        self.health.hash(state);
        self.shares.waiting().map(|id| (id, self.changed_executors.contains(&id))).collect::<BTreeSet<_>>().hash(state);
    }
}

/// Whether a shard can have another owner.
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
            changed_shards: state.shards().filter(needs_reading).map(|it| it.0).collect(),
            ..Self::default()
        }
    }

    /// Decides what moves, and begins the moves whose turn it is.
    pub fn plan(&mut self, input: &Input<'_>) -> Placement {
        let read = self.catch_up(input);
        let new_round = self.loads.end_round(input.now, self.round());
        self.release_unservable(input);
        self.place_homeless(input);
        self.employ_idle(input);
        self.follow_operator(input);
        self.drain(input);
        self.start_moves(input);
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

    /// When time alone gives a plan something to do.
    pub fn next_alarm(&self) -> Tick {
        self.alarms.earliest().min(self.loads.next_round(self.round())).min(self.grouping.next_alarm())
    }

    /// Load is judged as often as hosts renew.
    fn round(&self) -> Duration {
        self.rules.lease / 3
    }

    fn hand_out(&mut self, input: &Input<'_>) -> Placement {
        let mut out = std::mem::take(&mut self.out);
        let Plan { revision, releases, grants } = &mut out.plan;
        *revision = input.state.revision;
        releases.sort_unstable();
        // The write may fail.
        self.changed_shards.extend(releases.iter().map(|(shard, _)| shard));
        self.changed_executors.extend(releases.iter().map(|(_, from)| from));
        let is_due = |(shard, to): &(ShardId, ExecutorId)| input.is_free(*shard) && !self.health.awaits_answer(*to);
        grants.extend(self.targets.iter().map(|(shard, to)| (*shard, *to)).filter(is_due));
        grants.extend(self.offer_refused(input));
        grants.sort_unstable();
        (out.findings, out.alarm) = (self.health.take_findings(), self.health.next_alarm(input.now));
        out
    }

    /// The shards that every taker has refused and whose pause is over. Each offer has a new epoch, so offers go round.
    fn offer_refused(&mut self, input: &Input<'_>) -> Vec<(ShardId, ExecutorId)> {
        let (health, refusals) = (&self.health, self.health.refusals());
        let waits = |it: &ShardId| self.homeless.contains(it) && input.is_free(*it) && !health.suspects().contains(it);
        let with_taker = |shard| {
            let able = refusals.of(shard).filter(|(id, _)| health.takers(input).may_gain(*id));
            Some((shard, able.min_by_key(|(_, refused)| refused.epoch)?.0))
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

    /// Whether no move has taken `shard` from `owner`, and one could.
    fn is_at_rest(&self, input: &Input<'_>, owner: ExecutorId, shard: ShardId) -> bool {
        let taken =
            self.queue.get(shard).is_some() || self.targets.contains_key(&shard) || self.homeless.contains(&shard);
        let withheld = self.parked.contains(&shard) || self.health.suspects().contains(&shard);
        !taken && !withheld && !self.has_refused(owner, shard) && is_movable(input.row(shard))
    }

    /// Whether balancing may take `shard` from `owner`. A load is broken off only if it is the shard's first: to break off
    /// a later one would keep waiting those who called the last owner.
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

    /// Queues a move that is counted already.
    fn enqueue(&mut self, shard: ShardId, from: ExecutorId, to: ExecutorId, reason: Reason) {
        self.queue.put(shard, Intent { from, to, reason, stage: Stage::Planned });
    }

    /// Forgets a queued move. Its shard counts at its owner again.
    fn call_off(&mut self, shard: ShardId) {
        let Some(Intent { from, to, stage, .. }) = self.queue.remove(shard) else { return };
        self.shares.add_owned(from, 1);
        self.shares.add_incoming(to, -1);
        self.changed_executors.insert(to);
        self.out.advised.extend(matches!(stage, Stage::Preparing(_)).then_some(to));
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
