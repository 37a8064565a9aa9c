//! Sheds registrations before the `Leader` sees them, once it does not keep up.
//!
//! A burst is admitted, because one commit stores many registrations. A queue that stays long is not made longer: its last
//! callers would time out, and the work done for them would be wasted.

use leasehold_model::error::Refusal;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The queue is long while this many registrations wait.
const LONG: u64 = 128;
/// How long the queue may be long before new registrations are refused.
const MAX_BURST: Duration = Duration::from_millis(250);

/// Counts the registrations that the leader has not answered. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(super) struct RegistrationQueue(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    waiting: u64,
    long_since: Option<Instant>,
}

/// One registration's place in the queue. The leader keeps it until it answers, even if the caller has left.
#[derive(Debug)]
pub struct Place(RegistrationQueue);

impl RegistrationQueue {
    /// Takes a place, or refuses with `OVERLOADED`, which carries a retry hint.
    pub fn enter(&self) -> Result<Place, Refusal> {
        let mut state = self.state();
        if state.long_since.is_some_and(|since| since.elapsed() >= MAX_BURST) {
            let resource = "registrations waiting".to_owned();
            return Err(Refusal::Overloaded { resource, used: state.waiting, limit: LONG });
        }
        state.waiting += 1;
        if state.waiting == LONG {
            state.long_since = Some(Instant::now());
        }
        Ok(Place(self.clone()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.waiting -= 1;
        if state.waiting < LONG {
            state.long_since = None;
        }
    }
}
