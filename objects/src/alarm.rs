//! Runs the callback of one due alarm, and clears the alarm afterwards.
//!
//! The callback runs outside a turn, so that it can open its own. A short turn before it checks that the alarm is still
//! set, and another after it clears the alarm, unless it was set again meanwhile.

use crate::Error;
use crate::cache::{Cache, InUse};
use crate::hangs::{Code, Role};
use crate::methods::panic_text;
use crate::object::Answers;
use crate::turn::Changes;
use futures::FutureExt;
use leasehold_objects_storage::{Change, Due, Ending, ErrorReport, Routine};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

tokio::task_local! {
    static HOLDS_SHARD: ();
    static IN_ALARM: ();
}

/// Runs work that a hand-over of its shard waits for, just as it waits for a request that has entered the shard. That is
/// an alarm's callback, or a live instance.
pub(crate) fn holding_shard<F: Future>(work: F) -> impl Future<Output = F::Output> {
    HOLDS_SHARD.scope((), work)
}

/// Whether the current task runs inside [`holding_shard`].
pub(crate) fn holds_shard() -> bool {
    HOLDS_SHARD.try_with(|()| ()).is_ok()
}

/// Whether the current task runs the callback of an alarm.
pub(crate) fn is_in_alarm() -> bool {
    IN_ALARM.try_with(|()| ()).is_ok()
}

/// Runs a due alarm, and stores how it has ended. `callback` is polled only if the alarm is still set.
pub(crate) async fn run(
    cache: Arc<Cache>,
    due: Due,
    callback: impl Future<Output = Result<(), String>> + Send + 'static,
) {
    let lease = due.lease.clone();
    let id = due.id.clone();
    let at = due.at;
    // `finished` signals that the callback has returned or failed without being cancelled, so that its crash marks can
    // be cleared. `done` carries the result.
    let (finished, has_finished) = oneshot::channel();
    let (done, outcome) = oneshot::channel();

    // The spawned task is dropped when the lease ends. This function outlives it, to store how the alarm has ended.
    due.lease.spawn(async move {
        let run = async {
            let (admit, admitted) = oneshot::channel();
            cache.background.queue(Routine { kind: id.kind.clone(), method: None }, at, |pass| drop(admit.send(pass)));
            let pass = tokio::select! {
                biased;
                () = lease.ending() => return Ok(()),
                pass = admitted => pass.map_err(|error| error.to_string())?,
            };

            // The object must stay in memory during the callback, because it remembers whether its alarm is set again.
            let object = cache.object(&lease, &id);
            if !is_still_set(&cache, &object, at).await.map_err(|error| error.to_string())? {
                return Ok(());
            }

            let callback = Box::pin(IN_ALARM.scope((), callback));
            let callback = cache.polls.watch(Code::new(&id, "alarm", Role::Background), callback);
            let called = AssertUnwindSafe(holding_shard(pass.run(callback))).catch_unwind().await;
            let called = called.unwrap_or_else(|why| {
                Err(panic_text(&*why).map_or_else(|| "it panicked".to_owned(), |it| format!("it panicked: {it}")))
            });
            // A failure during a hand-over does not count as finished, because the hand-over may have caused it.
            if called.is_ok() || lease.ending().now_or_never().is_none() {
                finished.send(()).ok();
            }
            called?;

            clear(&cache, &object, at).await.map_err(|error| error.to_string())?;
            Ok::<_, String>(())
        };
        done.send(run.await).ok();
    });

    // A failure is not stored if the shard is leaving, so that the next owner runs the alarm without a pause.
    let failure = match outcome.await {
        Ok(Err(error)) if due.lease.ending().now_or_never().is_none() => Some(error),
        Ok(_) | Err(_) => None,
    };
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
        // The alarm in memory differs from the one that was found due. Either a turn has just changed it, or somebody
        // has edited the row by hand. Load the row again to get the current alarm.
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

    // A commit must not be cancelled. Only the end of the lease drops this future, and no turn begins after that.
    let changes = Changes { change: Change::Save { state: None, alarm: Some(None) }, ..Changes::none() };
    object.commit(&turn, &row, changes, Answers::default()).await
}
