//! Limits how long a batch of commits waits for a lock that it cannot skip.
//!
//! All later commits wait behind that batch. So after one wait has timed out, the next ones are cut short for a while.

use leasehold_model::poison::abort_or_recover;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The usual wait, which is enough for a short transaction to end.
const USUAL: Duration = Duration::from_millis(100);
/// The shortest `lock_timeout` that PostgreSQL accepts.
const SHORT: Duration = Duration::from_millis(1);
/// How long waits stay short after a usual one has timed out. So a long transaction blocks commits for only about 100
/// ms in every 2 s.
const SHORT_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct LockWaits {
    short_until: Mutex<Option<Instant>>,
}

impl LockWaits {
    /// The next statement's `lock_timeout`.
    pub fn limit(&self) -> Duration {
        let short_until = *self.short_until.lock().unwrap_or_else(abort_or_recover);
        if short_until.is_some_and(|until| Instant::now() < until) { SHORT } else { USUAL }
    }

    /// Notes that a wait of `limit` has timed out.
    ///
    /// The timeout of a short wait does not extend the time of short waits. If it did, a row that many short
    /// transactions lock in turn might never be written.
    pub fn note_timeout(&self, limit: Duration) {
        if limit == USUAL {
            *self.short_until.lock().unwrap_or_else(abort_or_recover) = Some(Instant::now() + SHORT_FOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_are_short_after_a_timeout_but_never_for_good() {
        let waits = LockWaits::default();
        for expected in [USUAL, SHORT, USUAL, SHORT] {
            assert_eq!(waits.limit(), expected);
            waits.note_timeout(expected);
            tokio::time::advance(SHORT_FOR / 2).await;
        }
    }
}
