//! Chooses the moves that even out load (P8).
//!
//! A move costs service, and estimates of load are noisy. So the first move of a round needs a gap between two
//! executors that noise cannot explain. After it the margins shrink, so that the round evens the load out well.
//!
//! Each move lowers the sum of the executors' squared loads, each divided by its weight. So no move is undone while the
//! estimates stay the same. These words are used here:
//!
//! - A *bin* is an executor with its shards. Its *level* is its load divided by its weight.
//! - A *fair share* is the mean load of an executor. A shard is *hot* if it has more load than that by itself.
//! - The *bound* is the lowest level that the busiest executor could reach. It is a fair share, or the level that the
//!   hottest shard causes by itself if that is higher.
//! - The *gain* of a move is half of the amount by which it lowers that sum of squared loads.

use super::Estimates;
use super::estimates::Share;
use crate::ids::{ExecutorId, ShardId};

/// A move needs a gap between the levels of two executors. The gap must be wider than this many standard deviations of
/// its estimate, plus [`LEAST_GAP`] of a fair share.
const DEVIATIONS: f64 = 4.0;
const LEAST_GAP: f64 = 0.02;
/// A move must gain at least this fraction of a reference gain. The reference is the load of an average shard times the
/// bound: about what that shard would gain by moving across a gap as wide as the bound.
const LEAST_GAIN: f64 = 0.01;
/// After the first move of a round, the least gap and the least gain are multiplied by this factor.
const FINISHING: f64 = 0.15;
/// After the first move of a round, an executor gives shards if its level is at least this fraction of the bound.
const FINISH_FROM: f64 = 0.9;
/// No executor is given more than this many times the number of shards that its weight alone would give it.
const MAX_CROWDING: f64 = 4.0;
/// A shard that has been hotter than a fair share for this many rounds gets its executor to itself.
const HOT_FOR: u8 = 12;

/// One executor that takes shards, with the shards that it has or is about to get.
#[derive(Debug)]
pub(crate) struct Bin {
    pub id: ExecutorId,
    pub weight: f64,
    /// Whether it may be given shards now.
    pub receives: bool,
    pub shards: Vec<ShardId>,
}

/// A bin, with the sums of its shards' estimates.
#[derive(Debug)]
struct Filled {
    bin: Bin,
    load: f64,
    variance: f64,
    /// An upper bound on the load of any one of its shards.
    greatest: f64,
    /// The load of each shard while they are sorted by it, and empty otherwise.
    loads: Vec<f64>,
    most_shards: usize,
    /// The hot shard that is to have this executor to itself.
    reserved_for: Option<ShardId>,
}

impl Filled {
    /// Sums up the estimates of the shards in `bin`.
    fn new(bin: Bin, most_shards: usize, estimates: &Estimates) -> Self {
        let mut load = 0.0;
        let mut variance = 0.0;
        let mut greatest = 0.0_f64;
        for shard in &bin.shards {
            let share = estimates.share(*shard);
            load += share.mean;
            variance += share.variance;
            greatest = greatest.max(share.mean);
        }
        Self { bin, load, variance, greatest, loads: Vec::new(), most_shards, reserved_for: None }
    }

    fn level(&self) -> f64 {
        self.load / self.bin.weight
    }

    fn has_room(&self) -> bool {
        self.bin.receives && self.bin.shards.len() < self.most_shards && self.reserved_for.is_none()
    }

    fn add(&mut self, share: Share) {
        self.load += share.mean;
        self.variance += share.variance;
        self.greatest = self.greatest.max(share.mean);
        self.loads.clear();
    }

    /// Sorts the shards by ascending load and fills `loads`, unless that is done already.
    fn sort(&mut self, estimates: &Estimates) {
        if self.loads.is_empty() {
            let load = |shard: &ShardId| estimates.share(*shard).mean;
            // Floats are not `Ord`. But loads are never negative, so their bits sort in the same order as they do.
            self.bin.shards.sort_by_cached_key(|shard| load(shard).to_bits());
            self.loads.extend(self.bin.shards.iter().map(load));
        }
    }

    fn remove(&mut self, at: usize, estimates: &Estimates) -> (ShardId, Share) {
        let shard = self.bin.shards.remove(at);
        if !self.loads.is_empty() {
            self.loads.remove(at);
        }
        let share = estimates.share(shard);
        self.load -= share.mean;
        self.variance = (self.variance - share.variance).max(0.0);
        (shard, share)
    }
}

/// A chosen move: the shard, its owner and its target.
pub(crate) type Chosen = (ShardId, ExecutorId, ExecutorId);

