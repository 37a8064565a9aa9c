//! The life of one assignment, which is one shard under one epoch: load, serve, then hand over or lose.
//!
//! The service's callbacks may hang, but a shard must still be released in time. So an assignment has two halves.
//! `serve` runs the service's code on the service's runtime. `supervise` runs on the lease thread and enforces the
//! deadlines, such as the *grace*: the longest time that a hand-over waits for the service.

use crate::host::Host;
use crate::preparing::Promised;
use crate::{Handler, Lease, Lost, Over, Refusal, isolate, lock};
use futures::future::{AbortHandle, OptionFuture, abortable, join3, maybe_done};
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::Instrument;

/// The least time that `on_lost` gets before the shard is released, even when the grace is used up.
const LOST_NOTICE: Duration = Duration::from_millis(100);
/// After an orderly hand-over, the release of the shard waits at most this long for the guards from
/// `LeaseExt::delay_release` to be dropped.
const LAST_WRITES: Duration = Duration::from_millis(500);

/// One shard under one epoch, from the start of its load until it may be released.
pub(crate) struct Assignment {
    pub(crate) lease: Lease,
    /// Whether the load callback was called. It is set only once: to `true` when the load begins, or to `false` if the
    /// shard is lost before that. So `on_lost` is called only for a shard whose load has begun.
    begun: OnceLock<bool>,
    stage: Mutex<Stage>,
    pub(crate) began: Instant,
    /// Set when the shard may be released.
    pub(crate) finished: SetOnce<()>,
}

/// What a hand-over has to wait for next.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Loading,
    Calls,
    Tasks,
    Flush,
}

impl Assignment {
    pub(crate) fn new(lease: Lease) -> Self {
        Self {
            lease,
            begun: OnceLock::new(),
            stage: Mutex::new(Stage::Loading),
            began: Instant::now(),
            finished: SetOnce::new(),
        }
    }

    /// Runs the assignment to its end, and sets `finished` once the shard may be released (E1, E2).
    pub(crate) async fn supervise<H: Handler>(
        self: Arc<Self>,
        host: Arc<Host<H>>,
        prepared: Option<Promised<H::State>>,
    ) {
        let lease = &self.lease;
        let (serving, abort) = self.spawn_serving(&host, prepared);
        let mut serving = pin!(maybe_done(serving));

        // Wait until the lease is over. If a hand-over outlasts the grace, end the lease from here.
        tokio::select! {
            biased;
            () = &mut serving => {}
            _ = lease.over() => {}
            () = async { sleep_until(*lease.0.revoked.wait().await).await } => {
                lease.end(Over::Lost(Lost::GraceOver));
            }
        }
        let over = lease.over().await;

        if let Over::Lost(why) = over {
            self.report_missed_flush(&host, why);
        }
        if over == Over::Lost(Lost::GraceOver) {
            tracing::warn!("a call or a callback outlasted the grace; the shard is released anyway");
            abort.abort();
        }
        if over == Over::HandedOver {
            timeout_at(Instant::now() + LAST_WRITES, lease.0.last_writes.join()).await.ok();
        }

        // Give the running calls, the tasks and `on_lost` time to end. During a hand-over they get the rest of its
        // grace. If no hand-over began, they get a full grace from now.
        let now = Instant::now();
        let grace_ends = lease.0.revoked.get().copied().unwrap_or(now + host.grace);
        let deadline = grace_ends.max(now + LOST_NOTICE);
        timeout_at(deadline, join3(serving, lease.0.tasks.join(), self.announce(&host, over))).await.ok();
        abort.abort();

        // This wait has no deadline: the shard must not be released while another process may act on it.
        lease.0.delegations.join().await;
        self.finished.set(()).ok();
    }

    /// Logs and counts a loss that cut a hand-over short. A service without a handler has nothing to flush.
    fn report_missed_flush<H: Handler>(&self, host: &Host<H>, why: Lost) {
        if !self.lease.0.revoked.initialized() || !host.service_has_handler() {
            return;
        }

        let waiting_for = match *lock(&self.stage) {
            Stage::Loading => return,
            Stage::Calls => "an Entry to be dropped",
            Stage::Tasks => "a spawned task to end",
            Stage::Flush => "on_revoked to return",
        };
        host.member.unflushed.inc();
        tracing::error!(%why, waiting_for, "a hand-over ended without its flush; buffered writes may be lost");
    }

