//! The rule that places shards by load (P8): move only when a gap is wider than noise explains, then finish the job.
//!
//! It lowers the sum of the squared loads, each divided by its weight. Every move lowers that sum, so none is undone
//! while the estimates stand.

use super::Estimates;
use super::estimates::Share;
use crate::ids::{ExecutorId, ShardId};

/// A gap must be wider than this many standard deviations, plus [`LEAST_GAP`] of a fair share.
const DEVIATIONS: f64 = 4.0;
const LEAST_GAP: f64 = 0.02;
/// A move must gain this part of what an average shard gains across a gap of a whole fair share.
const LEAST_GAIN: f64 = 0.01;
/// Once a round has begun to move, these margins shrink to this part, and givers may be [`FINISH_FROM`] of the bound.
const FINISHING: f64 = 0.15;
const FINISH_FROM: f64 = 0.9;
/// Nobody is given more than this many times its share of the shards.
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

#[derive(Debug)]
struct Filled {
    bin: Bin,
    load: f64,
    variance: f64,
    /// No shard of it has more load.
    greatest: f64,
    /// The load of each shard while they are sorted by it, and empty otherwise.
    loads: Vec<f64>,
    most_shards: usize,
    /// It is kept for this hot shard.
    reserved_for: Option<ShardId>,
}

impl Filled {
    fn level(&self) -> f64 {
        self.load / self.bin.weight
    }

    fn has_room(&self) -> bool {
        self.bin.receives && self.bin.shards.len() < self.most_shards && self.reserved_for.is_none()
    }

    fn add(&mut self, share: Share) {
        (self.load, self.variance) = (self.load + share.mean, self.variance + share.variance);
        self.greatest = self.greatest.max(share.mean);
        self.loads.clear();
    }

    /// The lightest first.
    fn sort(&mut self, estimates: &Estimates) {
        if self.loads.is_empty() {
            let load = |shard: &ShardId| estimates.share(*shard).mean;
            // Loads are not negative, so their bits are in the same order.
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
        (self.load, self.variance) = (self.load - share.mean, (self.variance - share.variance).max(0.0));
        (shard, share)
    }
}

/// The shard, its owner and its target.
pub(crate) type Chosen = (ShardId, ExecutorId, ExecutorId);

/// A shard moves once in a round at most.
fn is_free(chosen: &[Chosen], shard: ShardId) -> bool {
    chosen.iter().all(|(other, ..)| *other != shard)
}

/// The load of all takers. Weights are scaled so that their mean is 1.
#[derive(Debug)]
pub(crate) struct Spread<'a> {
    estimates: &'a Estimates,
    bins: Vec<Filled>,
    /// The mean load of an executor, and of a shard.
    fair: f64,
    usual: f64,
    chosen: Vec<Chosen>,
}

impl<'a> Spread<'a> {
    pub fn new(estimates: &'a Estimates, bins: Vec<Bin>, shard_count: u32) -> Self {
        let (executors, shards) = (bins.len() as f64, f64::from(shard_count));
        let mean_weight = bins.iter().map(|bin| bin.weight).sum::<f64>() / executors;
        let fill = |mut bin: Bin| {
            bin.weight /= mean_weight;
            let most_shards = ((MAX_CROWDING * bin.weight * shards / executors) as usize).max(1);
            let (mut load, mut variance, mut greatest) = (0.0, 0.0, 0.0_f64);
            for share in bin.shards.iter().map(|shard| estimates.share(*shard)) {
                (load, variance, greatest) = (load + share.mean, variance + share.variance, greatest.max(share.mean));
            }
            Filled { bin, load, variance, greatest, loads: Vec::new(), most_shards, reserved_for: None }
        };
        let mut bins: Vec<_> = bins.into_iter().map(fill).collect();
        let total: f64 = bins.iter().map(|bin| bin.load).sum();
        let fair = total / executors;
        for it in bins.iter_mut().filter(|it| it.greatest > fair * it.bin.weight) {
            let is_hot = |shard: &ShardId| {
                let Share { mean, variance, age } = estimates.share(*shard);
                age >= HOT_FOR && mean - DEVIATIONS * variance.sqrt() > fair * it.bin.weight
            };
            it.reserved_for = it.bin.shards.iter().copied().find(is_hot);
        }
        Self { estimates, bins, fair, usual: total / shards, chosen: Vec::new() }
    }

    /// Gives a shard that is in no bin to whoever has least load with it.
    pub fn place(&mut self, shard: ShardId, accepts: impl Fn(ExecutorId) -> bool) -> Option<ExecutorId> {
        let share = self.estimates.share(shard);
        // Idle shards are spread too.
        let share = Share { mean: share.mean.max(self.usual / 4.0), ..share };
        let level = |it: &Filled| (it.load + share.mean) / it.bin.weight;
        let open = self.bins.iter_mut().filter(|it| it.has_room() && accepts(it.bin.id));
        let best = open.min_by(|one, other| level(one).total_cmp(&level(other)))?;
        best.add(share);
        best.bin.shards.push(shard);
        Some(best.bin.id)
    }

