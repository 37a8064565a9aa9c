//! Balancing: the moves between takers that nobody has asked for.
//!
//! An executor that returns after a restart first gets its former shards back (it is their *home*). Then moves even out
//! either the counts of shards or their load. In each move, the *giver* loses a shard and the *receiver* gains it.

use super::{Input, Planner};
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::plan::load::Spread;
use crate::plan::shares::{Availability, Load};
use crate::plan::{By, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A round moves at most this many shards for load, plus one for every [`TAKERS_PER_MOVE`] takers.
const MOVES_PER_ROUND: usize = 20;
const TAKERS_PER_MOVE: usize = 10;

/// The shards that each giver can spare in one plan. Shards are given from the end of each list.
type Spare = BTreeMap<ExecutorId, Vec<ShardId>>;

impl Planner {
    /// Gives executors that have returned the shards that they had before, as far as balance allows (P6).
    pub(super) fn send_home(&mut self, input: &Input<'_>) {
        for id in self.returning.clone() {
            let Some(name) = input.name(id) else { continue };
            if input.hosts.all_reported() && self.can_receive(input, id) {
                self.send_home_to(input, id, name);
            }
            if !self.homes.awaits(name) {
                self.returning.remove(&id);
            }
            self.update_availability(input, id);
        }
    }

    /// Queues as many moves to the returned executor `id` as it has room for.
    fn send_home_to(&mut self, input: &Input<'_>, id: ExecutorId, name: &ExecutorName) {
        let mut room = self.room(input, id);
        let mut after = None;
        while room > 0
            && let Some(shard) = self.homes.next(name, after)
        {
            after = Some(shard);

            // A shard that is moving elsewhere keeps its home, and a later plan looks at it again.
            let owner = input.row(shard).state.owner();
            if owner != Some(id) && self.is_on_its_way(shard, owner) {
                continue;
            }

            match owner {
                Some(from) if from != id && self.may_go_home(input, shard, from, id) => {
                    self.count_move(from, id);
                    self.enqueue(shard, from, id, Reason::Home);
                    room -= 1;
                }
                Some(_) | None => self.homes.forget(shard),
            }
        }
    }

    /// Whether `shard` is part of a move, or of a load, that will end soon.
    fn is_on_its_way(&self, shard: ShardId, owner: Option<ExecutorId>) -> bool {
        let is_loading_at = |id| {
            (self.loading.get(id, shard).is_some() || self.backlogs.contains(id))
                && self.shares.availability(id) <= Some(Availability::Busy)
        };
        self.queue.get(shard).is_some() || self.targets.contains_key(&shard) || owner.is_some_and(is_loading_at)
    }

    fn may_go_home(&self, input: &Input<'_>, shard: ShardId, from: ExecutorId, to: ExecutorId) -> bool {
        let giver = self.shares.load_of(self.health.takers(input), from);
        let receiver = self.shares.load_of(self.health.takers(input), to);
        let Some((giver, receiver)) = giver.zip(receiver) else { return false };

        let keeps_balance = self.rules.by == By::Load || giver.can_give(receiver);
        keeps_balance && self.is_spare(input, from, shard) && !self.refuses(input.now, to, shard)
    }

    /// Moves shards between takers for as long as that makes their counts more even. With placement by load, only
    /// newcomers receive shards here.
    pub(super) fn balance_counts(&mut self, input: &Input<'_>) {
        let mut chosen = Vec::new();
        let mut owners = BTreeMap::new();
        let mut spare = Spare::new();
        // How many more moves each receiver can begin.
        let mut rooms = BTreeMap::new();
        // The receivers that refuse every shard that they could get.
        let mut passed_over = BTreeSet::new();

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
            // If the giver has no shard to spare now, it is still loading some. Wait for it, because taking a shard
            // from another giver would cause an extra move later.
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

    /// Of the takers to which a move can begin now, the one that needs a shard most. `None` if a busy taker has a
    /// greater need, and so must get its shards first.
    fn next_receiver(&mut self, input: &Input<'_>, passed_over: &BTreeSet<ExecutorId>) -> Option<Load> {
        let willing = |id| !passed_over.contains(&id) && (self.rules.by == By::Count || self.newcomers.contains(&id));
        let open = self.shares.receiver(self.health.takers(input), Availability::Open, willing)?;
        let neediest = self.shares.receiver(self.health.takers(input), Availability::Busy, willing)?;
        if neediest.comes_before(open) { None } else { Some(open) }
    }

    /// The taker that should give `to` a shard, now or once its shards have loaded. `refuses` says whether `to` refuses
    /// any.
    fn giver(&mut self, input: &Input<'_>, to: Load, refuses: bool, spare: &Spare) -> Option<ExecutorId> {
        // The search changes the shares while the closures read the rest of `self`, so the shares are taken out
        // meanwhile.
        let mut shares = std::mem::take(&mut self.shares);

        let is_stalled = |id| self.health.stalls_at(&self.loading, id).is_some_and(|at| at <= input.now);
        let is_accepted = |shard: ShardId| !(refuses && self.refuses(input.now, to.id, shard));
        let can_give_now = |from: ExecutorId| match spare.get(&from) {
            Some(shards) => shards.iter().any(|shard| is_accepted(*shard)),
            None => input.state.held_by(from).owned.iter().any(|it| self.is_spare(input, from, it) && is_accepted(it)),
        };
        let can_give_later = |from: ExecutorId| {
            self.loading.at(from).any(|(shard, _)| !self.has_refused(from, shard)) && !is_stalled(from)
        };
        let giver = shares.giver(self.health.takers(input), to, |from| can_give_now(from) || can_give_later(from));

        self.shares = shares;
        giver
    }

    /// The shards that `from` can spare. The one to give first is last.
    fn spare_shards(&self, input: &Input<'_>, from: ExecutorId) -> Vec<ShardId> {
        let mut shards: Vec<_> =
            input.state.held_by(from).owned.iter().filter(|it| self.is_spare(input, from, *it)).collect();
        shards.sort_by_key(|shard| std::cmp::Reverse(self.homes.seniority(*shard)));
        self.grouping.sort_for_giving(&mut shards);
        shards
    }

    /// Whether balancing by count would give `id` another shard.
    pub(super) fn lacks_shards(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let load = self.shares.load_of(self.health.takers(input), id);
        load.is_some_and(|to| self.giver(input, to, self.restricted.contains(&id), &Spare::new()).is_some())
    }

    /// Balances by load, once in each round (P7). While the load is too low for that, newcomers are filled by count.
    pub(super) fn balance_load(&mut self, input: &Input<'_>, new_round: bool) {
        if !self.goes_by_load() {
            if !self.newcomers.is_empty() {
                self.balance_counts(input);
            }
            return;
        }

        let is_open = |id: &ExecutorId| self.shares.availability(*id) == Some(Availability::Open);
        let at_rest = self.queue.len() == 0 && self.departures.is_empty();
        let has_newcomer = self.newcomers.iter().any(is_open);
        // Do not balance while an executor restarts, so that it gets the same shards back. A newcomer (a taker that
        // joined without shards) is filled without waiting for the next round.
        let is_restarting = self.is_restarting(input);
        if (new_round && !is_restarting) || (has_newcomer && at_rest) {
            let limit = (MOVES_PER_ROUND + self.shares.len() / TAKERS_PER_MOVE).saturating_sub(self.queue.len());
            self.move_for_load(input, limit);
        }
    }

    /// Whether an executor has just left and may return, or has returned and is getting its shards back.
    fn is_restarting(&self, input: &Input<'_>) -> bool {
        let returns = |id: &ExecutorId| self.shares.availability(*id) <= Some(Availability::Busy);
        self.homes.expects_return(input.now, self.rules.lease * 2) || self.returning.iter().any(returns)
    }

    /// Queues at most `limit` moves that even out load.
    pub(super) fn move_for_load(&mut self, input: &Input<'_>, limit: usize) {
        let estimates = Arc::clone(&self.loads.estimates);
        let spread = Spread::new(&estimates, self.bins(input, &[]), input.state.shard_count.get());
        let may_move = |shard, to| {
            input.row(shard).state.owner().is_some_and(|from| self.is_spare(input, from, shard))
                && !self.refuses(input.now, to, shard)
        };
        let moves = spread.rebalance(limit, !self.newcomers.is_empty(), may_move);

        // A newcomer is full if it could have received a shard but got none, although the limit on moves was not
        // reached.
        let is_filled = |id: &ExecutorId| {
            self.shares.availability(*id) == Some(Availability::Open) && moves.iter().all(|(_, _, to)| to != id)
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
