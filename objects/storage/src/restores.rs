//! Notices that the database has gone back: it was restored, or a failover has lost commits (K12).
//!
//! Each batch of writes raises the count in the record of one of its shards, and so does each new generation. The owner
//! counts along. A record with less than its owner's count refuses reads and writes, so the shard is acquired again, and
//! that answer shows the loss. A regular read of each record finds it while nothing else reaches the database.
//!
//! A batch counts in one record only, so that few rows change. A loss in any record therefore concerns all shards of
//! its partition. The same reads show whether a partition is away.

use super::Storage;
use super::outages::Outage;
use super::partitions::Partition;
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
/// A partition that is silent for so long counts as away.
const SILENCE: Duration = Duration::from_secs(2);
/// How long a check waits for a shard that is acquired again, so that one restore is announced once.
const ACQUIRE_PATIENCE: Duration = Duration::from_millis(500);

/// What the next check of one partition must do.
#[derive(Default)]
pub(super) struct Checks {
    is_noticed: AtomicBool,
    noticed: Notify,
    /// Whether a write is counted in no record of this process, as when the shard that counted it has left.
    has_lost_a_count: AtomicBool,
}

impl Checks {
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
        self.restores.subscribe()
    }

    /// A message of `shard` has taken effect. In a partition, no record may have counted the deletion of its row.
    pub fn note_delivery(&self, shard: u32) {
        self.partition(shard).checks.has_lost_a_count.fetch_or(self.has_partitions(), Ordering::AcqRel);
    }

    /// It does not return.
    pub(crate) async fn look_for_restores(self: Arc<Self>) {
        join_all(self.partitions.iter().map(|it| self.keep_checking(it))).await;
    }

    async fn keep_checking(self: &Arc<Self>, partition: &Partition) {
        let (Checks { is_noticed, noticed, has_lost_a_count }, mut outage) = (&partition.checks, Outage::default());
        loop {
            timeout(CHECK_EVERY, noticed.notified()).await.ok();
            let shards = self.shards_in(partition);
            let failure = self.check_all(partition, &shards).await;
            let is_refused = self.store.refuses_password().await;
            outage.note_password(shards.first().filter(|_| is_refused).map(|shard| &shard.lease));
            outage.note(partition.number, failure.as_deref().map(|why| (&shards[0].lease, why)));
            if is_noticed.swap(false, Ordering::AcqRel) {
                self.announce_restore(partition, &shards);
            }
            if has_lost_a_count.swap(false, Ordering::AcqRel) && !self.count_a_write(&shards).await {
                has_lost_a_count.store(true, Ordering::Release);
            }
        }
    }

    fn shards_in(&self, partition: &Partition) -> Vec<Arc<Shard>> {
        lock(&self.shards)
            .values()
            .filter(|it| self.partition_of(it.lease.shard()) == partition.number)
            .cloned()
            .collect()
    }

    /// Returns the first error if all have failed, or if a partition takes no writes.
    async fn check_all(&self, partition: &Partition, shards: &[Arc<Shard>]) -> Option<String> {
        let mut checks = join_all(shards.iter().map(|shard| self.check(shard)));
        let checks = match timeout(SILENCE, &mut checks).await {
            Ok(checks) => checks,
            Err(_) => {
                partition.note_away();
                checks.await
            }
        };
        let failure = checks.first().and_then(|it| it.clone().err()).filter(|_| checks.iter().all(Result::is_err));
        let unacquired = shards.iter().find(|it| self.has_partitions() && it.meets_outage.load(Ordering::Acquire));
        let failure = failure.or_else(|| unacquired.map(|it| it.failure()));
        if failure.is_some() {
            partition.note_away();
        } else if partition.note_answer() {
            self.shards_in(partition).iter().for_each(|shard| self.look_for_work(shard.lease.shard()));
        }
        failure
    }

    /// Fails with why the record was not read. The next check repeats it, and the batch has logged why.
    async fn check(&self, shard: &Shard) -> Result<(), String> {
        let Some(fence) = shard.fence() else {
            return timeout(ACQUIRE_PATIENCE, shard.acquired()).await.map(drop).map_err(|_| shard.failure());
        };
        let read = Read { fence: fence.clone(), id: no_object(shard), wanted: Wanted::Row, max_bytes: 0 };
        let found = self.reads.call(fence.shard, read, Some(&shard.lease), Instant::now() + CHECK_TIMEOUT).await;
        if found == Ok(Found::OtherFence) {
            shard.retire(&fence);
        }
        timeout(ACQUIRE_PATIENCE, shard.acquired()).await.ok();
        found.map(drop).map_err(|error| error.to_string())
    }

    fn announce_restore(&self, partition: &Partition, shards: &[Arc<Shard>]) {
        tracing::warn!(
            namespace = &*self.namespace,
            "the database of objects has gone back and lost its last commits; the cache is dropped"
        );
        if let Some(partition) = partition.number {
            tracing::error!(
                partition,
                "unless all nodes went back together, messages of this partition may be lost or doubled"
            );
        }
        self.metrics.restores.inc();
        self.restores.send_modify(|count| *count += 1);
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
