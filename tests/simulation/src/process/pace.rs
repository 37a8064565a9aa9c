//! How long a follower's host says that it needs to load and to prepare shards. The agents behind it serve at once.

use super::Orders;
use leasehold_model::ShardId;
use leasehold_model::progress::{Advice, Preparation, Preparations, Progress};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const PREPARES_IN: Duration = Duration::from_millis(60);
const PREPARE_WITHIN_MS: u64 = 300;
const SLOTS: u32 = 2;

/// What becomes of a host's preparations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Prepares {
    #[default]
    Quickly,
    NotAtAll,
    Hangs,
    Fails,
}

/// Since when each shard has been assigned, or has been coming.
#[derive(Debug, Default)]
pub struct Pace {
    assigned: BTreeMap<ShardId, Instant>,
    coming: BTreeMap<ShardId, Instant>,
}

impl Pace {
    /// Returns whether the shard was prepared.
    pub fn assign(&mut self, shard: ShardId) -> bool {
        self.assigned.insert(shard, Instant::now());
        self.coming.remove(&shard).is_some_and(|since| since.elapsed() >= PREPARES_IN)
    }

    pub fn advise(&mut self, advice: &Advice) {
        self.coming.retain(|shard, _| advice.prepare.contains(shard));
        for shard in &advice.prepare {
            self.coming.entry(*shard).or_insert_with(Instant::now);
        }
    }

    /// The shards that are loading, and the preparations.
    pub fn progress(&self, orders: Orders) -> Progress {
        let loading = self.assigned.iter().filter(|(_, since)| since.elapsed() < orders.load_time);
        let preparation = |since: &Instant| match orders.prepares {
            Prepares::Quickly if since.elapsed() >= PREPARES_IN => Preparation::Done,
            Prepares::Fails => Preparation::failed("told to"),
            Prepares::Quickly | Prepares::NotAtAll | Prepares::Hangs => Preparation::Running,
        };
        let preparations = Preparations {
            slots: if orders.prepares == Prepares::NotAtAll { 0 } else { SLOTS },
            within_ms: PREPARE_WITHIN_MS,
            shards: self.coming.iter().map(|(shard, since)| (*shard, preparation(since))).collect(),
        };
        Progress { loading: loading.map(|(shard, _)| (*shard, 0)).collect(), preparations, ..Progress::default() }
    }
}