/// Whether `shard` has not been chosen yet. A shard moves at most once in a round.
fn is_unmoved(chosen: &[Chosen], shard: ShardId) -> bool {
    chosen.iter().all(|(other, ..)| *other != shard)
}

/// What a move must exceed to be worth making.
#[derive(Debug, Clone, Copy)]
struct Margins {
    /// The factor for the noise margin that is subtracted from a gap: 1 for the first move of a round, then
    /// `FINISHING`.
    caution: f64,
    /// The level from which an executor gives shards.
    least_level: f64,
    least_gain: f64,
}

/// How the load is spread over the executors that take shards. Their weights are scaled so that the mean weight is 1.
#[derive(Debug)]
pub(crate) struct Spread<'a> {
    estimates: &'a Estimates,
    bins: Vec<Filled>,
    /// The mean load of an executor.
    fair: f64,
    /// The mean load of a shard.
    usual: f64,
    chosen: Vec<Chosen>,
}

impl<'a> Spread<'a> {
    pub fn new(estimates: &'a Estimates, bins: Vec<Bin>, shard_count: u32) -> Self {
        let executors = bins.len() as f64;
        let shards = f64::from(shard_count);
        let mean_weight = bins.iter().map(|bin| bin.weight).sum::<f64>() / executors;
        let fill = |mut bin: Bin| {
            bin.weight /= mean_weight;
            let most_shards = ((MAX_CROWDING * bin.weight * shards / executors) as usize).max(1);
            Filled::new(bin, most_shards, estimates)
        };
        let mut bins: Vec<_> = bins.into_iter().map(fill).collect();

        let total: f64 = bins.iter().map(|bin| bin.load).sum();
        let fair = total / executors;

        // A hot shard gets its executor to itself.
        for filled in &mut bins {
            let fair_load = fair * filled.bin.weight;
            let is_hot = |shard: &ShardId| {
                let Share { mean, variance, age } = estimates.share(*shard);
                age >= HOT_FOR && mean - DEVIATIONS * variance.sqrt() > fair_load
            };
            if filled.greatest > fair_load {
                filled.reserved_for = filled.bin.shards.iter().copied().find(is_hot);
            }
        }

        Self { estimates, bins, fair, usual: total / shards, chosen: Vec::new() }
    }

    /// Gives a shard that is in no bin to the executor whose level would then be lowest, of those that accept it.
    pub fn place(&mut self, shard: ShardId, accepts: impl Fn(ExecutorId) -> bool) -> Option<ExecutorId> {
        let share = self.estimates.share(shard);
        // An idle shard counts as a quarter of an average one. Otherwise all idle shards would go to the same executor.
        let share = Share { mean: share.mean.max(self.usual / 4.0), ..share };

        let level = |it: &Filled| (it.load + share.mean) / it.bin.weight;
        let open = self.bins.iter_mut().filter(|it| it.has_room() && accepts(it.bin.id));
        let best = open.min_by(|one, other| level(one).total_cmp(&level(other)))?;
        best.add(share);
        best.bin.shards.push(shard);
        Some(best.bin.id)
    }

    /// Chooses at most `limit` moves. `may_move` says whether a shard can go to an executor.
    ///
    /// If there is a `newcomer` to fill, every executor above a fair share gives shards, not only those near the bound.
    pub fn rebalance(
        mut self,
        limit: usize,
        newcomer: bool,
        may_move: impl Fn(ShardId, ExecutorId) -> bool,
    ) -> Vec<Chosen> {
        // The busiest executor cannot get below its hottest shard.
        let greatest_weight = self.bins.iter().map(|it| it.bin.weight).fold(1.0, f64::max);
        let bound = self.bins.iter().map(|it| it.greatest / greatest_weight).fold(self.fair, f64::max);
        let newcomer = newcomer || self.bins.iter().any(|it| it.bin.shards.is_empty() && it.has_room());

        while self.chosen.len() < limit
            && let Some(to) = self.lightest()
        {
            let margins = self.margins(bound, newcomer);
            let Some((from, at)) = self.best_move(to, margins, &may_move) else { break };
            self.take(from, at, to);
        }

        for from in 0..self.bins.len() {
            self.relieve(from, limit, &may_move);
        }
        self.chosen
    }

    fn margins(&self, bound: f64, newcomer: bool) -> Margins {
        let is_first_move = self.chosen.is_empty();
        let caution = if is_first_move { 1.0 } else { FINISHING };
        let least_level = if newcomer {
            self.fair
        } else if is_first_move {
            bound
        } else {
            FINISH_FROM * bound
        };
        Margins { caution, least_level, least_gain: caution * LEAST_GAIN * bound * self.usual }
    }

