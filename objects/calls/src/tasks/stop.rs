//! Lets the attempts of a stopping process run for as long as the stop allows, and then gives them back (J5).

use super::{StopReason, Tasks};
use leasehold_objects_storage::ObjectId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long giving back may take. After that, the owners find the attempts silent.
const GIVE_BACK_WITHIN: Duration = Duration::from_secs(2);
/// How long a function that was told to stop may still use its quotas.
const RETURN_WITHIN: Duration = Duration::from_millis(500);
/// All shards may be without an owner for this long, on their way to the next.
const LONGEST_MOVE: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Tasks {
    /// The process does not finish leaving before `delay` is dropped.
    pub(super) async fn stop_with_process(self: Arc<Self>, delay: Box<dyn Send>) {
        self.stop(self.shards.leaving().await).await;
        self.stopped.set(()).ok();
        drop(delay);
    }

    /// Waits until the process is leaving, and its attempts have ended or are given back.
    pub async fn stopped(&self) {
        self.stopped.wait().await;
    }

    async fn stop(&self, allowed: Duration) {
        self.state().is_stopping = true;
        let running = Vec::from_iter(self.state().attempts.values().cloned());
        let Some(first) = running.first() else { return };
        let all_settled = || futures::future::join_all(running.iter().map(|it| it.settled.wait()));
        // A warning, because a holder logs nothing lower by default.
        tracing::warn!(tasks = running.len(), ?allowed, "the stop waits for running tasks");
        tokio::select! {
            biased;
            _ = all_settled() => return,
            _ = timeout(allowed, self.no_executor_left(&first.object)) => {}
        }
        if self.shards.health().has_failed {
            self.state().end_in_crash();
        }
        if let tasks @ 1.. = running.iter().filter(|it| it.interrupt(StopReason::GivenBack)).count() {
            tracing::warn!(tasks, "running tasks are given back, and begin again elsewhere");
        }
        let all_returned = futures::future::join_all(running.iter().map(|it| it.returned.wait()));
        if tokio::join!(timeout(GIVE_BACK_WITHIN, all_settled()), timeout(RETURN_WITHIN, all_returned)).0.is_err() {
            tracing::warn!("the ends of some tasks are not confirmed; their owners look at them after a lease");
        }
    }

    /// Executors that only keep their quotas are still registered, and take no shard.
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
