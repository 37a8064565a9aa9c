//! The heartbeats that show a unit (`shard-manager up`) that its application is not hung.
//!
//! The lease thread keeps running even if the service hangs, so its reports alone prove nothing. They therefore carry a
//! heartbeat: a number that rises only while the service works.
//!
//! - In a Rust service, a task on the service's runtime raises the number. The number stops rising while an object's
//!   method or alarm callback blocks its thread.
//! - The holder, which is the helper process of a Python or Node.js application, passes on that application's number.

use crate::lock;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The silence after which a Rust service counts as stalled. Only Python and Node.js have an option for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Heartbeats {
    /// The number of this process's last heartbeat.
    number: AtomicU64,
    /// How many polls of the futures passed to `watch` are running now. The first counter has the polls that began
    /// while `number` was even, and the second those that began while it was odd. Two counters are enough to tell the
    /// polls that began since the last heartbeat from older ones.
    polls: [AtomicU32; 2],
    /// In a holder: the application's last heartbeat and its stall timeout, which replace this process's own.
    delegated: Mutex<Option<(u64, Duration)>>,
}

/// Takes a poll out of its counter when dropped, so also if the poll panics.
struct Polling<'a>(&'a AtomicU32);

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Heartbeats {
    /// The counter of the polls that begin while the heartbeat is `number`.
    fn polls_under(&self, number: u64) -> &AtomicU32 {
        &self.polls[usize::from(number % 2 == 1)]
    }

    /// Makes a heartbeat, unless a poll that began before the last heartbeat is still running.
    pub(crate) fn beat(&self) {
        let next = self.number.load(Ordering::Relaxed) + 1;
        // `next` has the same parity as the previous heartbeat's number, so its counter holds exactly the polls that
        // began before the current heartbeat.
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

    /// In a holder: records a heartbeat of the application.
    pub(crate) fn delegate(&self, number: u64, stall_timeout: Duration) {
        *lock(&self.delegated) = Some((number, stall_timeout));
    }

    /// In a holder: the number of the application's last heartbeat.
    pub(crate) fn delegated(&self) -> Option<u64> {
        lock(&self.delegated).map(|(number, _)| number)
    }

    /// The number of the last heartbeat, and the silence after which the service counts as stalled.
    pub(crate) fn last(&self) -> (u64, Duration) {
        lock(&self.delegated).unwrap_or((self.number.load(Ordering::Relaxed), STALL_TIMEOUT))
    }
}
