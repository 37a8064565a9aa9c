//! Notices that the database has gone back: it was restored, or a failover has lost commits (K12).
//!
//! Each batch of writes raises the count in the record of one of its shards, and so does each new generation. The owner
//! counts along. A record with less than its owner's count refuses reads and writes, so the shard is acquired again, and
//! that answer shows the loss. A regular read of each record finds it while nothing else reaches the database.
//!
//! A batch counts in one record only, so that few rows change. A loss in any record therefore concerns all shards.

use super::Storage;
use super::outages::Outage;
use super::request::Request;
use super::shard::Shard;
use crate::lock;
use futures::future::join_all;
use leasehold_persistence::objects::{Change, Commit, Found, ObjectId, Read, Wanted};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

const CHECK_EVERY: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a check waits for a shard that is acquired again, so that one restore is announced once.
const ACQUIRE_PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Restores {
    /// How many have been announced.
    announced: watch::Sender<u64>,
    is_noticed: AtomicBool,
    noticed: Notify,
    /// Whether a shard has left, in whose record writes of other shards may be counted.
    has_lost_a_count: AtomicBool,
}

impl Restores {
    /// A record had less than its owner's count.
    pub fn notice(&self) {
        self.is_noticed.store(true, Ordering::Release);
        self.noticed.notify_one();
    }

    pub fn note_departure(&self, shard: &Shard) {
        self.has_lost_a_count.fetch_or(shard.has_counted_writes(), Ordering::AcqRel);
    }
}

/// Names no object, since a kind cannot be empty.
fn no_object(shard: &Shard) -> ObjectId {
    ObjectId { kind: "".into(), key: shard.lease.shard().to_string().into() }
}

impl Storage {
    /// Changes when the database has gone back. Every row that was loaded or committed before must then be dropped.
    pub fn restores(&self) -> watch::Receiver<u64> {
        self.restores.announced.subscribe()
    }

    /// It does not return.
    pub(crate) async fn look_for_restores(self: Arc<Self>) {
        let mut outage = Outage::default();
        loop {
            timeout(CHECK_EVERY, self.restores.noticed.notified()).await.ok();
            let shards = Vec::from_iter(lock(&self.shards).values().cloned());
            let checks = join_all(shards.iter().map(|shard| self.check(shard))).await;
            let failure =
                checks.first().and_then(|first| first.as_ref().err()).filter(|_| checks.iter().all(Result::is_err));
            let is_refused = self.store.refuses_password().await;
            outage.note_password(shards.first().filter(|_| is_refused).map(|shard| &shard.lease));
            outage.note(failure.map(|why| (&shards[0].lease, why.as_str())));
            if self.restores.is_noticed.swap(false, Ordering::AcqRel) {
                self.announce_restore(&shards);
            }
            if self.restores.has_lost_a_count.swap(false, Ordering::AcqRel) && !self.count_a_write(&shards).await {
                self.restores.has_lost_a_count.store(true, Ordering::Release);
            }
        }
    }

    /// Fails with why the record was not read. The next check repeats it, and the batch has logged why.
    async fn check(&self, shard: &Shard) -> Result<(), String> {
        let Some(fence) = shard.fence() else {
            return timeout(ACQUIRE_PATIENCE, shard.acquired()).await.map(drop).map_err(|_| shard.failure());
        };
        let read = Read { fence: fence.clone(), id: no_object(shard), wanted: Wanted::Row, max_bytes: 0 };
        let found = self.reads.call(read, Some(&shard.lease), Instant::now() + CHECK_TIMEOUT).await;
        if found == Ok(Found::OtherFence) {
            shard.retire(&fence);
        }
        timeout(ACQUIRE_PATIENCE, shard.acquired()).await.ok();
        found.map(drop).map_err(|error| error.to_string())
    }

    fn announce_restore(&self, shards: &[Arc<Shard>]) {
        tracing::warn!(
            namespace = &*self.namespace,
            "the database of objects has gone back and lost its last commits; the cache is dropped"
        );
        self.metrics.restores.inc();
        self.restores.announced.send_modify(|count| *count += 1);
        // A new generation has the base of each commit checked, and the due work read again.
        shards.iter().for_each(|shard| shard.fence().into_iter().for_each(|fence| shard.retire(&fence)));
    }

    /// Writes nothing but a count, which a database that lacks any earlier write lacks too. Returns whether that is done.
    async fn count_a_write(self: &Arc<Self>, shards: &[Arc<Shard>]) -> bool {
        let Some(shard) = shards.iter().find(|shard| shard.fence().is_some()) else { return false };
        let commit = Commit::new(no_object(shard), 0, Change::Keep);
        match Request::new(self, &shard.lease, &commit.id, 0, Instant::now() + CHECK_EVERY) {
            Ok(mut request) => request.write(&commit).await.is_ok(),
            Err(_) => false,
        }
    }
}
