//! Running totals of the cost of calls, by shard. The leader uses them to place shards by load.

use leasehold_model::{ShardCount, ShardId};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// One total for each shard, to which any thread adds without a lock. A total is never reset: the leader looks only at differences.
#[derive(Debug, Default)]
pub struct LoadMeter(OnceLock<Box<[AtomicU64]>>);

impl LoadMeter {
    /// Adds `cost` to a shard of a cluster with `count` shards.
    pub fn add(&self, count: ShardCount, shard: ShardId, cost: u32) {
        let totals = self.0.get_or_init(|| count.shards().map(|_| AtomicU64::new(0)).collect());
        if let Some(total) = totals.get(shard.index()) {
            total.fetch_add(cost.into(), Ordering::Relaxed);
        }
    }

    /// The total of `shard` in this process.
    #[must_use]
    pub fn total(&self, shard: ShardId) -> u64 {
        self.0.get().and_then(|totals| totals.get(shard.index())).map_or(0, |total| total.load(Ordering::Relaxed))
    }
}
