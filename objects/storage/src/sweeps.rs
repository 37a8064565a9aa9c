//! Removes expired and orphaned rows in the background. Each partition is swept by itself.

use crate::partitions::Partition;
use crate::{Storage, StoreError};
use futures::TryFutureExt;
use futures::future::{OptionFuture, join_all};
use leasehold_persistence::objects::ObjectStore;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const SWEEP_EVERY: Duration = Duration::from_secs(60);
pub(crate) const SWEPT_AT_ONCE: u32 = 1000;

impl Storage {
    /// Keeps sweeping every partition. It does not return.
    pub(super) async fn sweep(self: &Arc<Self>) {
        let partitions = join_all(self.partitions.iter().map(|it| self.sweep_partition(it)));
        let change_times = async {
            loop {
                sleep(SWEEP_EVERY).await;
                record_change_times(&*self.store).await;
            }
        };
        tokio::join!(partitions, self.sweep_deletions(), change_times);
    }

    async fn sweep_partition(self: &Arc<Self>, partition: &Partition) {
        let store = &*partition.store;
        let never = Notify::new();
        let is_full = |removed| removed == u64::from(SWEPT_AT_ONCE);
        let outcomes_and_outputs = || async move {
            Ok(is_full(store.remove_expired_outcomes(SWEPT_AT_ONCE).await?)
                || store.sweep_outputs(self.now_ms(), SWEPT_AT_ONCE).await?)
        };

        tokio::join!(
            sweep("expired results of objects", &never, || store.remove_expired_results(SWEPT_AT_ONCE).map_ok(is_full)),
            sweep("expired outcomes of calls", &never, outcomes_and_outputs),
            sweep("expired crash marks", &never, || self.remove_expired_marks(store, SWEPT_AT_ONCE).map_ok(is_full)),
            sweep("entries of deleted objects", &partition.erased, || store.remove_ended_lives(SWEPT_AT_ONCE)),
            OptionFuture::from(self.has_partitions().then(|| self.sweep_inbox(partition))),
        );
    }
}

/// Makes commits store their time (X7). If that fails, they go on without it.
pub(crate) async fn record_change_times(store: &dyn ObjectStore) {
    static WARNING: Once = Once::new();
    match store.record_change_times().await {
        Ok(()) => {}
        Err(StoreError::Invalid(why)) => {
            WARNING.call_once(|| tracing::warn!(why, "objects do not record when they change"))
        }
        Err(error) => tracing::debug!(%error, "the columns of objects cannot be checked; trying again"),
    }
}

/// Keeps removing rows of one sort. `remove` says whether more may be left, and `wake` ends a pause. It does not return.
async fn sweep<F: Future<Output = Result<bool, StoreError>>>(rows: &str, wake: &Notify, remove: impl Fn() -> F) {
    loop {
        let began = Instant::now();
        let pause = match remove().await {
            // More rows may be left. Pausing as long as the removal took leaves half of the time to commits.
            Ok(true) => began.elapsed(),
            Ok(false) => SWEEP_EVERY,
            Err(error) => {
                tracing::warn!(%error, "{rows} stay for now");
                SWEEP_EVERY
            }
        };
        timeout(pause, wake.notified()).await.ok();
    }
}
