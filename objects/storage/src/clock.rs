//! The time of alarms, timers and tasks. A testkit can stop and move it.

use crate::{Storage, unix_ms};
use leasehold_actors::stopwatch::Uptime;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, timeout};

pub(super) struct Clock {
    started: Instant,
    /// When a test has stopped the clock.
    stopped: OnceLock<(SystemTime, Instant)>,
    /// How far a test has advanced the clock.
    offset_ms: AtomicI64,
    moved: Notify,
}

impl Clock {
    pub fn start() -> Arc<Self> {
        Arc::new(Self { started: Instant::now(), stopped: OnceLock::new(), offset_ms: 0.into(), moved: Notify::new() })
    }
}

impl Uptime for Clock {
    fn uptime(&self) -> Duration {
        let offset = Duration::from_millis(self.offset_ms.load(Ordering::Acquire).max(0).cast_unsigned());
        let now = self.stopped.get().map_or_else(Instant::now, |(_, instant)| *instant);
        now - self.started + offset
    }

    fn is_stopped(&self) -> bool {
        self.stopped.get().is_some()
    }
}

impl Storage {
    /// The time, in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        let time = self.clock.stopped.get().map_or_else(SystemTime::now, |(time, _)| *time);
        unix_ms(time).saturating_add(self.clock.offset_ms.load(Ordering::Acquire))
    }

    /// How long this storage has existed. It does not jump with the machine's clock.
    pub fn uptime(&self) -> Duration {
        self.clock.uptime()
    }

    /// The clock that [`uptime`](Self::uptime) reads.
    pub fn clock(&self) -> Arc<dyn Uptime> {
        self.clock.clone()
    }

    /// Waits until [`uptime`](Self::uptime) is `until`.
    pub async fn sleep_until(&self, until: Duration) {
        loop {
            let moved = self.clock.moved.notified();
            let left = until.saturating_sub(self.uptime());
            if left.is_zero() {
                return;
            }
            timeout(left, moved).await.ok();
        }
    }

    /// Resolves when a test next moves the clock. It counts from this call, not from the first poll.
    pub fn clock_moved(&self) -> Notified<'_> {
        self.clock.moved.notified()
    }

    /// For a test: from now on, only [`advance_clock`](Self::advance_clock) moves the time.
    pub fn stop_clock(&self) {
        self.clock.stopped.get_or_init(|| (SystemTime::now(), Instant::now()));
    }

    /// For a test: moves the time forward.
    pub fn advance_clock(&self, by_ms: i64) {
        self.clock.offset_ms.fetch_add(by_ms, Ordering::AcqRel);
        self.clock.moved.notify_waiters();
    }
}
