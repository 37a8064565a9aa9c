//! Decides how long a request may go on after the layer has entered its shard.
//!
//! A running request delays a hand-over, and must not answer after the lease has ended. So the layer *cuts* it, which
//! means that it ends the request early, for one of the reasons in [`Cut`].

use crate::{Lease, lock};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The upper bound of [`silence_limit`].
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// How long a hand-over waits for an HTTP client that has stopped sending.
pub(super) fn silence_limit(lease: &Lease) -> Duration {
    MAX_SILENCE.min(lease.0.grace / 4)
}

/// Why a request was ended early.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(super) enum Cut {
    #[error("the shard's lease ended")]
    LeaseOver,
    #[error("the shard's hand-over could wait no longer")]
    GraceOver,
    #[error("the upload stalled during the shard's hand-over")]
    UploadStalled,
}

/// What a request's future and both of its bodies share.
pub(super) struct Admission {
    pub(super) lease: Lease,
    /// Since when the service has been waiting for the next part of the upload.
    waiting_since: Mutex<Option<Instant>>,
    /// Why the request was cut, once it has been.
    cut: OnceLock<Cut>,
}

impl Admission {
    pub(super) fn new(lease: Lease) -> Self {
        Self { lease, waiting_since: Mutex::default(), cut: OnceLock::new() }
    }

    /// Checks that the request may go on, by comparing the lease's deadline with the clock. After one failure, every
    /// later check fails too.
    pub(super) fn check(&self) -> Result<(), Cut> {
        match self.cut.get() {
            Some(why) => Err(*why),
            None if self.lease.is_valid() => Ok(()),
            None => Err(self.cut(Cut::LeaseOver)),
        }
    }

    /// Runs `work` until the request is cut (F5). `work` is never polled after the lease has ended.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Cut> {
        let mut work = pin!(work);
        let checked = poll_fn(|cx| match self.check() {
            Ok(()) => work.as_mut().poll(cx).map(Ok),
            Err(why) => Poll::Ready(Err(why)),
        });
        tokio::select! {
            biased;
            result = checked => result,
            why = self.cut_when_due() => Err(why),
        }
    }

    /// Waits until the request has to end, and marks it as cut.
    pub(super) async fn cut_when_due(&self) -> Cut {
        self.cut(tokio::select! {
            biased;
            _ = self.lease.over() => Cut::LeaseOver,
            why = self.hand_over_limit() => why,
        })
    }

    /// Records whether the service is waiting for the caller to send more. Repeated calls with `true` keep the time of
    /// the first one.
    pub(super) fn set_waiting_for_upload(&self, is_waiting: bool) {
        let mut since = lock(&self.waiting_since);
        if !is_waiting {
            *since = None;
        } else if since.is_none() {
            *since = Some(Instant::now());
        }
    }

    /// Waits until a hand-over has begun, and can wait no longer for this request.
    async fn hand_over_limit(&self) -> Cut {
        let grace_ends = *self.lease.0.revoked.wait().await;
        let grace = self.lease.0.grace;
        let hand_over_began = grace_ends - grace;
        // The last quarter of the grace is kept for `on_revoked`. This applies even to a handler without its own
        // `on_revoked`, because the layer cannot detect that.
        let latest = grace_ends - grace / 4;

        loop {
            let now = Instant::now();
            let silent_since = lock(&self.waiting_since).map_or(now, |since| since.max(hand_over_began));
            let stalled_at = silent_since + silence_limit(&self.lease);
            if now >= latest {
                return Cut::GraceOver;
            }
            if now >= stalled_at {
                return Cut::UploadStalled;
            }
            sleep_until(stalled_at.min(latest)).await;
        }
    }

    /// Marks the request as cut, and returns the cause. If it was cut already, the earlier cause stays.
    fn cut(&self, why: Cut) -> Cut {
        *self.cut.get_or_init(|| {
            tracing::warn!(shard = self.lease.shard(), epoch = self.lease.epoch(), %why, "a request is cut");
            why
        })
    }
}
