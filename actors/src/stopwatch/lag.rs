//! How long the runtime has been too busy to run a timer.

use leasehold_model::poison::abort_or_recover;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const TICK: Duration = Duration::from_millis(20);
/// A timer may be this late on an idle runtime.
const TOLERANCE: Duration = Duration::from_millis(3);

/// The lag of earlier ticks, and when the next one is due. It ticks until it is dropped.
pub(super) struct Lag(Mutex<(Duration, Instant)>);

impl Lag {
    pub fn start() -> Arc<Self> {
        let lag = Arc::new(Self(Mutex::new((Duration::ZERO, Instant::now()))));
        let weak = Arc::downgrade(&lag);
        tokio::spawn(async move {
            while let Some(due) = weak.upgrade().map(|lag| lag.tick()) {
                sleep_until(due).await;
            }
        });
        lag
    }

    pub fn total(&self) -> Duration {
        total(*self.lock())
    }

    fn tick(&self) -> Instant {
        let mut state = self.lock();
        *state = (total(*state), Instant::now() + TICK);
        state.1
    }

    fn lock(&self) -> MutexGuard<'_, (Duration, Instant)> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }
}

fn total((earlier, due): (Duration, Instant)) -> Duration {
    earlier + due.elapsed().saturating_sub(TOLERANCE)
}
