//! Estimates each shard's share of the total load, and how uncertain that estimate is.
//!
//! Counts of calls are noisy, and placement must not chase noise. So a share is averaged over several *rounds* of
//! readings. The average starts again when a reading is too far off to be noise. Estimating shares instead of rates
//! makes a rise or fall of all traffic irrelevant.

use crate::ids::ShardId;
use std::time::Duration;

/// The most rounds that an average covers.
const MEMORY: u8 = 16;
/// How many rounds with load must pass before any shard moves because of load.
const WARM_UP: u32 = 3;
/// Shards are placed by load only if a round has at least this many calls per executor.
const LEAST_CALLS: f64 = 10.0;
/// A share has really changed, and its average starts again, if a reading is far from the average. The difference must
/// exceed this many times the share's usual noise, plus [`CHANGE_AT_LEAST`] of the total load.
const CHANGE_NOISES: f32 = 2.0;
const CHANGE_AT_LEAST: f32 = 0.02;
/// A change must also exceed this many standard deviations of a Poisson count, so that random arrivals cannot explain
/// it.
const CHANGE_DEVIATIONS: f32 = 6.0;
/// How many of the hottest shards are listed.
const HOTTEST: usize = 10;

#[derive(Debug, Clone, Copy, Default)]
struct Estimate {
    /// The shard's mean share, since the share last changed for good.
    share: f32,
    /// The mean difference between the shares of two successive rounds.
    noise: f32,
    /// Its share in the last round that had a reading.
    last: f32,
    /// How many rounds `share` averages. With 0, the load is unknown.
    age: u8,
    /// How many rounds `noise` averages.
    seen: u8,
}

impl Estimate {
    fn scale(&mut self, factor: f32) {
        self.share *= factor;
        self.noise *= factor;
        self.last *= factor;
    }

    /// Adds a round in which the shard had `share` of the load. `one_call` is the share that a single call makes up.
    fn update(&mut self, share: f32, one_call: f32) {
        let counting_error = CHANGE_DEVIATIONS * ((self.share + one_call) * one_call).sqrt();
        let changed = (share - self.share).abs() > counting_error.max(CHANGE_NOISES * self.noise + CHANGE_AT_LEAST);

        if self.age > 0 {
            self.seen = MEMORY.min(self.seen + 1);
            self.noise += ((share - self.last).abs() - self.noise) / f32::from(self.seen);
        }

        self.age = if changed { 1 } else { MEMORY.min(self.age + 1) };
        self.share += (share - self.share) / f32::from(self.age);
        self.last = share;
    }
}

/// A shard's share of the load, with the variance of that estimate.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Share {
    pub mean: f64,
    pub variance: f64,
    /// How many rounds the mean covers.
    pub age: u8,
}

/// The estimates for all shards.
#[derive(Debug, Clone, Default)]
pub(crate) struct Estimates {
    shards: Vec<Estimate>,
    /// The calls per second of all shards, in the last round.
    rate: f64,
    /// The calls of all shards during the last round.
    calls: f64,
    /// How many rounds have had load.
    rounds: u32,
    /// The share that a shard of unknown load is assumed to have: the mean of the known shares.
    usual: f64,
    /// The shards with the greatest shares, in descending order.
    pub hottest: Vec<ShardId>,
}

impl Estimates {
    /// Adds a round of this `length`, with each shard's calls per second. A shard without a rate keeps its estimate.
    pub(super) fn update(&mut self, rates: &[Option<f32>], length: Duration) {
        if rates.iter().all(Option::is_none) {
            return;
        }

        self.shards.resize(rates.len(), Estimate::default());
        let rate_of =
            |(rate, estimate): (&Option<f32>, &Estimate)| rate.map_or(f64::from(estimate.share) * self.rate, f64::from);
        self.rate = rates.iter().zip(&self.shards).map(rate_of).sum();
        self.calls = self.rate * length.as_secs_f64();
        if rates.iter().flatten().all(|rate| *rate == 0.0) {
            return;
        }

        self.update_shares(rates);
        self.rounds = self.rounds.saturating_add(1);
        self.find_hottest();
    }

    fn update_shares(&mut self, rates: &[Option<f32>]) {
        let total = self.rate as f32;
        let one_call = self.one_call() as f32;

        // Shards that are read for the first time add to the total, which leaves the others a smaller part of it.
        let first_read = rates.iter().zip(&self.shards).filter(|(_, it)| it.age == 0).filter_map(|(rate, _)| *rate);
        let part_of_others = (1.0 - first_read.sum::<f32>() / total).max(0.0);

        let mut known_shards = 0_u32;
        let mut sum_of_shares = 0.0;
        for (estimate, rate) in self.shards.iter_mut().zip(rates) {
            estimate.scale(part_of_others);
            if let Some(rate) = rate {
                estimate.update(rate / total, one_call);
            }
            known_shards += u32::from(estimate.age > 0);
            sum_of_shares += f64::from(estimate.share);
        }
        self.usual = sum_of_shares / f64::from(known_shards);
    }

    fn find_hottest(&mut self) {
        self.hottest.clear();
        for (shard, estimate) in (0..).map(ShardId).zip(&self.shards).filter(|(_, it)| it.share > 0.0) {
            let is_hotter = |other: &ShardId| self.shards[other.index()].share >= estimate.share;
            if !self.hottest.get(HOTTEST - 1).is_some_and(is_hotter) {
                self.hottest.insert(self.hottest.partition_point(is_hotter), shard);
                self.hottest.truncate(HOTTEST);
            }
        }
    }

    /// The share of the last round's load that a single call makes up.
    fn one_call(&self) -> f64 {
        1.0 / self.calls.max(1.0)
    }

    /// Whether there is enough load to place shards by, in a cluster of this many executors.
    pub fn is_significant(&self, executors: usize) -> bool {
        self.rounds >= WARM_UP && self.calls >= LEAST_CALLS * executors as f64
    }

    /// The estimated share of `shard`. A shard of unknown load counts as an average one, with an error of the same
    /// size.
    pub fn share(&self, shard: ShardId) -> Share {
        match self.shards.get(shard.index()).filter(|it| it.age > 0) {
            Some(&Estimate { share, noise, age, .. }) => {
                let mean = f64::from(share);
                let noise = f64::from(noise);
                Share { mean, variance: (noise * noise).max(mean * self.one_call()) / f64::from(age), age }
            }
            None => Share { mean: self.usual, variance: self.usual * self.usual, age: 0 },
        }
    }

    /// The calls and costs per second of `shard`, if they are known.
    pub fn rate(&self, shard: ShardId) -> Option<f64> {
        self.shards.get(shard.index()).filter(|it| it.age > 0).map(|it| f64::from(it.share) * self.rate)
    }

    /// How many rounds have had load.
    pub const fn rounds(&self) -> u32 {
        self.rounds
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Estimates, ShardId};

    /// P7.
    #[test]
    fn the_load_of_a_shard_does_not_grow_when_other_hosts_are_read_for_the_first_time() {
        let mut estimates = Estimates::default();
        for read in [100, 200, 400] {
            let rates: Vec<_> = (0..400).map(|shard| (shard < read).then_some(50.0)).collect();
            estimates.update(&rates, Duration::from_secs(1));
        }
        assert!((estimates.rate(ShardId(0)).unwrap() - 50.0).abs() < 0.1, "{:?}", estimates.rate(ShardId(0)));
    }
}
