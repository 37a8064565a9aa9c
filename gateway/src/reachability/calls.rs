//! What callers' requests have shown of one host since its last answer.

use leasehold_model::ShardId;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long calls must have failed before that is reported.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a failure counts if no call follows it.
const REMEMBERED: Duration = Duration::from_secs(30);
/// A caller that waits less than this for an answer says nothing about the host.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct FailedCalls {
    /// Whether there is a streak. A call that is answered takes no lock.
    any: AtomicBool,
    streak: Mutex<Option<Streak>>,
    /// Whether a call was answered since [`Self::take_answered`].
    answered: AtomicBool,
}

struct Streak {
    first: Instant,
    last: Instant,
    why: String,
    /// The one shard whose slowness would explain all of it.
    slow_shard: Option<ShardId>,
}

impl FailedCalls {
    pub(crate) fn answered(&self) {
        if !self.answered.load(Ordering::Relaxed) {
            self.answered.store(true, Ordering::Relaxed);
        }
        self.clear();
    }

    pub(crate) fn not_connected(&self, why: &str) {
        self.add(why, None);
    }

    /// A request for `shard` was sent, and its connection broke.
    pub(crate) fn broken(&self, shard: ShardId, why: &str) {
        self.add(why, Some(shard));
    }

    pub(crate) fn timed_out(&self, shard: ShardId, waited: Duration) {
        if waited >= SHORTEST_WAIT {
            self.add("requests get no answer", Some(shard));
        }
    }

    pub(super) fn take_answered(&self) -> bool {
        self.answered.swap(false, Ordering::Relaxed)
    }

    pub(super) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    pub(super) fn clear(&self) {
        if self.any() {
            let mut streak = self.lock();
            *streak = None;
            self.any.store(false, Ordering::Relaxed);
        }
    }

    /// The last error, if the calls show that the host is unreachable.
    pub(super) fn fault(&self) -> Option<String> {
        let streak = self.any().then(|| self.lock())?;
        let Streak { first, last, why, slow_shard } = streak.as_ref()?;
        (slow_shard.is_none() && *last - *first >= PATIENCE && last.elapsed() < REMEMBERED).then(|| why.clone())
    }

    fn add(&self, why: &str, shard: Option<ShardId>) {
        let (now, mut streak) = (Instant::now(), self.lock());
        let earlier = streak.take().filter(|it| now - it.last < 2 * REMEMBERED);
        let (first, slow_shard) =
            earlier.map_or((now, shard), |it| (it.first, shard.filter(|_| it.slow_shard == shard)));
        *streak = Some(Streak { first, last: now, why: why.to_owned(), slow_shard });
        self.any.store(true, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Streak>> {
        self.streak.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
