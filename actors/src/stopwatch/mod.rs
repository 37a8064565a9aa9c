//! Measures the time that a task uses itself. A task's timeout limits this time, and not the time on the clock.
//!
//! | While the work | Its stopwatch |
//! | --- | --- |
//! | computes | runs |
//! | waits for Leasehold: for an owner, the database or a quota | stands still |
//! | waits for anything else | runs, unless other work keeps the runtime from waking it |
//!
//! A method that a task calls has a stopwatch too, whose time is added to the task's. The time that an application in
//! another language reports for its own work is added too. Quotas and objects find the stopwatch of their caller by
//! [`Stopwatch::current`].

mod lag;

use lag::Lag;
use leasehold_model::poison::abort_or_recover;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;

tokio::task_local! {
    static CURRENT: Stopwatch;
}

/// A steady clock, which a test may stop and move.
pub trait Uptime: Send + Sync {
    /// The time since its start.
    fn uptime(&self) -> Duration;

    /// Whether only the test moves it.
    fn is_stopped(&self) -> bool;
}

/// What the stopwatches of one runtime share.
pub struct Stopwatches {
    clock: Arc<dyn Uptime>,
    /// The runtime's lag. The reference is weak, so that the lag is measured only while a stopwatch needs it.
    lag: Mutex<Weak<Lag>>,
}

impl Stopwatches {
    /// Prepares stopwatches that all read `clock`.
    pub fn new(clock: Arc<dyn Uptime>) -> Arc<Self> {
        Arc::new(Self { clock, lag: Mutex::default() })
    }

    /// Creates a stopwatch that has not started.
    #[must_use]
    pub fn create(self: &Arc<Self>) -> Stopwatch {
        Stopwatch(Arc::new(Shared { all: Arc::clone(self), state: Mutex::default(), changed: Notify::new() }))
    }

    fn lag(&self) -> Arc<Lag> {
        let mut known = self.lag.lock().unwrap_or_else(abort_or_recover);
        let lag = known.upgrade().unwrap_or_else(Lag::start);
        *known = Arc::downgrade(&lag);
        lag
    }
}

/// The stopwatch of one task or method. The module's table says when it runs. Clones are the same stopwatch.
#[derive(Clone)]
pub struct Stopwatch(Arc<Shared>);

struct Shared {
    all: Arc<Stopwatches>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    used: Duration,
    /// The uptime up to which `used` is counted.
    counted_uptime: Duration,
    /// The runtime's total lag at that time.
    counted_lag: Duration,
    lag: Option<Arc<Lag>>,
    is_started: bool,
    is_computing: bool,
    /// How many [`Pause`] guards exist.
    pauses: u32,
    /// How many reservations of quotas the work holds.
    reservations: u32,
    is_disrupted: bool,
}

impl Stopwatch {
    /// The stopwatch of the task or the method that is running, if it has one.
    #[must_use]
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Counts the time up to now, and then applies `change`.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *self.0.state.lock().unwrap_or_else(abort_or_recover);
        let uptime = self.0.all.clock.uptime();
        let total_lag = state.lag.as_ref().map_or(Duration::ZERO, |it| it.total());

        let passed = uptime.saturating_sub(state.counted_uptime);
        let lag = total_lag.saturating_sub(state.counted_lag);
        if state.is_computing {
            state.used = state.used.saturating_add(passed);
        } else if state.is_started && state.pauses == 0 {
            state.used = state.used.saturating_add(passed.saturating_sub(lag));
        }
        state.counted_uptime = uptime;
        state.counted_lag = total_lag;

        change(state)
    }

    /// Starts the stopwatch for work that runs in another process and does not report the time that it uses.
    pub fn start(&self) {
        self.update(|state| state.is_started = true);
        self.0.changed.notify_one();
    }

    /// Runs and measures `work`, with this as its current stopwatch.
    pub async fn time<T>(&self, work: impl Future<Output = T>) -> T {
        let lag = if self.0.all.clock.is_stopped() { None } else { Some(self.0.all.lag()) };
        self.update(|state| state.lag = lag);
        self.start();

        // The guard is dropped before the work, so that the work's destructors are not measured.
        let mut work = pin!(CURRENT.scope(self.clone(), work));
        let _stop = Stop(self);
        std::future::poll_fn(|context| {
            self.update(|state| state.is_computing = true);
            let polled = work.as_mut().poll(context);
            self.update(|state| state.is_computing = false);
            polled
        })
        .await
    }

    /// Runs `request` with this as its current stopwatch. It is for requests of work that runs in another process.
    pub fn scope<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, request)
    }

    /// Pauses the stopwatch until the result is dropped, because the work waits for Leasehold.
    pub fn pause(&self) -> Pause {
        self.update(|state| {
            state.pauses += 1;
            Pause { stopwatch: self.clone(), since: state.counted_uptime }
        })
    }

    /// Counts time that was measured elsewhere.
    pub fn add(&self, time: Duration) {
        self.update(|state| state.used = state.used.saturating_add(time));
        self.0.changed.notify_one();
    }

    /// The time that it has counted.
    #[must_use]
    pub fn used(&self) -> Duration {
        self.update(|state| state.used)
    }

    /// The earliest uptime at which the stopwatch can show `limit`. `None` while it stands still below `limit`.
    #[must_use]
    pub fn reaches(&self, limit: Duration) -> Option<Duration> {
        self.update(|state| {
            let left = limit.saturating_sub(state.used);
            let is_running = state.is_started && state.pauses == 0;
            if left.is_zero() || is_running { Some(state.counted_uptime + left) } else { None }
        })
    }

    /// Waits until [`reaches`](Self::reaches) may give an earlier time. Only one caller may wait at a time.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Records that Leasehold has disrupted the work. There are three causes. The work has lost slots of a quota. One
    /// of its calls has waited until its deadline. Or a call or a read has found the database unavailable.
    pub fn note_disruption(&self) {
        self.update(|state| state.is_disrupted = true);
    }

    /// Whether [`note_disruption`](Self::note_disruption) has been called.
    #[must_use]
    pub fn is_disrupted(&self) -> bool {
        self.update(|state| state.is_disrupted)
    }

    pub(crate) fn count_reservations(&self, change: i32) {
        self.update(|state| state.reservations = state.reservations.saturating_add_signed(change));
    }

    pub(crate) fn has_reservations(&self) -> bool {
        self.update(|state| state.reservations > 0)
    }
}

impl fmt::Debug for Stopwatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stopwatch").field(&self.used()).finish()
    }
}

/// Stops a stopwatch, also if its work is dropped or panics.
struct Stop<'a>(&'a Stopwatch);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.update(|state| {
            state.is_started = false;
            state.is_computing = false;
            state.lag = None;
        });
    }
}

/// Keeps a stopwatch paused until it is dropped. See [`Stopwatch::pause`].
#[must_use = "dropping it ends the pause"]
pub struct Pause {
    stopwatch: Stopwatch,
    since: Duration,
}

impl Pause {
    /// How long the pause has lasted.
    #[must_use]
    pub fn length(&self) -> Duration {
        self.stopwatch.0.all.clock.uptime().saturating_sub(self.since)
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.stopwatch.update(|state| state.pauses -= 1);
        self.stopwatch.0.changed.notify_one();
    }
}
