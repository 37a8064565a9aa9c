//! Ends the attempts of a process that is stopping.
//!
//! An interrupted attempt must start over, so the attempts run on for as long as the stop allows. Those that are left
//! are then *given back*: their records say that none is running, and they begin again elsewhere without using a try.

use super::{StopReason, Tasks};
use leasehold_objects_storage::ObjectId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long giving back may take. An attempt whose end is not stored by then is replaced when its owner finds it
/// silent.
const GIVE_BACK_WITHIN: Duration = Duration::from_secs(2);
/// How long a function that was told to stop may still use its quotas.
const RETURN_WITHIN: Duration = Duration::from_millis(500);
/// If no shard has had an owner for this long, assume that no executor remains. A shorter gap may only mean that the
/// shards are moving.
const LONGEST_MOVE: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Tasks {
    /// Stops the attempts when the process begins to leave. The process does not finish leaving before `delay` is
    /// dropped.
    pub(super) async fn stop_with_process(self: Arc<Self>, delay: Box<dyn Send>) {
        let allowed = self.shards.leaving().await;
        self.stop(allowed).await;
        self.stopped.set(()).ok();
        drop(delay);
    }

    /// Waits until the process is leaving, and its attempts have ended or are given back.
    pub async fn stopped(&self) {
        self.stopped.wait().await;
    }

    /// Gives the running attempts at most the time `allowed` to end. Those that still run are then given back (J5).
    async fn stop(&self, allowed: Duration) {
        self.state().is_stopping = true;
        let running = Vec::from_iter(self.state().attempts.values().cloned());
        let Some(first) = running.first() else { return };
        let all_settled = || futures::future::join_all(running.iter().map(|it| it.settled.wait()));

        // This is a warning because a holder logs nothing lower by default.
        tracing::warn!(tasks = running.len(), ?allowed, "the stop waits for running tasks");
        tokio::select! {
            biased;
            _ = all_settled() => return,
            _ = timeout(allowed, self.no_executor_left(&first.object)) => {}
        }

        if self.shards.health().has_failed {
            self.state().end_in_crash();
        }
        let mut tasks = 0_usize;
        for attempt in &running {
            if attempt.interrupt(StopReason::GivenBack) {
                tasks += 1;
            }
        }
        if tasks > 0 {
            tracing::warn!(tasks, "running tasks are given back, and begin again elsewhere");
        }

        let all_returned = futures::future::join_all(running.iter().map(|it| it.returned.wait()));
        let (settled, _) = tokio::join!(timeout(GIVE_BACK_WITHIN, all_settled()), timeout(RETURN_WITHIN, all_returned));
        if settled.is_err() {
            tracing::warn!("the ends of some tasks are not confirmed; their owners look at them after a lease");
        }
    }

    /// Returns when no executor is left that could own `object`.
    ///
    /// Other stopping executors stay registered to keep their quotas, but take no shard. So this also returns when no
    /// shard has had an owner for a while.
    async fn no_executor_left(&self, object: &ObjectId) {
        let mut had_routes_at = Instant::now();
        while !self.client.finds_nobody(&object.key) && had_routes_at.elapsed() < LONGEST_MOVE {
            sleep(LOOK_EVERY).await;
            if !self.client.finds_no_routes(&object.key) {
                had_routes_at = Instant::now();
            }
        }
    }
}
