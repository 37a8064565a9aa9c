//! Entries and refusals that belong to no request's scope. A shared task may have made them for a request (F1).

use std::sync::atomic::{AtomicU64, Ordering};

/// Time is counted in requests, so that calls in a process without the layer write to no shared memory.
#[derive(Debug, Default)]
pub(crate) struct Strays {
    requests: AtomicU64,
    last_entry: AtomicU64,
    last_refusal: AtomicU64,
}

/// When a request began.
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

    /// Whether such work has entered a shard and was refused one since a request `began`.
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
