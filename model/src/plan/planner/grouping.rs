//! Keeps the shards of each partition of the objects database on few executors. Each pair of executor and partition has
//! batches of its own, and small batches are expensive.
//!
//! Moves for balance prefer to end such pairs. What is still spread once the executors stay the same is exchanged, which
//! leaves each with as many shards as it had.

use super::{Input, Planner};
use crate::ids::{ExecutorId, ShardId};
use crate::plan::queue::Intent;
use crate::plan::shares::Availability;
use crate::plan::{By, Reason};
use crate::time::Tick;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

/// Exchanges wait for so many leases after an executor has come or gone, since a rollout would undo them.
const QUIET_LEASES: u32 = 2;
/// How many shards an executor may gain in an exchange ahead of those that it gives.
const MAX_LEAD: usize = 16;

/// A partition and an executor.
type Pair = (u32, ExecutorId);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Grouping {
    /// `None` until an executor has said that its database has partitions.
    partitions: Option<NonZeroU32>,
    pub due: Tick,
}

impl Grouping {
    /// Without partitions, all shards are in the first.
    pub fn partition(self, shard: ShardId) -> u32 {
        self.partitions.map_or(0, |count| shard.0 % count)
    }

    pub fn next_alarm(self) -> Tick {
        self.partitions.map_or(Tick::NEVER, |_| self.due)
    }

    /// Puts the shards last whose partition has the fewest of `shards`. Within a partition, their order stays.
    pub fn sort_for_giving(self, shards: &mut [ShardId]) {
        let mut counts = BTreeMap::<u32, usize>::new();
        for shard in shards.iter().take_while(|_| self.partitions.is_some()) {
            *counts.entry(self.partition(*shard)).or_default() += 1;
        }
        if counts.len() > 1 {
            shards.sort_by_key(|shard| (Reverse(counts[&self.partition(*shard)]), self.partition(*shard)));
        }
    }
}

/// How many shards each pair should have. The largest pairs grow first, so most shards stay. Each pair fills its executor or
/// completes its partition, so there are fewer pairs than executors and partitions together.
fn compacted(held: &BTreeMap<Pair, Vec<ShardId>>) -> BTreeMap<Pair, usize> {
    let (mut unplaced, mut room) = (BTreeMap::<u32, usize>::new(), BTreeMap::<ExecutorId, usize>::new());
    for ((partition, id), shards) in held {
        *unplaced.entry(*partition).or_default() += shards.len();
        *room.entry(*id).or_default() += shards.len();
    }
    let mut by_size = Vec::from_iter(held.iter().map(|(pair, shards)| (shards.len(), *pair)));
    by_size.sort_unstable();
    let mut wanted = BTreeMap::new();
    while let Some(first_open) = unplaced.keys().copied().zip(room.keys().copied()).next() {
        let (partition, id) = by_size.pop().map_or(first_open, |(_, pair)| pair);
        let (Some(&left), Some(&free)) = (unplaced.get(&partition), room.get(&id)) else { continue };
        let count = left.min(free);
        wanted.insert((partition, id), count);
        set_or_remove(&mut unplaced, partition, left - count);
        set_or_remove(&mut room, id, free - count);
    }
    wanted
}

fn set_or_remove<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K, count: usize) {
    match count {
        0 => counts.remove(&key),
        _ => counts.insert(key, count),
    };
}

impl Planner {
    /// Executors should agree. The largest count wins, so that a disagreement cannot move shards back and forth.
    pub fn hear_partitions(&mut self, partitions: Option<NonZeroU32>) {
        self.grouping.partitions = self.grouping.partitions.max(partitions);
    }

    pub(super) fn put_off_grouping(&mut self, now: Tick) {
        self.grouping.due = now.plus(self.rules.lease * QUIET_LEASES);
    }

    /// D8. Each exchange leaves fewer pairs, so they come to an end.
    pub(super) fn group_partitions(&mut self, input: &Input<'_>) {
        if input.now < self.grouping.next_alarm() {
            return;
        }
        self.put_off_grouping(input.now);
        let is_at_rest = self.queue.len() == 0 && self.departures.is_empty() && self.targets.is_empty();
        if self.rules.by == By::Load || !is_at_rest || !input.hosts.all_reported() {
            return;
        }
        let held = self.spare_by_pair(input);
        let wanted = compacted(&held);
        if wanted.len() < held.len() {
            self.exchange(&held, &wanted);
        } else {
            self.gather_lone_shards(input, &held);
        }
    }

    /// Only healthy executors take part, and only with the shards that balancing may move.
    fn spare_by_pair(&self, input: &Input<'_>) -> BTreeMap<Pair, Vec<ShardId>> {
        let is_healthy = |id: &ExecutorId| {
            self.shares.availability(*id) == Some(Availability::Open)
                && self.health.takers(input).may_gain(*id)
                && self.loading.count(*id) == 0
        };
        let mut held = BTreeMap::<_, Vec<_>>::new();
        for id in self.shares.weights().map(|(id, _)| id).filter(is_healthy) {
            let may_move = |it: &ShardId| self.is_spare(input, id, *it) && !self.health.refusals().contains(*it);
            for shard in input.state.held_by(id).owned.iter().filter(may_move) {
                held.entry((self.grouping.partition(shard), id)).or_default().push(shard);
            }
        }
        held
    }

    /// Both lists are sorted by partition, and have equally many shards of each.
    fn exchange(&mut self, held: &BTreeMap<Pair, Vec<ShardId>>, wanted: &BTreeMap<Pair, usize>) {
        let given = held.iter().flat_map(|(pair, shards)| {
            shards.iter().skip(wanted.get(pair).copied().unwrap_or(0)).map(|shard| (*shard, pair.1))
        });
        let targets = wanted.iter().flat_map(|(pair, count)| {
            std::iter::repeat_n(pair.1, count.saturating_sub(held.get(pair).map_or(0, Vec::len)))
        });
        for ((shard, from), to) in given.zip(targets) {
            self.count_move(from, to);
            self.enqueue(shard, from, to, Reason::Grouping);
        }
    }

    /// Where shares are rounded, a shard can join the rest of its partition without an exchange.
    fn gather_lone_shards(&mut self, input: &Input<'_>, held: &BTreeMap<Pair, Vec<ShardId>>) {
        let larger = BTreeSet::from_iter(held.iter().filter(|(_, shards)| shards.len() > 1).map(|(pair, _)| *pair));
        for (&(partition, from), shards) in held.iter().filter(|(_, shards)| shards.len() == 1) {
            let load = |id| self.shares.load_of(self.health.takers(input), id);
            let others = larger.range((partition, ExecutorId::from_u128(0))..).take_while(|it| it.0 == partition);
            let stays_even = |to: &ExecutorId| load(from).zip(load(*to)).is_some_and(|(from, to)| from.can_give(to));
            if let Some(to) = others.map(|(_, to)| *to).find(stays_even) {
                self.count_move(from, to);
                self.enqueue(shards[0], from, to, Reason::Grouping);
            }
        }
    }

    /// Whether the target of `intent` must give shards before it gains more. Some target always may gain.
    pub(super) fn is_ahead_in_exchange(&self, Intent { to, reason, .. }: Intent) -> bool {
        reason == Reason::Grouping && self.queue.count_from(to) >= self.queue.count_to(to) + MAX_LEAD
    }
}
