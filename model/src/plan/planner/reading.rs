//! The first step of a plan: reads again the shards and executors that have changed, and calls off the moves that no
//! longer fit them.

use super::{Input, Planner, is_movable};
use crate::health::Health;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::queue::Stage;
use crate::plan::{By, Reason};
use crate::state::ShardState;
use std::collections::BTreeSet;

impl Planner {
    /// Brings the planner up to date with `input`. Returns the executors that were read.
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
        let takers_changed = self.read_executors(input, &read);
        if takers_changed {
            self.reconsider_queue();
            self.put_off_grouping(input.now);
        }

        // A shard loses its target if that host may no longer gain shards. It also does if the shares have changed and
        // any other target would do as well.
        for (shard, to) in self.targets.clone() {
            if !self.shares.may_gain(self.health.takers(input), to)
                || (takers_changed && self.is_interchangeable(shard, to))
            {
                self.drop_target(shard);
                self.changed_executors.insert(to);
            }
        }

        // Call off the moves to hosts that did not answer when asked, so that a drain finds other targets in this plan.
        for &id in &read {
            if self.health.missed_roll_call(id) {
                self.call_off_moves_to(id);
            }
        }

        // Hosts whose moves were called off have room again. So do hosts that failed to load a shard, if the shard has
        // just turned out to be at fault.
        self.changed_executors.extend(self.health.review(input));
        for id in std::mem::take(&mut self.changed_executors) {
            self.update_availability(input, id);
            read.insert(id);
        }
        read
    }

    /// Reads these executors, and returns whether that has changed who can take which shards.
    fn read_executors(&mut self, input: &Input<'_>, ids: &BTreeSet<ExecutorId>) -> bool {
        let woken: Vec<_> = ids.iter().copied().filter(|id| self.shares.is_waiting(*id)).collect();

        let mut changed = false;
        for id in ids {
            changed |= self.read_executor(input, *id);
        }
        changed || woken.into_iter().any(|id| self.was_passed_over(input, id))
    }

    /// Whether moves were planned without `id`, which has too few shards and can now gain some again.
    ///
    /// Such moves need new targets. Otherwise a target would gain one shard only to give `id` another.
    fn was_passed_over(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let Some(to) = self.shares.load_of(self.health.takers(input), id) else { return false };
        let moves_are_under_way = !self.targets.is_empty() || self.queue.len() > 0;
        moves_are_under_way
            && self.health.takers(input).may_gain(id)
            && self.shares.giver(self.health.takers(input), to, |_| true).is_some()
    }

    /// Brings what the planner knows and intends about `shard` in line with its row.
    fn read_shard(&mut self, input: &Input<'_>, shard: ShardId) {
        let row = input.row(shard);
        let owner = row.state.owner();
        if row.state == ShardState::Unassigned && !is_movable(row) {
            self.exhausted.insert(shard);
        }

        // A queued move is obsolete once the shard has left its owner. A target that has prepared the shard still gets
        // it.
        if let Some(intent) = self.queue.get(shard).filter(|intent| owner != Some(intent.from)) {
            self.call_off(shard);
            if owner.is_none() && self.is_prepared(input, intent.to, shard) && self.shares.contains(intent.to) {
                self.aim_at_prepared(shard, intent.to);
            }
        }

        let was_not_released = owner.is_some() && self.departures.get(&shard).is_some_and(|it| owner == Some(it.from));
        if was_not_released {
            self.departures.remove(&shard);
        }

        let is_parked = self.health.is_parked(input.state, shard);
        if is_parked {
            self.parked.insert(shard);
            self.call_off(shard);
            self.departures.remove(&shard);
            self.homes.forget(shard);
            if let Some(owner) = owner {
                self.out.plan.releases.push((shard, owner));
            }
        } else {
            self.parked.remove(&shard);
        }

        // Only a shard that can be granted needs a target.
        if owner.is_some() || !is_movable(row) || is_parked {
            self.changed_executors.extend(self.targets.get(&shard));
            self.drop_target(shard);
            self.homeless.remove(&shard);
        } else if !self.targets.contains_key(&shard) {
            self.homeless.insert(shard);
        }
    }

    /// Calls off the queued moves that a change of the shares may have made wrong. Moves for balance and drains that
    /// have not begun are planned again. Drains of executors that are no longer leaving are dropped.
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

    /// Reads the executor `id`. Returns whether it has become a taker, has ceased to be one, or refuses other shards
    /// than before.
    pub(super) fn read_executor(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let was_taker = self.shares.contains(id);
        self.restricted.remove(&id);

        let Some(row) = input.state.executor(id) else {
            self.forget_taker(input, id);
            return was_taker;
        };
        if Health::against_keeping(input, id).is_some() {
            self.restricted.insert(id);
            self.forget_taker(input, id);
            return was_taker;
        }
        let changed = self.read_refusals(input, id) || !was_taker;

        // A shard that the host refuses, and is being offered again, counts towards its share only once it is accepted.
        let owned = &input.state.held_by(id).owned;
        let offers = self.health.refusals().by(id).filter(|(shard, it)| owned.contains(*shard) && input.now < it.until);
        let kept = (owned.len() - offers.count()).saturating_sub(self.queue.count_from(id));
        self.shares.set(id, row.weight.get(), u32::try_from(kept).expect("at most 65,536 shards"));

        if self.health.refusals().by(id).next().is_some() {
            self.restricted.insert(id);
        }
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

    /// Reads the refusals of `id`, and returns whether they have changed. Refusing a shard that it owns counts as a
    /// failed move.
    fn read_refusals(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        if input.paced(id).is_some()
            && let Some(report) = input.hosts.report(id)
        {
            for (&shard, refusal) in &report.refusals {
                if input.state.shard(shard).is_some_and(|it| it.epoch == refusal.epoch && it.state.owner() == Some(id))
                {
                    self.send_back(id, shard);
                    self.health.refused(input, &self.loading, id, shard, &refusal.reason);
                }
            }
        }
        self.health.read_refusals(input, id)
    }
}
