//! Keeps the shards of each partition of the objects database on few executors.
//!
//! An executor batches its writes for each partition separately, and small batches are expensive. A *pair* is a
//! partition together with an executor that has shards of it. The planner wants as few pairs as possible.
//!
//! Moves for balance prefer the shards whose move removes a pair. Once no executor has come or gone for a while, an
//! *exchange* swaps shards between executors to remove more pairs. It leaves each executor with as many shards as it
//! had.

use super::{Input, Planner};
use crate::ids::{ExecutorId, ShardId};
use crate::plan::queue::Intent;
use crate::plan::shares::Availability;
use crate::plan::{By, Reason};
use crate::time::Tick;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

/// Exchanges wait for this many lease lengths after an executor has come or gone, since a rollout would undo them.
const QUIET_LEASES: u32 = 2;
/// During an exchange, an executor may have gained at most this many more shards than it has given.
const MAX_LEAD: usize = 16;

/// A partition and an executor.
type Pair = (u32, ExecutorId);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Grouping {
    /// `None` until an executor has said that its database has partitions.
    partitions: Option<NonZeroU32>,
    /// When to look for an exchange next.
    pub due: Tick,
}

impl Grouping {
    /// The partition of `shard`. Without partitions, all shards are in partition 0.
    pub fn partition(self, shard: ShardId) -> u32 {
        self.partitions.map_or(0, |count| shard.0 % count)
    }

    pub fn next_alarm(self) -> Tick {
        self.partitions.map_or(Tick::NEVER, |_| self.due)
    }

    /// Sorts an executor's `shards` for giving them away, which starts at the end of the list. The partition of which
    /// the executor has the fewest shards comes last. Within a partition, the order stays.
    pub fn sort_for_giving(self, shards: &mut [ShardId]) {
        if self.partitions.is_none() {
            return;
        }

        let mut counts = BTreeMap::<u32, usize>::new();
        for shard in shards.iter() {
            *counts.entry(self.partition(*shard)).or_default() += 1;
        }
        if counts.len() > 1 {
            shards.sort_by_key(|shard| (Reverse(counts[&self.partition(*shard)]), self.partition(*shard)));
        }
    }
}

/// How many shards each pair should have, so that there are few pairs and each executor keeps its count.
///
/// The largest pairs grow first, so most shards stay where they are. Each chosen pair either fills its executor or
/// takes all remaining shards of its partition. So the number of pairs is less than the number of executors plus the
/// number of partitions.
fn compacted(held: &BTreeMap<Pair, Vec<ShardId>>) -> BTreeMap<Pair, usize> {
    // How many shards of each partition are still to be placed, and how many each executor still has room for.
    let mut unplaced = BTreeMap::<u32, usize>::new();
    let mut room = BTreeMap::<ExecutorId, usize>::new();
    for ((partition, id), shards) in held {
        *unplaced.entry(*partition).or_default() += shards.len();
        *room.entry(*id).or_default() += shards.len();
    }

    let mut by_size = Vec::from_iter(held.iter().map(|(pair, shards)| (shards.len(), *pair)));
    by_size.sort_unstable();

    let mut wanted = BTreeMap::new();
    while let Some(first_open) = unplaced.keys().copied().zip(room.keys().copied()).next() {
        // Once the existing pairs are used up, the first partition with shards left goes to the first executor with
        // room.
        let (partition, id) = by_size.pop().map_or(first_open, |(_, pair)| pair);
        let Some(&left) = unplaced.get(&partition) else { continue };
        let Some(&free) = room.get(&id) else { continue };
        let count = left.min(free);
        wanted.insert((partition, id), count);
        set_or_remove(&mut unplaced, partition, left - count);
        set_or_remove(&mut room, id, free - count);
    }
    wanted
}

/// Sets the count of `key`, or removes the key if the count is 0.
fn set_or_remove<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K, count: usize) {
    match count {
        0 => counts.remove(&key),
        _ => counts.insert(key, count),
    };
}

impl Planner {
    /// Notes how many partitions an executor reports. If executors disagree, the largest count wins, so that shards do
    /// not move back and forth.
    pub fn hear_partitions(&mut self, partitions: Option<NonZeroU32>) {
        self.grouping.partitions = self.grouping.partitions.max(partitions);
    }

    pub(super) fn put_off_grouping(&mut self, now: Tick) {
        self.grouping.due = now.plus(self.rules.lease * QUIET_LEASES);
    }

    /// Regroups shards by partition, if that is due and nothing else moves (D8). Each exchange reduces the number of
    /// pairs, so exchanges cannot go on forever.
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

    /// The shards that balancing may move, by pair. Only healthy executors take part.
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

    /// Queues the moves that turn the pairs in `held` into those that are `wanted`.
    fn exchange(&mut self, held: &BTreeMap<Pair, Vec<ShardId>>, wanted: &BTreeMap<Pair, usize>) {
        let given = held.iter().flat_map(|(pair, shards)| {
            let (_, owner) = *pair;
            let kept = wanted.get(pair).copied().unwrap_or(0);
            shards.iter().skip(kept).map(move |shard| (*shard, owner))
        });
        let targets = wanted.iter().flat_map(|(pair, count)| {
            let (_, target) = *pair;
            let missing = count.saturating_sub(held.get(pair).map_or(0, Vec::len));
            std::iter::repeat_n(target, missing)
        });

        // Both lists are sorted by partition and have equally many entries for each, so zipping matches the partitions.
        for ((shard, from), to) in given.zip(targets) {
            self.count_move(from, to);
            self.enqueue(shard, from, to, Reason::Grouping);
        }
    }

    /// If an executor has only one shard of a partition, moves that shard to an executor that has several. It does so
    /// only if the counts of shards stay as even as they were.
    fn gather_lone_shards(&mut self, input: &Input<'_>, held: &BTreeMap<Pair, Vec<ShardId>>) {
        let larger = BTreeSet::from_iter(held.iter().filter(|(_, shards)| shards.len() > 1).map(|(pair, _)| *pair));
        for (&(partition, from), shards) in held.iter().filter(|(_, shards)| shards.len() == 1) {
            let load = |id| self.shares.load_of(self.health.takers(input), id);
            let others =
                larger.range((partition, ExecutorId::from_u128(0))..).take_while(|(other, _)| *other == partition);
            let stays_even = |to: &ExecutorId| load(from).zip(load(*to)).is_some_and(|(from, to)| from.can_give(to));
            if let Some(to) = others.map(|(_, to)| *to).find(stays_even) {
                self.count_move(from, to);
                self.enqueue(shards[0], from, to, Reason::Grouping);
            }
        }
    }

    /// Whether the target of `intent` must give shards before it gains more.
    ///
    /// This cannot block all targets at once. Every queued move leaves one executor and reaches another, so some target
    /// has no more shards to give than to gain.
    pub(super) fn is_ahead_in_exchange(&self, intent: Intent) -> bool {
        intent.reason == Reason::Grouping
            && self.queue.count_from(intent.to) >= self.queue.count_to(intent.to) + MAX_LEAD
    }
}