    /// The index of the bin with the lowest level, of those that have room.
    fn lightest(&self) -> Option<usize> {
        let open = self.bins.iter().enumerate().filter(|(_, it)| it.has_room());
        open.min_by(|(_, one), (_, other)| one.level().total_cmp(&other.level())).map(|(at, _)| at)
    }

    /// Finds the move to the bin `to` that gains most. Returns the index of the giver's bin, and that of the shard in
    /// it.
    fn best_move(
        &mut self,
        to: usize,
        margins: Margins,
        may_move: impl Fn(ShardId, ExecutorId) -> bool,
    ) -> Option<(usize, usize)> {
        let taker = &self.bins[to];
        let taker_id = taker.bin.id;
        let taker_level = taker.level();
        let taker_weight = taker.bin.weight;
        let taker_variance = taker.variance;

        let mut best = None;
        let mut best_gain = margins.least_gain;
        for (from, giver) in self.bins.iter_mut().enumerate().filter(|(_, it)| it.level() >= margins.least_level) {
            // Only the part of the gap between the two levels that noise cannot explain counts.
            let gap_variance = giver.variance / giver.bin.weight.powi(2) + taker_variance / taker_weight.powi(2);
            let noise = DEVIATIONS * gap_variance.sqrt() + LEAST_GAP * self.fair;
            let gap = giver.level() - taker_level - margins.caution * noise;

            // The gain is a parabola in the shard's load. It peaks at the ideal load, which closes the gap exactly.
            let mean_inverse_weight = (1.0 / giver.bin.weight + 1.0 / taker_weight) / 2.0;
            let gain_of = |load: f64| load * (gap - mean_inverse_weight * load);
            let ideal_load = gap / mean_inverse_weight / 2.0;
            if gap <= 0.0 || gain_of(giver.greatest.min(ideal_load)) <= best_gain {
                continue;
            }

            // Search outwards from the ideal load. On each side, the first shard that can move is the best one.
            giver.sort(self.estimates);
            let middle = giver.loads.partition_point(|load| *load < ideal_load);
            let mut heavier = middle..giver.bin.shards.len();
            let mut lighter = (0..middle).rev();
            let sides: [&mut dyn Iterator<Item = usize>; 2] = [&mut heavier, &mut lighter];
            let can_go = |shard: ShardId| {
                giver.reserved_for != Some(shard) && is_unmoved(&self.chosen, shard) && may_move(shard, taker_id)
            };
            for side in sides {
                let gains = side.map(|at| (at, gain_of(giver.loads[at])));
                let found =
                    gains.take_while(|(_, gain)| *gain > best_gain).find(|(at, _)| can_go(giver.bin.shards[*at]));
                if let Some((at, gain)) = found {
                    best = Some((from, at));
                    best_gain = gain;
                }
            }
        }
        best
    }

    /// Moves shards away from the bin `from`, the lightest first, if it has too many or is reserved for a hot shard.
    fn relieve(&mut self, from: usize, limit: usize, may_move: impl Fn(ShardId, ExecutorId) -> bool) {
        let giver = &mut self.bins[from];
        let hot = giver.reserved_for;
        let keep = if hot.is_some() { 1 } else { giver.most_shards };
        if giver.bin.shards.len() <= keep {
            return;
        }

        // The lightest shard goes last, and the loop runs backwards, so that a removal shifts no index that is still to
        // come.
        giver.sort(self.estimates);
        giver.bin.shards.reverse();
        giver.loads.clear();
        for at in (0..giver.bin.shards.len()).rev() {
            let shard = self.bins[from].bin.shards[at];
            let Some(to) = self.lightest() else { return };
            if self.bins[from].bin.shards.len() <= keep || self.chosen.len() >= limit {
                return;
            }
            if hot != Some(shard) && is_unmoved(&self.chosen, shard) && may_move(shard, self.bins[to].bin.id) {
                self.take(from, at, to);
            }
        }
    }

    /// Moves the shard at index `at` of the bin `from` to the bin `to`, and records the move.
    fn take(&mut self, from: usize, at: usize, to: usize) {
        let (shard, share) = self.bins[from].remove(at, self.estimates);
        self.bins[to].add(share);
        self.bins[to].bin.shards.push(shard);
        self.chosen.push((shard, self.bins[from].bin.id, self.bins[to].bin.id));
    }
}