    /// Starts `serve`. When the returned future is ready, the lease is over.
    fn spawn_serving<H: Handler>(
        self: &Arc<Self>,
        host: &Arc<Host<H>>,
        prepared: Option<Promised<H::State>>,
    ) -> (impl Future<Output = ()>, AbortHandle) {
        let (serving, abort) = abortable(Arc::clone(self).serve(Arc::clone(host), prepared).in_current_span());
        let serving = isolate::spawn(host, serving);
        let lease = &self.lease;

        let ended = async move {
            // From the outside in, the results are those of the task, of `abortable` and of `serve`.
            let over = match serving.await {
                Ok(Ok(Ok(()))) => Over::HandedOver,
                Ok(Ok(Err(over))) => over,
                Err(error) if error.is_panic() => {
                    tracing::error!(%error, "a callback panicked");
                    if lease.admits() {
                        let refusal = Refusal::elsewhere(format_args!("on_assigned failed: {error}"));
                        host.member.refuse(lease.0.shard, lease.0.epoch, refusal);
                    }
                    Over::Lost(Lost::Panicked)
                }
                // Aborted after the lease was over, or the service's runtime has shut down.
                Ok(Err(_)) | Err(_) => Over::Lost(Lost::LeaseEnded),
            };
            lease.end(over);
        };
        (ended, abort)
    }

    /// Loads the state, lends it to callers, and hands it to `on_revoked`. Once the state is lent, this returns only
    /// after the last call and task have ended.
    async fn serve<H: Handler>(
        self: Arc<Self>,
        host: Arc<Host<H>>,
        prepared: Option<Promised<H::State>>,
    ) -> Result<(), Over> {
        let lease = &self.lease;
        let load = async {
            let prepared = OptionFuture::from(prepared).await.and_then(Result::ok);
            if !*self.begun.get_or_init(|| true) {
                return Err(lease.over().await);
            }
            let loaded = match prepared {
                Some(state) => host.handler.on_promoted(lease, state).await,
                None => host.handler.on_assigned(lease).await,
            };
            loaded.map_err(Over::Refused)
        };
        let state = tokio::select! {
            biased;
            _ = lease.0.revoked.wait() => return Err(Over::Lost(Lost::MovedWhileLoading)),
            loaded = lease.guard(load) => loaded??,
        };

        let count = host.member.fence.shard_count().expect("the shard count is known before a shard is assigned");
        self.reach(Stage::Calls);
        let (loan, returned) = host.slots.lend(count, lease, state);
        host.member.accept(lease);
        lease.ending().await;
        drop(loan);
        let state = returned.await.expect("the last entry returns the state");

        self.reach(Stage::Tasks);
        lease.0.tasks.join().await;

        // An empty `guard` only checks that the lease is still valid. A lost shard must not be flushed.
        lease.guard(async {}).await?;
        self.reach(Stage::Flush);
        host.handler.on_revoked(lease, state).await;

        // If the lease ended during the flush, the shard counts as lost, not as handed over.
        lease.guard(async {}).await
    }

    /// Records the next stage, unless the lease is over: the log of a loss names the stage that it interrupted.
    fn reach(&self, stage: Stage) {
        if !self.lease.0.over.initialized() {
            *lock(&self.stage) = stage;
        }
    }

    /// If the service refused the shard, reports that to the manager. If the shard was lost after its load began, calls
    /// `on_lost`.
    async fn announce<H: Handler>(&self, host: &Arc<Host<H>>, over: Over) {
        let lease = self.lease.clone();
        match over {
            Over::Refused(refusal) => host.member.refuse(lease.0.shard, lease.0.epoch, refusal),
            Over::Lost(why) if *self.begun.get_or_init(|| false) => {
                tracing::debug!(%why, "shard lost");
                let service = Arc::clone(host);
                let on_lost = async move { service.handler.on_lost(&lease, why).await };
                if let Err(error) = isolate::spawn(host, on_lost.in_current_span()).await {
                    tracing::error!(%error, "on_lost did not finish");
                }
            }
            Over::HandedOver | Over::Lost(_) => {}
        }
    }
}
