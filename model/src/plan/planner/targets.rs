//! Chooses targets for the shards that must go somewhere: those without an owner, and those of an owner that leaves.
//!
//! A shard goes to its preferred host if it has one. Otherwise the loads or the counts of shards decide. A shard is
//! *homeless* while it needs a new owner and has no target.

use super::{Input, Planner, is_movable};
use crate::ids::{ExecutorId, ShardId};
use crate::plan::load::{Bin, Spread};
use crate::plan::shares::Availability;
use crate::plan::{By, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// If at least this many shards get targets at once, the targets must first show that they are alive (the roll call).
const MANY: usize = 8;

impl Planner {
    pub(super) fn drop_target(&mut self, shard: ShardId) {
        if let Some(to) = self.targets.remove(&shard) {
            self.prepared.remove(&(to, shard));
            self.shares.add_incoming(to, -1);
            self.homeless.insert(shard);
        }
    }

    /// Makes `to` the target of `shard`, which needs a new owner and which `to` has already prepared.
    pub(super) fn aim_at_prepared(&mut self, shard: ShardId, to: ExecutorId) {
        self.drop_target(shard);
        self.homeless.remove(&shard);
        self.targets.insert(shard, to);
        self.prepared.insert((to, shard));
        self.shares.add_incoming(to, 1);
    }

    fn has_receiver(&mut self, input: &Input<'_>, worst: Availability) -> bool {
        self.shares.receiver(self.health.takers(input), worst, |_| true).is_some()
    }

    /// Releases the shards that their owners cannot serve. Windows and the limit on moves protect shards that are
    /// served, so they do not apply.
    pub(super) fn release_unservable(&mut self, input: &Input<'_>) {
        let can_move = !self.restricted.is_empty() && self.has_receiver(input, Availability::Held);
        let mut releases = Vec::new();
        for &id in &self.restricted {
            let superseded = input.state.executor(id).is_some_and(|row| row.superseded);
            let report = input.hosts.report(id);
            let gone = can_move && (superseded || input.hosts.is_gone(id));
            if !gone && report.is_none_or(|report| report.is_clear()) {
                continue;
            }
            let is_lost = |shard: &ShardId| {
                let row = input.row(*shard);
                is_movable(row)
                    && !self.parked.contains(shard)
                    && (gone || report.is_some_and(|report| report.rules_out(*shard, row.epoch)))
            };
            releases.extend(input.state.held_by(id).owned.iter().filter(is_lost).map(|shard| (shard, id)));
        }

        for &(shard, _) in &releases {
            let prepared = self.queue.get(shard).filter(|intent| self.is_prepared(input, intent.to, shard));
            self.call_off(shard);
            self.homeless.insert(shard);
            if let Some(intent) = prepared {
                self.aim_at_prepared(shard, intent.to);
            }
        }
        self.out.plan.releases.extend(releases);
    }

    /// Finds targets for the homeless shards. Unassigned shards are placed first, because they can be granted now. The
    /// others can be granted only after their owners have released them.
    pub(super) fn place_homeless(&mut self, input: &Input<'_>) {
        if self.homeless.is_empty() || !self.has_receiver(input, Availability::Held) {
            return;
        }

        let shards = self.homeless.iter().copied().filter(|shard| !self.health.suspects().contains(shard));
        let (free, held): (Vec<_>, Vec<_>) = shards.partition(|shard| input.is_free(*shard));
        let mut receivers = BTreeSet::new();
        for shards in [free, held] {
            for (shard, to) in self.choose_targets(input, shards, Availability::Held) {
                self.homeless.remove(&shard);
                self.targets.insert(shard, to);
                receivers.insert(to);
            }
        }
        for id in receivers {
            self.update_availability(input, id);
        }
    }

    /// Plans a move for each shard of the executors that leave, and notes which of them have shards that nobody takes.
    pub(super) fn drain(&mut self, input: &Input<'_>) {
        let leavers: Vec<_> = self.restricted.iter().copied().filter(|id| !self.shares.contains(*id)).collect();
        let has_receiver = !leavers.is_empty() && self.has_receiver(input, Availability::Busy);
        let mut owners = BTreeMap::new();
        if has_receiver {
            for &id in &leavers {
                let owned = &input.state.held_by(id).owned;
                if owned.len() > self.queue.count_from(id) {
                    owners.extend(
                        owned.iter().filter(|shard| self.is_at_rest(input, id, *shard)).map(|shard| (shard, id)),
                    );
                }
            }
        }
        for (shard, to) in self.choose_targets(input, owners.keys().copied().collect(), Availability::Busy) {
            self.enqueue(shard, owners[&shard], to, Reason::Drain);
        }

        let is_stranded = |id: &ExecutorId| {
            let held = input.state.held_by(*id);
            // Until all hosts have reported, a new leader may still hear of a taker.
            input.hosts.progress(*id).is_some_and(|it| it.stopping)
                && input.hosts.all_reported()
                && held.releasing.is_empty()
                && self.queue.count_from(*id) == 0
                && !held.owned.is_empty()
                && held.owned.iter().all(|shard| !self.targets.contains_key(&shard))
        };
        let stranded: BTreeSet<_> = leavers.into_iter().filter(is_stranded).collect();
        self.out.advised.extend(stranded.difference(&self.stranded));
        self.stranded = stranded;
    }

    /// Finds targets for `shards` among the takers whose availability is `worst` or better. Each shard is then counted
    /// as incoming at its target.
    fn choose_targets(
        &mut self,
        input: &Input<'_>,
        shards: Vec<ShardId>,
        worst: Availability,
    ) -> Vec<(ShardId, ExecutorId)> {
        let mut chosen = Vec::new();
        let mut rest = Vec::new();
        for shard in shards {
            match self.preferred_target(input, shard, worst) {
                Some(to) => {
                    self.shares.add_incoming(to, 1);
                    chosen.push((shard, to));
                }
                None => rest.push(shard),
            }
        }

        if !rest.is_empty() && self.goes_by_load() {
            self.choose_by_load(input, &mut rest, worst, &mut chosen);
        }

        // Shards that some takers refuse are placed first, because they have fewer places to go.
        rest.sort_by_key(|shard| !self.health.refusals().contains(*shard));
        let mut by_count = Vec::new();
        for shard in rest {
            if let Some(to) = self.choose_by_count(input, shard, worst) {
                by_count.push((shard, to));
            }
        }
        chosen.extend(self.in_ranges(by_count));

        if chosen.len() >= MANY {
            let takers = BTreeSet::from_iter(chosen.iter().map(|(_, to)| *to));
            for id in takers {
                let must_prompt = self.health.ask(input, id);
                if must_prompt {
                    self.out.advised.insert(id);
                }
            }
        }
        chosen
    }

    /// Whether `shard` must not go to `id`. A `worst` of [`Availability::Held`] means that nobody serves the shard. It
    /// then avoids every host that has refused it, however long ago.
    fn avoids(&self, input: &Input<'_>, id: ExecutorId, shard: ShardId, worst: Availability) -> bool {
        if worst == Availability::Held { self.has_refused(id, shard) } else { self.refuses(input.now, id, shard) }
    }

    /// The preferred target of `shard`. After a failed move, that is its former owner. Otherwise it is the operator's
    /// choice, and then the shard's home: the executor that had it before a restart.
    fn preferred_target(&mut self, input: &Input<'_>, shard: ShardId, worst: Availability) -> Option<ExecutorId> {
        if let Some(former) = self.fallbacks.remove(&shard)
            && !self.has_refused(former, shard)
            && self.shares.may_gain(self.health.takers(input), former)
        {
            return Some(former);
        }

        let home = self.homes.of(shard).and_then(|name| input.state.named(name)).map(|(id, _)| id);
        let has_room = |id: &ExecutorId| {
            self.rules.by == By::Load
                || self.shares.load_of(self.health.takers(input), *id).is_some_and(|load| load.has_room())
        };
        let wanted = [self.operators_target(input, shard).map(|(id, _)| id), home.filter(has_room)];
        wanted.into_iter().flatten().find(|id| !self.avoids(input, *id, shard, worst) && self.can_receive(input, *id))
    }

    fn choose_by_count(&mut self, input: &Input<'_>, shard: ShardId, worst: Availability) -> Option<ExecutorId> {
        let refusers = self.health.refusals().of(shard).map(|(id, _)| id);
        let avoided: BTreeSet<_> = refusers.filter(|id| self.avoids(input, *id, shard, worst)).collect();
        let mut find = |worst| self.shares.receiver(self.health.takers(input), worst, |id| !avoided.contains(&id));
        let to = find(Availability::Busy).or_else(|| find(worst))?.id;
        self.shares.add_incoming(to, 1);
        Some(to)
    }

    /// Places the busiest shards first, and adds them to `chosen`. Leaves in `shards` what no executor has room for.
    fn choose_by_load(
        &mut self,
        input: &Input<'_>,
        shards: &mut Vec<ShardId>,
        worst: Availability,
        chosen: &mut Vec<(ShardId, ExecutorId)>,
    ) {
        let estimates = Arc::clone(&self.loads.estimates);
        let mut spread = Spread::new(&estimates, self.bins(input, chosen), input.state.shard_count.get());
        shards.sort_by(|one, other| estimates.share(*other).mean.total_cmp(&estimates.share(*one).mean));
        shards.retain(|&shard| {
            let Some(to) = spread.place(shard, |id| !self.avoids(input, id, shard, worst)) else { return true };
            self.shares.add_incoming(to, 1);
            chosen.push((shard, to));
            false
        });
    }

    /// Whether load decides, and not counts.
    pub(super) fn goes_by_load(&self) -> bool {
        self.rules.by == By::Load && self.loads.estimates.is_significant(self.shares.len())
    }

    /// Every taker with its shards. Moves under way, and those just `chosen`, count as made.
    pub(super) fn bins(&mut self, input: &Input<'_>, chosen: &[(ShardId, ExecutorId)]) -> Vec<Bin> {
        let mut moving = vec![false; input.state.shard_count.get() as usize];
        let mut coming = BTreeMap::<_, Vec<_>>::new();
        let queued = self.queue.iter().map(|(shard, intent)| (shard, intent.to));
        let targeted = self.targets.iter().map(|(shard, to)| (*shard, *to));
        for (shard, to) in queued.chain(targeted).chain(chosen.iter().copied()) {
            moving[shard.index()] = true;
            coming.entry(to).or_default().push(shard);
        }

        let bin = |(id, weight): (ExecutorId, u32)| {
            let owned = &input.state.held_by(id).owned;
            let mut shards = coming.remove(&id).unwrap_or_default();
            shards.reserve(owned.len());
            shards.extend(owned.iter().filter(|shard| !moving[shard.index()]));
            let available = self.shares.availability(id) <= Some(Availability::Busy);
            Bin { id, weight: weight.into(), receives: available && self.health.takers(input).may_gain(id), shards }
        };
        self.shares.weights().map(bin).collect()
    }

    /// Redistributes the `chosen` shards among the same targets, so that each gets consecutive ones. Logs and the
    /// history can then list them briefly. If shards are grouped by partition, the order is by partition first. A shard
    /// that somebody has refused keeps its target.
    pub(super) fn in_ranges(&self, chosen: Vec<(ShardId, ExecutorId)>) -> Vec<(ShardId, ExecutorId)> {
        let (fixed, free): (Vec<_>, Vec<_>) = chosen.into_iter().partition(|it| self.health.refusals().contains(it.0));
        let (mut shards, mut targets): (Vec<_>, Vec<_>) = free.into_iter().unzip();
        shards.sort_unstable_by_key(|shard| (self.grouping.partition(*shard), *shard));
        targets.sort_unstable();
        shards.into_iter().zip(targets).chain(fixed).collect()
    }
}
