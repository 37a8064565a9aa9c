//! The signs of life by which a unit tells that its application is not hung.
//!
//! The lease thread runs on whatever the service does, so it proves nothing. A Rust service has a heartbeat whenever its
//! runtime runs a new task, unless a method or an alarm's callback blocks its thread. A holder passes its application's on.

use crate::lock;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// Stands for `stall_timeout`, which a Rust service does not have.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Heartbeats {
    number: AtomicU64,
    /// The running polls that began under an even number, and under an odd one.
    polls: [AtomicU32; 2],
    /// In a holder: what [`Self::last`] returns.
    delegated: Mutex<Option<(u64, Duration)>>,
}

/// Ends the count of a poll, also if that panics.
struct Polling<'a>(&'a AtomicU32);

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Heartbeats {
    fn polls_under(&self, number: u64) -> &AtomicU32 {
        &self.polls[usize::from(number % 2 == 1)]
    }

    /// Counts one, unless a poll from before the last one still runs.
    pub(crate) fn beat(&self) {
        let next = self.number.load(Ordering::Relaxed) + 1;
        if self.polls_under(next).load(Ordering::Relaxed) == 0 {
            self.number.store(next, Ordering::Relaxed);
        }
    }

    /// Runs `work`. The heartbeats stop while it blocks its thread.
    pub(crate) async fn watch<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        let watched = std::future::poll_fn(|context| {
            let polling = Polling(self.polls_under(self.number.load(Ordering::Relaxed)));
            polling.0.fetch_add(1, Ordering::Relaxed);
            work.as_mut().poll(context)
        });
        watched.await
    }

    pub(crate) fn delegate(&self, number: u64, stall_timeout: Duration) {
        *lock(&self.delegated) = Some((number, stall_timeout));
    }

    /// In a holder: the number of its application's last one.
    pub(crate) fn delegated(&self) -> Option<u64> {
        lock(&self.delegated).map(|(number, _)| number)
    }

    /// The number of the last one, and the silence after which the service counts as stalled.
    pub(crate) fn last(&self) -> (u64, Duration) {
        lock(&self.delegated).unwrap_or((self.number.load(Ordering::Relaxed), STALL_TIMEOUT))
    }
}
