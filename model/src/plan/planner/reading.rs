//! The start of a plan: reading again the shards and executors that have changed.

use super::{Input, Planner, is_movable};
use crate::health::Health;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::queue::Stage;
use crate::plan::{By, Reason};
use crate::state::ShardState;
use std::collections::BTreeSet;

impl Planner {
    /// Returns the executors that were read.
    pub(super) fn catch_up(&mut self, input: &Input<'_>) -> BTreeSet<ExecutorId> {
        self.changed_executors.extend(self.health.review(input));
        self.homes.forget_old(input.now);
        self.wishes.forget_old(input.now);
        for shard in std::mem::take(&mut self.changed_shards) {
            self.read_shard(input, shard);
        }
        let withheld = u32::try_from(self.exhausted.union(&self.parked).count()).expect("at most 65,536 shards");
        self.shares.pool = input.state.shard_count.get() - withheld;
        self.changed_executors.extend(self.alarms.due(input.now));
        let mut read = std::mem::take(&mut self.changed_executors);
        let woken: Vec<_> = read.iter().copied().filter(|id| self.shares.is_waiting(*id)).collect();
        let takers_changed = read.iter().fold(false, |changed, id| self.read_executor(input, *id) | changed)
            || woken.into_iter().any(|id| self.was_passed_over(input, id));
        if takers_changed {
            self.reconsider_queue();
            self.put_off_grouping(input.now);
        }
        for (shard, to) in self.targets.clone() {
            if !self.shares.may_gain(self.health.takers(input), to)
                || (takers_changed && self.is_interchangeable(shard, to))
            {
                self.drop_target(shard);
                self.changed_executors.insert(to);
            }
        }
        // A drain finds other targets in this plan.
        for &id in &read {
            if self.health.missed_roll_call(id) {
                self.call_off_moves_to(id);
            }
        }
        // Those whose moves were called off have room again. So have those who failed a shard that has just turned out bad.
        self.changed_executors.extend(self.health.review(input));
        for id in std::mem::take(&mut self.changed_executors) {
            self.update_availability(input, id);
            read.insert(id);
        }
        read
    }

    /// Whether moves were planned without `id`, which has too few shards and can gain some again. Such moves need new targets.
    /// Otherwise a target would gain one shard and then give `id` another (L3).
    fn was_passed_over(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let under_way = !self.targets.is_empty() || self.queue.len() > 0;
        let load = self
            .shares
            .load_of(self.health.takers(input), id)
            .filter(|_| under_way && self.health.takers(input).may_gain(id));
        load.is_some_and(|to| self.shares.giver(self.health.takers(input), to, |_| true).is_some())
    }

    fn read_shard(&mut self, input: &Input<'_>, shard: ShardId) {
        let row = input.row(shard);
        let owner = row.state.owner();
        if row.state == ShardState::Unassigned && !is_movable(row) {
            self.exhausted.insert(shard);
        }
        if let Some(intent) = self.queue.get(shard).filter(|intent| owner != Some(intent.from)) {
            self.call_off(shard);
            if owner.is_none() && self.is_prepared(input, intent.to, shard) && self.shares.contains(intent.to) {
                self.aim_at_prepared(shard, intent.to);
            }
        }
        let was_not_released = owner.is_some() && self.departures.get(&shard).is_some_and(|it| owner == Some(it.from));
        // An older host never says that it serves, so a move to it ends with the grant that this plan makes.
        let arrives = input.is_free(shard) && self.targets.get(&shard).is_some_and(|to| input.paced(*to).is_none());
        if was_not_released || arrives {
            self.departures.remove(&shard);
        }
        let is_parked = self.health.is_parked(input.state, shard);
        if is_parked {
            self.parked.insert(shard);
            self.call_off(shard);
            self.departures.remove(&shard);
            self.homes.forget(shard);
            self.out.plan.releases.extend(owner.map(|owner| (shard, owner)));
        } else {
            self.parked.remove(&shard);
        }
        if owner.is_some() || !is_movable(row) || is_parked {
            self.changed_executors.extend(self.targets.get(&shard));
            self.drop_target(shard);
            self.homeless.remove(&shard);
        } else if !self.targets.contains_key(&shard) {
            self.homeless.insert(shard);
        }
    }

    /// The shares are others now. Moves that have cost nothing yet are planned again, and a drain that has ended is over.
    fn reconsider_queue(&mut self) {
        let stays: BTreeSet<_> =
            self.queue.iter().map(|(_, it)| it.from).filter(|id| self.shares.contains(*id)).collect();
        self.call_off_all(|intent| match intent.reason {
            Reason::Drain => intent.stage == Stage::Planned || stays.contains(&intent.from),
            Reason::Count | Reason::Load | Reason::Grouping => intent.stage == Stage::Planned,
            Reason::Moved | Reason::Pinned | Reason::Waiting | Reason::Home => false,
        });
    }

    /// Whether another target would do as well for a shard that has no owner.
    fn is_interchangeable(&self, shard: ShardId, to: ExecutorId) -> bool {
        let reason = self.departures.get(&shard).map(|departure| departure.reason);
        !self.prepared.contains(&(to, shard)) && matches!(reason, None | Some(Reason::Drain | Reason::Count))
    }

    /// Returns whether it has become a taker, has ceased to be one, or refuses other shards.
    pub(super) fn read_executor(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let (was_taker, row) = (self.shares.contains(id), input.state.executor(id));
        self.restricted.remove(&id);
        let Some(row) = row.filter(|_| Health::against_keeping(input, id).is_none()) else {
            self.restricted.extend(row.map(|_| id));
            self.forget_taker(input, id);
            return was_taker;
        };
        let changed = self.read_refusals(input, id) || !was_taker;
        // An offer to a host that refuses the shard counts as load only once it is accepted.
        let owned = &input.state.held_by(id).owned;
        let offers = self.health.refusals().by(id).filter(|(shard, it)| owned.contains(*shard) && input.now < it.until);
        let kept = (owned.len() - offers.count()).saturating_sub(self.queue.count_from(id));
        self.shares.set(id, row.weight.get(), u32::try_from(kept).expect("at most 65,536 shards"));
        self.restricted.extend(self.health.refusals().by(id).next().map(|_| id));
        if self.homes.awaits(&row.name) {
            self.returning.insert(id);
        } else if !was_taker && owned.is_empty() && self.rules.by == By::Load {
            self.newcomers.insert(id);
        }
        self.review_preparations(input, id);
        self.update_availability(input, id);
        changed
    }

    fn forget_taker(&mut self, input: &Input<'_>, id: ExecutorId) {
        self.call_off_moves_to(id);
        self.shares.remove(id);
        self.health.forget_taker(input, id);
        self.alarms.remove(&id);
        self.returning.remove(&id);
        self.newcomers.remove(&id);
        if input.state.executor(id).is_none() {
            self.unsettled.remove(&id);
        }
    }

    /// Returns whether `id` refuses other shards than before. To refuse one that it owns is a failure.
    fn read_refusals(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        for (&shard, refusal) in input.paced(id).and(input.hosts.report(id)).iter().flat_map(|report| &report.refusals)
        {
            if input.state.shard(shard).is_some_and(|it| it.epoch == refusal.epoch && it.state.owner() == Some(id)) {
                self.send_back(id, shard);
                self.health.refused(input, &self.loading, (id, shard), &refusal.reason);
            }
        }
        self.health.read_refusals(input, id)
    }
}
