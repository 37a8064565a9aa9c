//! A gateway's connections beyond `limits.connections`. They are accepted, so that probes are answered when it is full (F4).
//!
//! | request on such a connection | answer |
//! | --- | --- |
//! | `/livez`, `/readyz`, `/metrics` | at once |
//! | any other | once a place is free; 429 if [`MAX_WAITING`] wait already, or at its deadline |
//! | none within [`IDLE`] | the connection is closed |

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// How many connections are accepted beyond the limit.
pub(super) const SPARE: usize = 192;
/// How many requests may wait on them. The other spare connections turn over quickly.
pub(super) const MAX_WAITING: usize = 64;
const IDLE: Duration = Duration::from_secs(1);

/// The places of one listener.
pub(super) struct Places {
    limit: usize,
    free: Arc<Semaphore>,
    queue: Semaphore,
}

impl Places {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, free: Arc::new(Semaphore::new(limit)), queue: Semaphore::new(MAX_WAITING) })
    }
}

/// One connection's place, which it may not have yet.
pub(super) struct Admission {
    places: Arc<Places>,
    place: OnceCell<OwnedSemaphorePermit>,
    /// How many of its requests wait for the place.
    waiting: AtomicUsize,
}

impl Admission {
    pub(super) fn new(places: &Arc<Places>) -> Self {
        let place = OnceCell::new_with(Arc::clone(&places.free).try_acquire_owned().ok());
        Self { places: Arc::clone(places), place, waiting: AtomicUsize::new(0) }
    }

    /// Takes a free place if it has none. Returns whether it has one now.
    pub(super) fn has_place(&self) -> bool {
        let take = || Arc::clone(&self.places.free).try_acquire_owned();
        self.place.initialized() || take().is_ok_and(|place| self.place.set(place).is_ok())
    }

    /// Waits for a place. If too many wait or none comes in time, the error is the limit.
    pub(super) async fn wait(&self, patience: Duration) -> Result<(), usize> {
        let _queued = self.places.queue.try_acquire().map_err(|_| self.places.limit)?;
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        let place = self.place.get_or_try_init(|| Arc::clone(&self.places.free).acquire_owned());
        timeout(patience, place).await.ok().and_then(Result::ok).map(drop).ok_or(self.places.limit)
    }

    /// Resolves when the connection has no place and waits for none.
    pub(super) async fn unused(&self) {
        while !self.has_place() {
            sleep(IDLE).await;
            if self.waiting.load(Ordering::Relaxed) == 0 && !self.has_place() {
                return;
            }
        }
        std::future::pending().await
    }
}

struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
