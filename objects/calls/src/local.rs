//! Calls that an application queues by itself, because it owns their object.
//!
//! Such a *local call* would otherwise travel to the holder and back before its method runs. This crate first hears of
//! it in its commit, and stores its outcome under an id like that of any call. If that first attempt gives no result, the
//! application hands the call over as [`Tried`]. The client then goes on as after an attempt of its own.

use crate::metrics::{MethodRun, Origin, RunTimes};
use crate::owner::Owner;
use crate::wire::{CLOCK_MARGIN, margin};
use leasehold_objects_storage::{Error, ObjectId, unix_ms};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Identifies a call in all its attempts, so that it takes effect once.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CallId {
    pub(crate) random: Arc<str>,
    /// In Unix milliseconds. Until then its outcome is kept, and afterwards no commit may store one.
    pub(crate) expires: i64,
}

impl CallId {
    /// A new id, for a call whose last attempt begins within `timeout`.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        let random = format!("{:032x}", rand::random::<u128>()).into();
        Self { random, expires: unix_ms(SystemTime::now() + timeout + CLOCK_MARGIN) }
    }
}

/// The first attempt of a local call.
#[derive(Debug, Clone)]
pub struct LocalRun {
    /// The method's name.
    pub method: Arc<str>,
    /// The whole time that the call may take.
    pub timeout: Duration,
    /// When the call was made.
    pub called: Instant,
    /// When its method began, if it has.
    pub began: Option<Instant>,
}

impl LocalRun {
    /// The time that is left for further attempts. A call that was withdrawn for its deadline has none.
    pub(crate) fn time_left(&self) -> Duration {
        let left = self.timeout.saturating_sub(self.called.elapsed());
        if left > margin(self.timeout) { left } else { Duration::ZERO }
    }
}

/// A local call whose first attempt has ended.
#[derive(Debug, Clone)]
pub struct Tried {
    /// That attempt.
    pub run: LocalRun,
    /// Its outcome as JSON text, or why it has none.
    pub ended: Result<Arc<str>, Error>,
    /// The id under which a commit may have stored its outcome.
    pub id: Option<CallId>,
}

impl Owner {
    /// Counts the first attempt of a local call among the runs of its method.
    pub(crate) fn count_local_run(&self, object: &ObjectId, run: &LocalRun, ended: Result<&str, &Error>) {
        let times = RunTimes {
            wait: run.began.map(|began| began - run.called),
            duration: run.began.unwrap_or(run.called).elapsed(),
            is_overdue: run.time_left().is_zero(),
        };
        let counted = MethodRun { object, method: &run.method, origin: Origin::Call, process: self.shards.name() };
        self.metrics.methods.count(&counted, ended, times);
    }
}

#[cfg(test)]
mod tests {
    use super::LocalRun;
    use std::time::Duration;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn m2_a_local_call_may_be_repeated_until_the_last_tenth_of_its_timeout_or_250_ms() {
        for (timeout_ms, age_ms, left_ms) in
            [(400, 210, 190), (400, 360, 0), (30_000, 29_700, 300), (30_000, 29_750, 0)]
        {
            let timeout = Duration::from_millis(timeout_ms);
            let run = LocalRun { method: "add".into(), timeout, called: Instant::now(), began: None };
            tokio::time::advance(Duration::from_millis(age_ms)).await;
            assert_eq!(run.time_left(), Duration::from_millis(left_ms), "after {age_ms} of {timeout_ms} ms");
        }
    }
}
