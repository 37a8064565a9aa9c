//! Notices that the database has *gone back*: it was restored from a backup, or a failover has lost commits.
//!
//! The cached objects are then newer than their rows, and must be dropped. To notice that, each shard's record has a
//! count of writes, and the owner keeps the same count in memory. Each batch of writes raises the count of one of its
//! shards, and so does each new generation. The database refuses reads and writes if the record's count is below the
//! owner's. The owner then acquires the shard again, and sees the lower count in the answer.
//!
//! A batch may write to many shards, but raises the count of only one, so that few rows change. A count that is too low
//! in any record therefore means that all shards of its partition may have lost writes. A regular *check* reads each
//! record, so that an idle process notices a loss too. The checks also show whether a partition is away.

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
/// How long a check waits for a shard that is being acquired again. The shards that notice the same restore then do so
/// in the same round of checks, and the restore is announced only once.
const ACQUIRE_PATIENCE: Duration = Duration::from_millis(500);

/// What the next check of one partition must do.
#[derive(Default)]
pub(super) struct Checks {
    /// Whether a record was found with too low a count, so that a restore must be announced.
    is_noticed: AtomicBool,
    noticed: Notify,
    /// Whether some write is not counted in any record that this process checks. That happens, for example, when the
    /// shard whose record counted it has left. The loss of that write would go unnoticed, so the next check makes an
    /// empty write that raises a count.
    has_lost_a_count: AtomicBool,
}

impl Checks {
    /// Notes that a record's count was below its owner's, and has the next check begin now.
    pub fn notice(&self) {
        self.is_noticed.store(true, Ordering::Release);
        self.noticed.notify_one();
    }

    /// Notes that `shard` has left this process, and with it the writes that its record has counted.
    pub fn note_departure(&self, shard: &Shard) {
        self.has_lost_a_count.fetch_or(shard.has_counted_writes(), Ordering::AcqRel);
    }
}

/// An id for reads and writes that only concern the shard's record. No object has it, since a kind cannot be empty.
pub(crate) fn no_object(shard: &Shard) -> ObjectId {
    ObjectId { kind: "".into(), key: shard.lease.shard().to_string().into() }
}

impl Storage {
    /// Changes when the database has gone back. Every row that was loaded or committed before must then be dropped.
    pub fn restores(&self) -> watch::Receiver<u64> {
        self.restores.subscribe()
    }

    /// Notes that a message sent from `shard` has taken effect.
    ///
    /// In a database with partitions, the deletion of its row may be counted in no record.
    pub fn note_delivery(&self, shard: u32) {
        self.partition(shard).checks.has_lost_a_count.fetch_or(self.has_partitions(), Ordering::AcqRel);
    }

    /// Keeps checking every partition. It does not return.
    pub(crate) async fn look_for_restores(self: Arc<Self>) {
        join_all(self.partitions.iter().map(|it| self.keep_checking(it))).await;
    }

    async fn keep_checking(self: &Arc<Self>, partition: &Partition) {
        let Checks { is_noticed, noticed, has_lost_a_count } = &partition.checks;
        let mut outage = Outage::default();
        loop {
            timeout(CHECK_EVERY, noticed.notified()).await.ok();

            let shards = self.shards_in(partition);
            let failure = self.check_all(partition, &shards).await;
            if failure.is_some()
                && let Some(guard) = &self.mark_guard
            {
                guard.doubt();
            }

            let is_refused = self.store.refuses_password().await;
            let reporting_lease = shards.first().map(|shard| &shard.lease);
            outage.note_password(if is_refused { reporting_lease } else { None });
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

    /// Checks each of `shards`, and notes whether their partition is away.
    ///
    /// Returns an error if all checks have failed, or if the partition answers reads but cannot store an acquisition.
    async fn check_all(&self, partition: &Partition, shards: &[Arc<Shard>]) -> Option<String> {
        let mut checks = join_all(shards.iter().map(|shard| self.check(shard)));
        let checks = match timeout(SILENCE, &mut checks).await {
            Ok(checks) => checks,
            Err(_) => {
                partition.note_away();
                checks.await
            }
        };

        let have_all_failed = checks.iter().all(Result::is_err);
        let failure = match checks.first() {
            Some(Err(why)) if have_all_failed => Some(why.clone()),
            Some(_) | None if self.has_partitions() => {
                let unacquired = shards.iter().find(|it| it.meets_outage.load(Ordering::Acquire));
                unacquired.map(|it| it.failure())
            }
            Some(_) | None => None,
        };

        if failure.is_some() {
            partition.note_away();
        } else if partition.note_answer() {
            for shard in self.shards_in(partition) {
                self.look_for_work(shard.lease.shard());
            }
        }
        failure
    }

    /// Compares the shard's record with its fence, and has the shard acquired again if they differ.
    ///
    /// Fails with the reason why the record could not be read.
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

        // Acquire each shard again. Under the new generation, each waiting commit checks that the database still has
        // the row on which its turn began, and the due work is read again.
        for shard in shards {
            if let Some(fence) = shard.fence() {
                shard.retire(&fence);
            }
        }
    }

    /// Makes an empty write that only raises a record's count. Returns whether that has succeeded.
    ///
    /// A database that loses any earlier write loses this one too, so the count shows that loss.
    async fn count_a_write(self: &Arc<Self>, shards: &[Arc<Shard>]) -> bool {
        let Some(shard) = shards.iter().find(|shard| shard.fence().is_some()) else { return false };
        let commit = Commit::new(no_object(shard), 0, Change::Keep);
        match Request::new(self, &shard.lease, &commit.id, 0, Instant::now() + CHECK_EVERY) {
            Ok(mut request) => request.write(&commit).await.is_ok(),
            Err(_) => false,
        }
    }
}
