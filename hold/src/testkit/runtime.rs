//! A runtime whose tasks run, and whose time passes, only when its owner says so.

use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, EnterGuard, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;

pub(super) struct PausedRuntime {
    runtime: Runtime,
    /// Is notified when no task can run. That comes before tokio would move the time to the next timer.
    idle: Arc<Notify>,
}

impl PausedRuntime {
    pub fn new() -> io::Result<Self> {
        let idle = Arc::new(Notify::new());
        let on_park = Arc::clone(&idle);
        let mut builder = Builder::new_current_thread();
        let runtime =
            builder.enable_time().start_paused(true).on_thread_park(move || on_park.notify_waiters()).build()?;
        Ok(Self { runtime, idle })
    }

    pub fn enter(&self) -> EnterGuard<'_> {
        self.runtime.enter()
    }

    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Runs the tasks until all of them wait. No time passes.
    pub fn run_until_idle(&self) {
        self.runtime.block_on(self.idle.notified());
    }

    /// Runs the tasks and their timers for `time`, or until `stop` is notified.
    pub fn run_for(&self, time: Duration, stop: &Notify) {
        if !time.is_zero() {
            self.runtime.block_on(async { timeout(time, stop.notified()).await.ok() });
            self.run_until_idle();
        }
    }
}
