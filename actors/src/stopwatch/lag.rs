//! Measures how long the runtime has been too busy to run a timer.
//!
//! A background task sets a short timer again and again, and adds up by how much each one fires late.

use leasehold_model::poison::abort_or_recover;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const TICK: Duration = Duration::from_millis(20);
/// A timer may be this late on an idle runtime.
const TOLERANCE: Duration = Duration::from_millis(3);

/// The runtime's lag. It is measured until this is dropped.
pub(super) struct Lag(Mutex<State>);

struct State {
    /// The sum of the delays of the ticks that have run.
    earlier: Duration,
    /// When the next tick is due.
    due: Instant,
}

impl Lag {
    pub fn start() -> Arc<Self> {
        let state = State { earlier: Duration::ZERO, due: Instant::now() };
        let lag = Arc::new(Self(Mutex::new(state)));

        let weak = Arc::downgrade(&lag);
        tokio::spawn(async move {
            while let Some(due) = weak.upgrade().map(|lag| lag.tick()) {
                sleep_until(due).await;
            }
        });
        lag
    }

    pub fn total(&self) -> Duration {
        self.lock().total()
    }

    /// Records the delay of this tick, and returns when the next one is due.
    fn tick(&self) -> Instant {
        let mut state = self.lock();
        state.earlier = state.total();
        state.due = Instant::now() + TICK;
        state.due
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }
}

impl State {
    /// The lag so far, including that of a tick that is overdue now.
    fn total(&self) -> Duration {
        self.earlier + self.due.elapsed().saturating_sub(TOLERANCE)
    }
}
