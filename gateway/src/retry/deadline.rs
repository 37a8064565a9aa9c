//! How long a call may take.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// See the module.
pub struct Deadline {
    within: Duration,
    began: Instant,
    /// When the call last made progress, if that puts the deadline off.
    progress: Option<Arc<Mutex<Instant>>>,
}

impl Deadline {
    /// One that counts from now.
    #[must_use]
    pub fn after(within: Duration) -> Self {
        Self { within, began: Instant::now(), progress: None }
    }

    /// Returns a function that starts the time anew.
    pub(crate) fn restarter(&mut self) -> impl Fn() + Send + use<> {
        let progress = Arc::clone(self.progress.insert(Arc::new(Mutex::new(self.began))));
        move || *progress.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now()
    }

    /// Another deadline for the same call. It counts from the same moment, and starts anew with this one.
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

    /// `None` if the deadline comes first.
    pub async fn limit<T>(&self, mut work: impl Future<Output = T> + Unpin) -> Option<T> {
        loop {
            let result = timeout_at(self.end(), &mut work).await.ok();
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
