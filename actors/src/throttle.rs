//! Keeps a warning that repeats from flooding the log.

use leasehold_model::Tick;
use std::time::Duration;

/// The least time between two warnings.
pub const WARN_EVERY: Duration = Duration::from_secs(10);

/// One kind of warning: the first is logged at once, then at most one every [`WARN_EVERY`].
#[derive(Debug, Default)]
pub struct Throttle {
    warned_at: Option<Tick>,
    suppressed: u64,
}

impl Throttle {
    /// Decides whether a warning at `now` is logged. If so, returns how many were suppressed since the last logged one.
    pub fn admit(&mut self, now: Tick) -> Option<u64> {
        if self.warned_at.is_some_and(|at| now.since(at) < WARN_EVERY) {
            self.suppressed += 1;
            return None;
        }
        self.warned_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Resets the count of suppressed warnings, because the caller has reported them in another line.
    pub const fn told(&mut self) {
        self.suppressed = 0;
    }
}
