//! Runs one due alarm, and clears it (K7).

use crate::Error;
use crate::cache::Cache;
use crate::storage::{Change, Due};
use futures::FutureExt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// `callback` is polled only if the alarm is still set.
pub(crate) async fn run(cache: Arc<Cache>, due: Due, callback: impl Future<Output = Result<(), String>>) {
    let run = async {
        // While it is in memory, it remembers whether its alarm is set again.
        let _object = cache.object(&due.lease, &due.id);
        if is_still_set(&cache, &due).await.map_err(|error| error.to_string())? {
            AssertUnwindSafe(callback).catch_unwind().await.map_err(|_| "it panicked".to_owned())??;
            clear(&cache, &due).await.map_err(|error| error.to_string())?;
        }
        Ok::<_, String>(())
    };
    // The next owner runs the alarm of a shard that is leaving, without a pause.
    if let Err(error) = run.await
        && due.lease.ending().now_or_never().is_none()
    {
        tracing::warn!(
            kind = &*due.id.kind,
            key = &*due.id.key,
            error,
            "an alarm failed, and runs again after a pause"
        );
        due.failed().await;
    }
}

async fn is_still_set(cache: &Arc<Cache>, due: &Due) -> Result<bool, Error> {
    let object = cache.object(&due.lease, &due.id);
    let turn = object.take_turn(&cache.metrics.waiting).await?;
    if object.row().await?.alarm != Some(due.at) {
        // Either a turn has just changed it, or somebody has repaired the row.
        object.unload(&turn);
    }
    object.is_alarm_set_again.store(false, Ordering::Relaxed);
    Ok(object.row().await?.alarm == Some(due.at))
}

async fn clear(cache: &Arc<Cache>, due: &Due) -> Result<(), Error> {
    let object = cache.object(&due.lease, &due.id);
    let turn = object.take_turn(&cache.metrics.waiting).await?;
    let row = object.row().await?;
    if row.alarm != Some(due.at) || object.is_alarm_set_again.load(Ordering::Relaxed) {
        return Ok(());
    }
    // Only the end of the assignment drops this future, and no turn begins after that.
    object.commit(&turn, &row, Change::Save { state: None, alarm: Some(None) }, None).await
}
