//! Sheds registrations before the `Leader` sees them, when the `Leader` cannot keep up.
//!
//! A long queue is fine while it moves: one commit stores many registrations, and a slow disk needs large groups. But once
//! the oldest has waited for long, new ones are refused. They would time out, and the work done for them would be wasted.

use leasehold_model::error::Refusal;
use leasehold_model::poison::abort_or_recover;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// No registration is refused while fewer than this many wait.
const LONG: usize = 128;
/// How long the oldest may have waited before new ones are refused: a fifth of an attempt's usual deadline.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Counts the registrations that the leader has not answered. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(super) struct RegistrationQueue(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// When each waiting registration arrived, by its number in the order of arrival.
    waiting: BTreeMap<u64, Instant>,
    next_number: u64,
}

/// One registration's place in the queue. The leader keeps it until it answers, even if the caller has left.
#[derive(Debug)]
pub struct Place(RegistrationQueue, u64);

impl RegistrationQueue {
    /// Takes a place, or refuses with `OVERLOADED`, which carries a retry hint.
    pub fn enter(&self) -> Result<Place, Refusal> {
        let mut state = self.state();
        let is_slow = state.waiting.first_key_value().is_some_and(|(_, since)| since.elapsed() >= MAX_WAIT);
        if is_slow && state.waiting.len() >= LONG {
            let resource = "registrations waiting".to_owned();
            return Err(Refusal::Overloaded { resource, used: state.waiting.len() as u64, limit: LONG as u64 });
        }

        let number = state.next_number;
        state.next_number += 1;
        state.waiting.insert(number, Instant::now());
        Ok(Place(self.clone(), number))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.state().waiting.remove(&self.1);
    }
}
