//! Exponential back-off for retry loops. The caller passes in the random numbers, so these functions are deterministic.

use std::time::Duration;

/// `first`, doubled `times` times, and at most `longest`.
#[must_use]
pub fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}

/// A pause between half of `step` and all of it. A `jitter` of 0.0 gives the half, and 1.0 the whole.
#[must_use]
pub fn jittered(step: Duration, jitter: f64) -> Duration {
    step / 2 + (step / 2).mul_f64(jitter.clamp(0.0, 1.0))
}

/// The pauses of a retry loop: [`doubled`] after each failure, and [`jittered`].
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    /// Pauses from `first` up to `longest`.
    #[must_use]
    pub fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest: longest.max(first), failures: 0 }
    }

    /// The next pause; `jitter` in `0.0..=1.0` places it between half of the step and the whole.
    pub fn next(&mut self, jitter: f64) -> Duration {
        let step = doubled(self.first, self.failures, self.longest);
        self.failures = self.failures.saturating_add(1);
        jittered(step, jitter)
    }

    /// Starts over after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_start_over_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(150));
        let pauses: Vec<u128> = (0..4).map(|_| backoff.next(1.0).as_millis()).collect();
        assert_eq!(pauses, [50, 100, 150, 150]);
        backoff.reset();
        assert_eq!(backoff.next(0.0), Duration::from_millis(25));
    }

    #[test]
    fn doubling_never_overflows() {
        let second = Duration::from_secs(1);
        assert_eq!(doubled(Duration::from_millis(1), u32::MAX, second), second);
        assert_eq!(doubled(Duration::MAX, u32::MAX, second), second);
    }
}
