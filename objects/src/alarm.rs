//! Runs one due alarm, and clears it (K7).

use crate::Error;
use crate::cache::{Cache, InUse};
use crate::methods::panic_text;
use crate::turn::Changes;
use futures::FutureExt;
use leasehold_actors::extension::LeaseExt;
use leasehold_objects_storage::{Change, Due, Ending, ErrorReport, Routine};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

tokio::task_local! {
    static IN_CALLBACK: ();
}

/// Whether an alarm's callback is running this. It holds up a hand-over, as a request that has entered does (M3).
pub(crate) fn is_running() -> bool {
    IN_CALLBACK.try_with(|()| ()).is_ok()
}

/// `callback` is polled only if the alarm is still set.
pub(crate) async fn run(
    cache: Arc<Cache>,
    due: Due,
    callback: impl Future<Output = Result<(), String>> + Send + 'static,
) {
    let (lease, id, at) = (due.lease.clone(), due.id.clone(), due.at);
    let ((finished, has_finished), (done, outcome)) = (oneshot::channel(), oneshot::channel());
    // The end of the assignment drops that task. This one outlives it, to store how the alarm has ended.
    due.lease.spawn(async move {
        let run = async {
            let (admit, admitted) = oneshot::channel();
            cache.background.queue(Routine { kind: id.kind.clone(), method: None }, at, |pass| drop(admit.send(pass)));
            let pass = tokio::select! {
                biased;
                () = lease.ending() => return Ok(()),
                pass = admitted => pass.map_err(|error| error.to_string())?,
            };
            // While it is in memory, it remembers whether its alarm is set again.
            let object = cache.object(&lease, &id);
            if is_still_set(&cache, &object, at).await.map_err(|error| error.to_string())? {
                let called =
                    AssertUnwindSafe(IN_CALLBACK.scope((), pass.run(lease.watched(callback)))).catch_unwind().await;
                let called = called.unwrap_or_else(|why| {
                    Err(panic_text(&*why).map_or_else(|| "it panicked".to_owned(), |it| format!("it panicked: {it}")))
                });
                // A hand-over may be what made it fail.
                if called.is_ok() || lease.ending().now_or_never().is_none() {
                    finished.send(()).ok();
                }
                called?;
                clear(&cache, &object, at).await.map_err(|error| error.to_string())?;
            }
            Ok::<_, String>(())
        };
        done.send(run.await).ok();
    });
    // The next owner runs the alarm of a shard that is leaving, without a pause.
    let failure = outcome.await.ok().and_then(Result::err).filter(|_| due.lease.ending().now_or_never().is_none());
    if let Some(error) = &failure {
        tracing::warn!(
            kind = &*due.id.kind,
            key = &*due.id.key,
            error,
            "an alarm failed, and runs again after a pause"
        );
    }
    let ending = if has_finished.await.is_ok() { Ending::Finished } else { Ending::Unfinished };
    due.end(ending, failure.as_deref().map(ErrorReport::plain)).await;
}

async fn is_still_set(cache: &Arc<Cache>, object: &InUse, at: i64) -> Result<bool, Error> {
    let turn = object.take_turn(&cache.metrics.waiting).await?;
    if object.row().await?.alarm != Some(at) {
        // Either a turn has just changed it, or somebody has repaired the row.
        object.unload(&turn);
    }
    object.is_alarm_set_again.store(false, Ordering::Relaxed);
    Ok(object.row().await?.alarm == Some(at))
}

async fn clear(cache: &Arc<Cache>, object: &InUse, at: i64) -> Result<(), Error> {
    let turn = object.take_turn(&cache.metrics.waiting).await?;
    let row = object.row().await?;
    if row.alarm != Some(at) || object.is_alarm_set_again.load(Ordering::Relaxed) {
        return Ok(());
    }
    // Only the end of the assignment drops this future, and no turn begins after that.
    let changes = Changes { change: Change::Save { state: None, alarm: Some(None) }, ..Changes::none() };
    object.commit(&turn, &row, changes, (None, Vec::new())).await
}
