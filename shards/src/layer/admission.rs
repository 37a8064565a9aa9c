//! How long a request that the layer has entered may go on (F5).

use crate::{Lease, lock};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const MAX_SILENCE: Duration = Duration::from_secs(1);

/// How long a hand-over waits for a caller that sends nothing.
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
    cut: OnceLock<Cut>,
}

impl Admission {
    pub(super) fn new(lease: Lease) -> Self {
        Self { lease, waiting_since: Mutex::default(), cut: OnceLock::new() }
    }

    /// Whether the request may go on. It reads the clock, and once it has failed it always does.
    pub(super) fn check(&self) -> Result<(), Cut> {
        match self.cut.get() {
            Some(why) => Err(*why),
            None if self.lease.is_valid() => Ok(()),
            None => Err(self.cut(Cut::LeaseOver)),
        }
    }

    /// Runs `work` until the request is cut. It is not polled after the lease.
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

    pub(super) fn set_waiting_for_upload(&self, is_waiting: bool) {
        let mut since = lock(&self.waiting_since);
        *since = is_waiting.then(|| since.unwrap_or_else(Instant::now));
    }

    async fn hand_over_limit(&self) -> Cut {
        let (until, grace) = (*self.lease.0.revoked.wait().await, self.lease.0.grace);
        // The last quarter is for `on_revoked`. A trait does not show whether a handler has its own.
        let (began, latest) = (until - grace, until - grace / 4);
        loop {
            let now = Instant::now();
            let stalled_at =
                lock(&self.waiting_since).map_or(now, |since| since.max(began)) + silence_limit(&self.lease);
            if now >= latest {
                return Cut::GraceOver;
            } else if now >= stalled_at {
                return Cut::UploadStalled;
            }
            sleep_until(stalled_at.min(latest)).await;
        }
    }

    /// The first cause counts.
    fn cut(&self, why: Cut) -> Cut {
        *self.cut.get_or_init(|| {
            tracing::warn!(shard = self.lease.shard(), epoch = self.lease.epoch(), %why, "a request is cut");
            why
        })
    }
}
