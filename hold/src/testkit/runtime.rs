//! A runtime whose tasks run, and whose time passes, only when its owner says so.

use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, EnterGuard, Runtime};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

pub(super) struct PausedRuntime {
    runtime: Runtime,
    started: Instant,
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

        let started = runtime.block_on(async { Instant::now() });
        Ok(Self { runtime, started, idle })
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

    /// Runs the tasks and their timers until the runtime is `uptime` old.
    pub fn run_until(&self, uptime: Duration) {
        self.runtime.block_on(async {
            let end = self.started + uptime;
            if Instant::now() < end {
                sleep_until(end).await;
                self.idle.notified().await;
            }
        });
    }
}
