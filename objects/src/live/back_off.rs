//! Delays the next instance of a key whose instances fail, because stock clients return at once.

use crate::lock;
use hashlink::LinkedHashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(250);
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// A key's failures are forgotten this long after the last of them.
pub(crate) const REMEMBER_FAILURES: Duration = Duration::from_secs(30);
/// Beyond this many failing keys, those whose last failure is the oldest are forgotten sooner.
pub(crate) const MAX_KEYS: usize = 10_000;

struct Failures {
    count: u32,
    last: Instant,
}

/// The failures of each key. The key whose last failure is the oldest comes first.
#[derive(Default)]
pub(super) struct BackOff(Mutex<LinkedHashMap<Arc<str>, Failures>>);

impl BackOff {
    /// How long the next instance of `key` must wait before it loads.
    pub fn pause_of(&self, key: &str) -> Duration {
        let failures = self.recent_failures();
        let Some(Failures { count, last }) = failures.get(key) else { return Duration::ZERO };
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(count - 1)).min(LONGEST_PAUSE);
        pause.saturating_sub(last.elapsed())
    }

    pub fn note_failure(&self, key: &str) {
        let mut failures = self.recent_failures();
        let earlier = failures.remove(key).map_or(0, |it| it.count);
        failures.insert(key.into(), Failures { count: earlier.saturating_add(1), last: Instant::now() });
        if failures.len() > MAX_KEYS {
            failures.pop_front();
        }
    }

    fn recent_failures(&self) -> MutexGuard<'_, LinkedHashMap<Arc<str>, Failures>> {
        let mut failures = lock(&self.0);
        while failures.front().is_some_and(|(_, it)| it.last.elapsed() >= REMEMBER_FAILURES) {
            failures.pop_front();
        }
        failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn beyond_the_bound_of_failing_keys_the_one_that_failed_first_is_forgotten() {
        let back_off = BackOff::default();
        for key in 0..=MAX_KEYS {
            back_off.note_failure(&key.to_string());
        }
        assert_eq!(["0", "1"].map(|key| back_off.pause_of(key)), [Duration::ZERO, FIRST_PAUSE]);
    }
}
