//! Sees to it that the application drops its cache when the database has gone back (K12).

use crate::protocol::Reply;
use leasehold_objects_storage::AnyShards;
use leasehold_shards::Lease;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long the application has to confirm. A client of 0.1.2 never does.
const PATIENCE: Duration = Duration::from_secs(3);
/// A longer gap between two claims is a stall.
const LONGEST_GAP: Duration = Duration::from_secs(1);

/// How long the application has been sending claims, and when it last did. A stall must not cost it its shards (W13).
#[derive(Clone, Default)]
pub(super) struct SpeakingTime(watch::Sender<(Duration, Option<Instant>)>);

impl SpeakingTime {
    pub fn note_claim(&self) {
        self.0.send_modify(|(total, last)| {
            *total += last.replace(Instant::now()).map_or(Duration::ZERO, |last| last.elapsed().min(LONGEST_GAP));
        });
    }
}

/// A `drop_cache` that the application has not confirmed.
pub(super) struct CacheDrop {
    number: u64,
    /// In [`SpeakingTime`].
    deadline: Duration,
    /// The assignments of which it may have stale rows.
    leases: Vec<Lease>,
}

impl CacheDrop {
    /// It replaces an `earlier` one, and keeps that deadline.
    pub fn new(number: u64, shards: &AnyShards, speaking: &SpeakingTime, earlier: Option<Self>) -> Self {
        let deadline = earlier.map_or_else(|| speaking.0.borrow().0 + PATIENCE, |earlier| earlier.deadline);
        Self { number, deadline, leases: (0..shards.shard_count()).filter_map(|shard| shards.lease(shard)).collect() }
    }

    pub const fn line(&self) -> Reply {
        Reply::DropCache { drop: self.number }
    }

    pub const fn is_confirmed_by(&self, number: u64) -> bool {
        self.number == number
    }

    pub fn overdue(&self, speaking: &SpeakingTime) -> impl Future<Output = ()> + use<> {
        let (mut speaking, deadline) = (speaking.0.subscribe(), self.deadline);
        async move { drop(speaking.wait_for(|(total, _)| *total >= deadline).await) }
    }

    /// Ends the assignments, since no client keeps a row beyond those. The manager assigns them again, under new epochs.
    pub fn enforce(self) {
        tracing::warn!(
            shards = self.leases.len(),
            "the application has not dropped its cache, so its shards get new epochs; upgrade its package"
        );
        self.leases.iter().for_each(|lease| lease.fenced(lease.epoch()));
    }
}
