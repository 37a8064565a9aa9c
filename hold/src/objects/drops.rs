//! Makes the application drop its cache when the database has lost commits, as after a restore.
//!
//! The holder sends `drop_cache`. If the application does not confirm that in time, the holder ends its assignments,
//! which drops their rows too.

use crate::protocol::Reply;
use leasehold_objects_storage::AnyShards;
use leasehold_shards::Lease;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long the application has to confirm, in [`SpeakingTime`]. A client need not confirm.
const PATIENCE: Duration = Duration::from_secs(3);
/// A gap between two claims adds at most this much to `SpeakingTime`. A longer gap means that the application stalled.
const LONGEST_GAP: Duration = Duration::from_secs(1);

/// A clock that runs only while the application sends claims, which are its heartbeats. So a stalled application does
/// not miss the deadline for `drop_cache`, and does not lose its shards for that reason.
///
/// It has the total time, and the moment of the last claim.
#[derive(Clone, Default)]
pub(crate) struct SpeakingTime(watch::Sender<(Duration, Option<Instant>)>);

impl SpeakingTime {
    pub fn note_claim(&self) {
        self.0.send_modify(|(total, last_claim)| {
            if let Some(previous) = last_claim.replace(Instant::now()) {
                *total += previous.elapsed().min(LONGEST_GAP);
            }
        });
    }
}

/// A `drop_cache` that the application has not confirmed.
pub(super) struct CacheDrop {
    number: u64,
    /// In [`SpeakingTime`].
    deadline: Duration,
    /// The assignments of which the application may have stale rows.
    leases: Vec<Lease>,
}

impl CacheDrop {
    /// Creates the request with this `number`. If an `earlier` request is still unconfirmed, the new one replaces it
    /// and inherits its deadline.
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

    /// Resolves once the deadline has passed.
    pub fn overdue(&self, speaking: &SpeakingTime) -> impl Future<Output = ()> + use<> {
        let mut speaking = speaking.0.subscribe();
        let deadline = self.deadline;
        async move { drop(speaking.wait_for(|(total, _)| *total >= deadline).await) }
    }

    /// Forces the cache to be dropped, by ending the assignments. Every client discards a shard's rows when its
    /// assignment ends. The manager then assigns the shards again, with new epochs.
    pub fn enforce(self) {
        tracing::warn!(
            shards = self.leases.len(),
            "the application has not dropped its cache, so its shards get new epochs; upgrade its package"
        );
        for lease in &self.leases {
            lease.fenced(lease.epoch());
        }
    }
}
