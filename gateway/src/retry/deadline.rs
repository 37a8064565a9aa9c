//! The time limit of a call.
//!
//! A deadline normally counts from the start of the call. It can instead count from the call's last progress, so that a
//! slow upload does not time out while data still flows.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The time limit of one call, across all its attempts.
pub struct Deadline {
    within: Duration,
    began: Instant,
    /// When the call last made progress. `None` unless progress restarts the deadline.
    progress: Option<Arc<Mutex<Instant>>>,
}

impl Deadline {
    /// A deadline that counts from now.
    #[must_use]
    pub fn after(within: Duration) -> Self {
        Self { within, began: Instant::now(), progress: None }
    }

    /// Returns a function that restarts the deadline, so that the call has its whole time again.
    pub(crate) fn restarter(&mut self) -> impl Fn() + Send + use<> {
        let progress = Arc::clone(self.progress.insert(Arc::new(Mutex::new(self.began))));
        move || *progress.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now()
    }

    /// A second deadline for the same call. It counts from the same moment, and restarts whenever this one does.
    pub(crate) fn with_time(&self, within: Duration) -> Self {
        Self { within, began: self.began, progress: self.progress.clone() }
    }

    /// The whole time that the call was given.
    #[must_use]
    pub const fn within(&self) -> Duration {
        self.within
    }

    /// The time that is left.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.end().saturating_duration_since(Instant::now())
    }

    /// Awaits `work`. Returns `None` if the deadline passes first.
    pub async fn limit<T>(&self, mut work: impl Future<Output = T> + Unpin) -> Option<T> {
        loop {
            let result = timeout_at(self.end(), &mut work).await.ok();
            // After a time-out, time is left only if the deadline was restarted meanwhile.
            if result.is_some() || self.remaining().is_zero() {
                return result;
            }
        }
    }

    fn end(&self) -> Instant {
        let progress = self.progress.as_ref().map(|at| *at.lock().unwrap_or_else(PoisonError::into_inner));
        progress.unwrap_or(self.began) + self.within
    }
}
