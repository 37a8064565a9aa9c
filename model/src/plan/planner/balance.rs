//! Moves between takers: back home, to even out counts, and to even out load.

use super::{Input, Planner};
use crate::ids::{ExecutorId, ShardId};
use crate::plan::load::Spread;
use crate::plan::shares::{Availability, Load};
use crate::plan::{By, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A round moves this many shards for load at most, and one more for every [`TAKERS_PER_MOVE`] takers.
const MOVES_PER_ROUND: usize = 20;
const TAKERS_PER_MOVE: usize = 10;

/// The shards that each giver can spare in one plan. The one to give first is last.
type Spare = BTreeMap<ExecutorId, Vec<ShardId>>;

impl Planner {
    /// P6: gives those that have returned the shards that they had, as far as balance allows.
    pub(super) fn send_home(&mut self, input: &Input<'_>) {
        for id in self.returning.clone() {
            let Some(name) = input.name(id) else { continue };
            let mut left =
                if input.hosts.all_reported() && self.can_receive(input, id) { self.room(input, id) } else { 0 };
            let mut after = None;
            while left > 0
                && let Some(shard) = self.homes.next(name, after)
            {
                after = Some(shard);
                let owner = input.row(shard).state.owner();
                if owner != Some(id) && self.is_on_its_way(shard, owner) {
                    continue;
                }
                match owner.filter(|from| *from != id && self.may_go_home(input, shard, *from, id)) {
                    Some(from) => {
                        self.count_move(from, id);
                        self.enqueue(shard, from, id, Reason::Home);
                        left -= 1;
                        // An older host does not say when the shard has arrived.
                        if input.paced(id).is_none() {
                            self.homes.forget(shard);
                        }
                    }
                    None => self.homes.forget(shard),
                }
            }
            if !self.homes.awaits(name) {
                self.returning.remove(&id);
            }
            self.update_availability(input, id);
        }
    }

    /// Whether a move of `shard` will end soon.
    fn is_on_its_way(&self, shard: ShardId, owner: Option<ExecutorId>) -> bool {
        let loads = |id| {
            (self.loading.get(id, shard).is_some() || self.backlogs.contains(id))
                && self.shares.availability(id) <= Some(Availability::Busy)
        };
        self.queue.get(shard).is_some() || self.targets.contains_key(&shard) || owner.is_some_and(loads)
    }

    fn may_go_home(&self, input: &Input<'_>, shard: ShardId, from: ExecutorId, to: ExecutorId) -> bool {
        let loads = self
            .shares
            .load_of(self.health.takers(input), from)
            .zip(self.shares.load_of(self.health.takers(input), to));
        loads.is_some_and(|(from, to)| self.rules.by == By::Load || from.can_give(to))
            && self.is_spare(input, from, shard)
            && !self.refuses(input.now, to, shard)
    }

    /// Moves shards between takers for as long as that makes their counts more even. By load, only newcomers get any.
    pub(super) fn balance_counts(&mut self, input: &Input<'_>) {
        let (mut chosen, mut owners, mut spare) = (Vec::new(), BTreeMap::new(), Spare::new());
        // The room that receivers have left, and those that refuse all that they could get.
        let (mut rooms, mut passed_over) = (BTreeMap::new(), BTreeSet::new());
        let budget = self.budget(input);
        while chosen.len() < budget
            && let Some(to) = self.next_receiver(input, &passed_over)
        {
            let refuses = self.restricted.contains(&to.id);
            let Some(from) = self.giver(input, to, refuses, &spare) else {
                if !refuses {
                    break;
                }
                passed_over.insert(to.id);
                continue;
            };
            let shards = spare.entry(from).or_insert_with(|| self.spare_shards(input, from));
            let accepted = shards.iter().rposition(|shard| !(refuses && self.refuses(input.now, to.id, *shard)));
            // It gives once its shards have loaded. To ask another would move more than is needed.
            let Some(shard) = accepted.map(|at| shards.remove(at)) else { break };
            let room = rooms.entry(to.id).or_insert_with(|| self.room(input, to.id));
            *room = room.saturating_sub(1);
            if *room == 0 {
                self.shares.set_availability(to.id, Availability::Busy);
            }
            self.count_move(from, to.id);
            owners.insert(shard, from);
            chosen.push((shard, to.id));
        }
        for (shard, to) in self.in_ranges(chosen) {
            self.enqueue(shard, owners[&shard], to, Reason::Count);
        }
    }

    /// The open taker that needs a shard most, unless a busy one must get its shards first.
    fn next_receiver(&mut self, input: &Input<'_>, passed_over: &BTreeSet<ExecutorId>) -> Option<Load> {
        let willing = |id| !passed_over.contains(&id) && (self.rules.by == By::Count || self.newcomers.contains(&id));
        let open = self.shares.receiver(self.health.takers(input), Availability::Open, willing)?;
        let neediest = self.shares.receiver(self.health.takers(input), Availability::Busy, willing)?;
        (!neediest.comes_before(open)).then_some(open)
    }

    /// Who should give `to` a shard, now or once its shards have loaded.
    fn giver(&mut self, input: &Input<'_>, to: Load, refuses: bool, spare: &Spare) -> Option<ExecutorId> {
        let mut shares = std::mem::take(&mut self.shares);
        let stalled = |id| self.health.stalls_at(&self.loading, id).is_some_and(|at| at <= input.now);
        let accepted = |shard: ShardId| !(refuses && self.refuses(input.now, to.id, shard));
        let able = |from| {
            let has_one = match spare.get(&from) {
                Some(shards) => shards.iter().any(|shard| accepted(*shard)),
                None => input.state.held_by(from).owned.iter().any(|it| self.is_spare(input, from, it) && accepted(it)),
            };
            has_one || (self.loading.at(from).any(|(shard, _)| !self.has_refused(from, shard)) && !stalled(from))
        };
        let giver = shares.giver(self.health.takers(input), to, able);
        self.shares = shares;
        giver
    }

    fn spare_shards(&self, input: &Input<'_>, from: ExecutorId) -> Vec<ShardId> {
        let mut shards: Vec<_> =
            input.state.held_by(from).owned.iter().filter(|it| self.is_spare(input, from, *it)).collect();
        shards.sort_by_key(|shard| std::cmp::Reverse(self.homes.seniority(*shard)));
        self.grouping.sort_for_giving(&mut shards);
        shards
    }

    /// Whether counts would give `id` another shard.
    pub(super) fn lacks_shards(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let load = self.shares.load_of(self.health.takers(input), id);
        load.is_some_and(|to| self.giver(input, to, self.restricted.contains(&id), &Spare::new()).is_some())
    }

    /// P7, P8. A newcomer need not wait for the next round. A restart is waited for, so that it ends in the same placement.
    pub(super) fn balance_load(&mut self, input: &Input<'_>, new_round: bool) {
        if !self.goes_by_load() {
            if !self.newcomers.is_empty() {
                self.balance_counts(input);
            }
            return;
        }
        let is_open = |id: &ExecutorId| self.shares.availability(*id) == Some(Availability::Open);
        let at_rest = self.queue.len() == 0 && self.departures.is_empty();
        let (newcomer, restarting) = (self.newcomers.iter().any(is_open), self.is_restarting(input));
        if (new_round && !restarting) || (newcomer && at_rest) {
            let limit = (MOVES_PER_ROUND + self.shares.len() / TAKERS_PER_MOVE).saturating_sub(self.queue.len());
            self.move_for_load(input, limit);
        }
    }

    fn is_restarting(&self, input: &Input<'_>) -> bool {
        let returns = |id: &ExecutorId| self.shares.availability(*id) <= Some(Availability::Busy);
        self.homes.expects_return(input.now, self.rules.lease * 2) || self.returning.iter().any(returns)
    }

    pub(super) fn move_for_load(&mut self, input: &Input<'_>, limit: usize) {
        let estimates = Arc::clone(&self.loads.estimates);
        let spread = Spread::new(&estimates, self.bins(input, &[]), input.state.shard_count.get());
        let may_move = |shard, to| {
            input.row(shard).state.owner().is_some_and(|from| self.is_spare(input, from, shard))
                && !self.refuses(input.now, to, shard)
        };
        let moves = spread.rebalance(limit, !self.newcomers.is_empty(), may_move);
        let is_filled = |id: &ExecutorId| {
            self.shares.availability(*id) == Some(Availability::Open) && moves.iter().all(|it| it.2 != *id)
        };
        let filled: Vec<_> = self.newcomers.iter().copied().filter(is_filled).collect();
        if moves.len() < limit {
            self.newcomers.retain(|id| !filled.contains(id));
        }
        for (shard, from, to) in moves {
            self.count_move(from, to);
            self.enqueue(shard, from, to, Reason::Load);
        }
    }
}