    /// At most `limit` moves. With a `newcomer`, everybody above a fair share gives. `may_move` says whether a shard can go to an executor.
    pub fn rebalance(
        mut self,
        limit: usize,
        newcomer: bool,
        may_move: impl Fn(ShardId, ExecutorId) -> bool,
    ) -> Vec<Chosen> {
        // The busiest executor cannot get below its hottest shard.
        let heaviest = self.bins.iter().map(|it| it.bin.weight).fold(1.0, f64::max);
        let bound = self.bins.iter().map(|it| it.greatest / heaviest).fold(self.fair, f64::max);
        let newcomer = newcomer || self.bins.iter().any(|it| it.bin.shards.is_empty() && it.has_room());
        while self.chosen.len() < limit
            && let Some(to) = self.lightest()
        {
            let (caution, from) = if self.chosen.is_empty() { (1.0, bound) } else { (FINISHING, FINISH_FROM * bound) };
            let least = (if newcomer { self.fair } else { from }, caution * LEAST_GAIN * bound * self.usual);
            let Some((from, at)) = self.best_move(to, caution, least, &may_move) else { break };
            self.take(from, at, to);
        }
        for from in 0..self.bins.len() {
            self.relieve(from, limit, &may_move);
        }
        self.chosen
    }

    fn lightest(&self) -> Option<usize> {
        let open = self.bins.iter().enumerate().filter(|(_, it)| it.has_room());
        open.min_by(|(_, one), (_, other)| one.level().total_cmp(&other.level())).map(|(at, _)| at)
    }

    /// The giver, and the place of its shard, whose move to `to` gains most.
    fn best_move(
        &mut self,
        to: usize,
        caution: f64,
        (least_level, least_gain): (f64, f64),
        may_move: impl Fn(ShardId, ExecutorId) -> bool,
    ) -> Option<(usize, usize)> {
        let (estimates, taker) = (self.estimates, &self.bins[to]);
        let (id, level, weight, variance) = (taker.bin.id, taker.level(), taker.bin.weight, taker.variance);
        let (mut best, mut best_gain) = (None, least_gain);
        for (from, giver) in self.bins.iter_mut().enumerate().filter(|(_, it)| it.level() >= least_level) {
            let doubt = giver.variance / giver.bin.weight.powi(2) + variance / weight.powi(2);
            let gap = giver.level() - level - caution * (DEVIATIONS * doubt.sqrt() + LEAST_GAP * self.fair);
            let closes = (1.0 / giver.bin.weight + 1.0 / weight) / 2.0;
            let (gain, ideal) = (|load: f64| load * (gap - closes * load), gap / closes / 2.0);
            if gap <= 0.0 || gain(giver.greatest.min(ideal)) <= best_gain {
                continue;
            }
            giver.sort(estimates);
            let (shards, loads) = (&giver.bin.shards, &giver.loads);
            let middle = loads.partition_point(|load| *load < ideal);
            // The gain falls on both sides of the ideal load.
            let mut try_side = |side: &mut dyn Iterator<Item = usize>| {
                let gains = side.map(|at| (at, gain(loads[at])));
                let can_go =
                    |shard| giver.reserved_for != Some(shard) && is_free(&self.chosen, shard) && may_move(shard, id);
                if let Some((at, gain)) = gains.take_while(|it| it.1 > best_gain).find(|it| can_go(shards[it.0])) {
                    (best, best_gain) = (Some((from, at)), gain);
                }
            };
            try_side(&mut (middle..shards.len()));
            try_side(&mut (0..middle).rev());
        }
        best
    }

    /// Takes the neighbours from a hot shard, and the lightest shards from an executor that has too many.
    fn relieve(&mut self, from: usize, limit: usize, may_move: impl Fn(ShardId, ExecutorId) -> bool) {
        let giver = &mut self.bins[from];
        let (keep, hot) = (giver.reserved_for.map_or(giver.most_shards, |_| 1), giver.reserved_for);
        if giver.bin.shards.len() <= keep {
            return;
        }
        giver.sort(self.estimates);
        giver.bin.shards.reverse();
        giver.loads.clear();
        for at in (0..giver.bin.shards.len()).rev() {
            let shard = self.bins[from].bin.shards[at];
            let (Some(to), true) = (self.lightest(), self.bins[from].bin.shards.len() > keep) else { return };
            if self.chosen.len() >= limit {
                return;
            }
            if hot != Some(shard) && is_free(&self.chosen, shard) && may_move(shard, self.bins[to].bin.id) {
                self.take(from, at, to);
            }
        }
    }

    fn take(&mut self, from: usize, at: usize, to: usize) {
        let (shard, share) = self.bins[from].remove(at, self.estimates);
        self.bins[to].add(share);
        self.bins[to].bin.shards.push(shard);
        self.chosen.push((shard, self.bins[from].bin.id, self.bins[to].bin.id));
    }
}
