//! Replays load per shard and step against the shipped leader with `rebalance.by = "load"`.
//!
//! The leader sees the steps up to `t` and is judged on step `t + 1`: the busiest executor, divided by the greater of the mean
//! and the heaviest shard. Moves are instant and free, executors are alike, and reports are exact.

mod cluster;
mod trace;

pub use cluster::Cluster;
pub use trace::Trace;

/// The steps before this one are left out of the ratio.
pub const SETTLE: usize = 30;

/// What one replay came to.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The mean ratio from step [`SETTLE`] on.
    pub ratio: f64,
    /// The same if nothing had moved.
    pub ratio_by_count: f64,
    /// The moves of each step.
    pub moves: Vec<usize>,
}

/// Replays `trace` on so many executors. The seed says where the shards begin.
#[must_use]
pub fn replay(trace: &Trace, executors: usize, seed: u64) -> Outcome {
    let mut cluster = Cluster::new(trace.shards(), executors, seed);
    let (first, mut outcome) = (cluster.owners(), Outcome::default());
    let judged = trace.steps.len().saturating_sub(1 + SETTLE) as f64;
    for (step, pair) in trace.steps.windows(2).enumerate() {
        let before = cluster.owners();
        cluster.report(&pair[0]);
        cluster.plan();
        cluster.finish_moves();
        let owners = cluster.owners();
        outcome.moves.push(owners.iter().zip(before).filter(|(now, before)| *now != before).count());
        if step >= SETTLE {
            outcome.ratio += ratio(&owners, &pair[1], executors) / judged;
            outcome.ratio_by_count += ratio(&first, &pair[1], executors) / judged;
        }
    }
    outcome
}

fn ratio(owners: &[usize], load: &[u64], executors: usize) -> f64 {
    let mut sums = vec![0.0; executors];
    for (owner, load) in owners.iter().zip(load) {
        sums[*owner] += *load as f64;
    }
    let heaviest = load.iter().copied().max().unwrap_or(0) as f64;
    let least = heaviest.max(sums.iter().sum::<f64>() / executors as f64);
    if least > 0.0 { sums.into_iter().fold(0.0, f64::max) / least } else { 1.0 }
}
