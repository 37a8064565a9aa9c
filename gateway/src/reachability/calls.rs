//! Decides from callers' requests whether a host is unreachable.
//!
//! The calls that have failed since the host's last answer form a *streak*. A streak that lasts long enough is
//! reported, unless one slow shard would explain all of it.

use leasehold_model::ShardId;
use leasehold_model::reachability::NO_ANSWERS;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long calls must have failed before that is reported.
const PATIENCE: Duration = Duration::from_secs(2);
/// A streak is reported only until this long after its latest failure.
const REMEMBERED: Duration = Duration::from_secs(30);
/// A call that times out in less than this is ignored, because so short a wait proves nothing about the host.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);

/// How a call has failed.
#[derive(Clone, Copy)]
pub(crate) enum FailedCall<'a> {
    /// It got no connection, for this reason.
    NotConnected(&'a str),
    /// It was sent, and its connection broke.
    Broken(ShardId, &'a str),
    /// It got no answer in this time, which is at least the gateway's own limit.
    Hung(ShardId, Duration),
    /// It got no answer in this time, which is shorter.
    TimedOut(ShardId, Duration),
}

#[derive(Default)]
pub(crate) struct FailedCalls {
    /// Whether there is a streak. With this flag, a successful call usually need not lock `streak`.
    any: AtomicBool,
    streak: Mutex<Option<Streak>>,
}

struct Streak {
    /// When the first of its calls failed.
    first: Instant,
    /// When the latest of its calls failed.
    last: Instant,
    why: String,
    /// Set if all calls of the streak got a connection and were for this one shard. The fault may then be the shard's
    /// and not the host's.
    slow_shard: Option<ShardId>,
    /// Whether its latest call has [hung](FailedCall::Hung).
    hangs: bool,
}

impl FailedCalls {
    fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Whether the latest call of the streak has [hung](FailedCall::Hung).
    pub(super) fn hang(&self) -> bool {
        self.any() && self.lock().as_ref().is_some_and(|it| it.hangs)
    }

    /// Ends the streak, because the host has answered a call, or a probe has shown that it can be reached again.
    pub(crate) fn clear(&self) {
        if self.any() {
            let mut streak = self.lock();
            *streak = None;
            self.any.store(false, Ordering::Relaxed);
        }
    }

    /// The last error, if the calls show that the host is unreachable.
    pub(super) fn fault(&self) -> Option<String> {
        if !self.any() {
            return None;
        }

        let streak = self.lock();
        let Streak { first, last, why, slow_shard, .. } = streak.as_ref()?;
        let has_lasted = *last - *first >= PATIENCE;
        let is_recent = last.elapsed() < REMEMBERED;
        if slow_shard.is_none() && has_lasted && is_recent { Some(why.clone()) } else { None }
    }

    /// Extends the streak by a failed call, or begins one. Returns whether the call counts.
    pub(crate) fn add(&self, failure: FailedCall<'_>) -> bool {
        let (why, shard) = match failure {
            FailedCall::NotConnected(why) => (why, None),
            FailedCall::Broken(shard, why) => (why, Some(shard)),
            FailedCall::Hung(_, waited) | FailedCall::TimedOut(_, waited) if waited < SHORTEST_WAIT => return false,
            FailedCall::Hung(shard, _) | FailedCall::TimedOut(shard, _) => (NO_ANSWERS, Some(shard)),
        };

        let now = Instant::now();
        let mut streak = self.lock();

        let earlier = streak.take().filter(|it| now - it.last < 2 * REMEMBERED);
        let first = earlier.as_ref().map_or(now, |it| it.first);
        let is_same_shard = earlier.is_none_or(|it| it.slow_shard == shard);
        let slow_shard = if is_same_shard { shard } else { None };

        let hangs = matches!(failure, FailedCall::Hung(..));
        *streak = Some(Streak { first, last: now, why: why.to_owned(), slow_shard, hangs });
        self.any.store(true, Ordering::Relaxed);
        true
    }

    fn lock(&self) -> MutexGuard<'_, Option<Streak>> {
        self.streak.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
