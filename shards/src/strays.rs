//! Tracks *strays*: entries and refusals that were made outside any request's scope.
//!
//! The layer must not let a refusal out for a request that has entered a shard (see `scope`). But a service may pass a
//! request's work to a shared task, whose entries no scope records. So the layer also asks whether there were both a
//! stray entry and a stray refusal while the request ran.

use std::sync::atomic::{AtomicU64, Ordering};

/// When the last stray entry and the last stray refusal were made.
///
/// The "time" is the number of requests that the layer has begun. In a process without the layer it stays 0, so calls
/// only read these fields and never contend for them.
#[derive(Debug, Default)]
pub(crate) struct Strays {
    /// How many requests have begun.
    requests: AtomicU64,
    /// The value of `requests` at the last stray entry.
    last_entry: AtomicU64,
    /// The value of `requests` at the last stray refusal.
    last_refusal: AtomicU64,
}

/// When a request began, as the value of `Strays::requests`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Began(u64);

impl Strays {
    pub(crate) fn begin_request(&self) -> Began {
        Began(self.requests.fetch_add(1, Ordering::SeqCst) + 1)
    }

    #[inline]
    pub(crate) fn note_entry(&self) {
        self.note(&self.last_entry);
    }

    pub(crate) fn note_refusal(&self) {
        self.note(&self.last_refusal);
    }

    /// Whether there have been both a stray entry and a stray refusal since a request `began`.
    pub(crate) fn entered_and_refused_since(&self, Began(began): Began) -> bool {
        [&self.last_entry, &self.last_refusal].iter().all(|last| last.load(Ordering::SeqCst) >= began)
    }

    #[inline]
    fn note(&self, last: &AtomicU64) {
        let now = self.requests.load(Ordering::SeqCst);
        if last.load(Ordering::SeqCst) < now {
            last.fetch_max(now, Ordering::SeqCst);
        }
    }
}
