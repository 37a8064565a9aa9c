//! Measures the time that a task uses itself, which is what its timeout limits (J12).
//!
//! | While the work | Its stopwatch |
//! | --- | --- |
//! | computes | runs |
//! | waits for Leasehold: for an owner, the database or a quota | stands still |
//! | waits for anything else | runs, unless other work keeps the runtime from waking it |
//!
//! A method that a task calls has a stopwatch too, whose time is added to the task's. So is the time that an application in
//! another language reports. Quotas and objects find the stopwatch of their caller by [`Stopwatch::current`].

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
    /// It is measured only while a stopwatch needs it.
    lag: Mutex<Weak<Lag>>,
}

impl Stopwatches {
    /// They all read `clock`.
    pub fn new(clock: Arc<dyn Uptime>) -> Arc<Self> {
        Arc::new(Self { clock, lag: Mutex::default() })
    }

    /// One that has not started.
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

/// See the module. Clones share everything.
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
    /// The uptime and the lag up to which `used` is counted.
    counted: (Duration, Duration),
    lag: Option<Arc<Lag>>,
    is_started: bool,
    is_computing: bool,
    pauses: u32,
    reservations: u32,
    is_disrupted: bool,
}

impl Stopwatch {
    /// That of the task or the method that is running, if it has one.
    #[must_use]
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Counts the time up to now, and then applies `change`.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *self.0.state.lock().unwrap_or_else(abort_or_recover);
        let now = (self.0.all.clock.uptime(), state.lag.as_ref().map_or(Duration::ZERO, |it| it.total()));
        let (passed, lag) = (now.0.saturating_sub(state.counted.0), now.1.saturating_sub(state.counted.1));
        if state.is_computing {
            state.used = state.used.saturating_add(passed);
        } else if state.is_started && state.pauses == 0 {
            state.used = state.used.saturating_add(passed.saturating_sub(lag));
        }
        state.counted = now;
        change(state)
    }

    /// Starts it for work that runs elsewhere, and reports no time.
    pub fn start(&self) {
        self.update(|state| state.is_started = true);
        self.0.changed.notify_one();
    }

    /// Measures `work`, for which it is the current stopwatch.
    pub async fn time<T>(&self, work: impl Future<Output = T>) -> T {
        let lag = (!self.0.all.clock.is_stopped()).then(|| self.0.all.lag());
        self.update(|state| state.lag = lag);
        self.start();
        let (_stop, mut work) = (Stop(self), pin!(CURRENT.scope(self.clone(), work)));
        std::future::poll_fn(|context| {
            self.update(|state| state.is_computing = true);
            let polled = work.as_mut().poll(context);
            self.update(|state| state.is_computing = false);
            polled
        })
        .await
    }

    /// Makes it the current stopwatch for `request`, which is made for work that runs elsewhere.
    pub fn scope<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, request)
    }

    /// The work waits for Leasehold until the result is dropped.
    pub fn pause(&self) -> Pause {
        self.update(|state| {
            state.pauses += 1;
            Pause { stopwatch: self.clone(), since: state.counted.0 }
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

    /// The earliest uptime at which it shows `limit`. `None` while it stands still below that.
    #[must_use]
    pub fn reaches(&self, limit: Duration) -> Option<Duration> {
        self.update(|state| {
            let left = limit.saturating_sub(state.used);
            (left.is_zero() || (state.is_started && state.pauses == 0)).then(|| state.counted.0 + left)
        })
    }

    /// Waits until [`reaches`](Self::reaches) may give an earlier time. For one caller at a time.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Leasehold has failed the work: it has lost slots of a quota, a call has waited until its deadline, or a call or a
    /// read has found the database unavailable.
    pub fn note_disruption(&self) {
        self.update(|state| state.is_disrupted = true);
    }

    /// See [`note_disruption`](Self::note_disruption).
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
        self.0.update(|state| (state.is_started, state.is_computing, state.lag) = (false, false, None));
    }
}

/// See [`Stopwatch::pause`].
#[must_use = "dropping it ends the pause"]
pub struct Pause {
    stopwatch: Stopwatch,
    since: Duration,
}

impl Pause {
    /// How long it has lasted.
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
