//! Bounds the rate of log lines that callers can cause. Without a bound, strangers could fill the disk.

use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);

/// Allows a number of lines in each minute, and counts the others.
#[derive(Debug, Default)]
pub struct LogBudget<const LINES_PER_MINUTE: u32> {
    since: Option<Instant>,
    logged: u32,
    skipped: u64,
}

impl<const LINES_PER_MINUTE: u32> LogBudget<LINES_PER_MINUTE> {
    /// If a line may be written, returns the number of lines that were skipped before it.
    pub fn take(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now - since >= WINDOW) {
            self.since = Some(now);
            self.logged = 0;
        }
        if self.logged == LINES_PER_MINUTE {
            self.skipped += 1;
            return None;
        }

        self.logged += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_beyond_the_bound_are_counted_in_the_next_line() {
        let mut budget = LogBudget::<600>::default();
        let now = Instant::now();
        assert_eq!((0..607).filter_map(|_| budget.take(now)).count(), 600);
        assert_eq!([budget.take(now + WINDOW), budget.take(now + WINDOW)], [Some(7), Some(0)]);
    }
}
