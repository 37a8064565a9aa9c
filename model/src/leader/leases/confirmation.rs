//! Makes each grant wait until the store has confirmed that this manager still leads (R7).
//!
//! A replaced leader must not renew leases, because its successor may already be counting them down. A confirmation
//! proves that this leader was not replaced before a request arrived, but only if it begins after that arrival. One
//! confirmation runs at a time, and serves all the requests that were waiting when it began.

use super::Leases;
use crate::ids::ExecutorId;
use crate::leader::{Effect, RequestId};
use crate::time::Tick;

/// A request that waits for a grant.
#[derive(Debug, Clone, Copy, Hash)]
pub(in crate::leader) struct Waiting {
    pub request: RequestId,
    pub executor: ExecutorId,
    pub since: Tick,
    /// The version of the quota catalog that the executor has. `None` if the grant is to say nothing of quotas.
    pub catalog: Option<u64>,
}

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Confirmations {
    /// Requests that wait for a confirmation that has not begun.
    next: Vec<Waiting>,
    /// Requests that the confirmation in flight serves; `None` when there is none.
    running: Option<Vec<Waiting>>,
}

impl Confirmations {
    pub fn iter(&self) -> impl Iterator<Item = &Waiting> {
        self.next.iter().chain(self.running.iter().flatten())
    }
}

impl Leases {
    pub fn await_confirmation(&mut self, now: Tick, waiting: Waiting, out: &mut Vec<Effect>) {
        self.confirmations.next.push(waiting);
        self.confirm(now, out);
    }

    /// Begins a confirmation, unless one is under way.
    pub fn confirm(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.confirmations.running.is_none() {
            self.confirmations.running = Some(std::mem::take(&mut self.confirmations.next));
            if let Some(polls) = &mut self.polls {
                polls.confirmation_began(now);
            }
            out.push(Effect::Confirm);
        }
    }

    /// Begins a confirmation if a request waits for one, and none is under way.
    pub fn confirm_if_awaited(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if !self.confirmations.next.is_empty() {
            self.confirm(now, out);
        }
    }

    /// Records that the store has answered. Returns the requests that its answer decides.
    pub fn end_confirmation(&mut self, now: Tick) -> Vec<Waiting> {
        if let Some(polls) = &mut self.polls {
            polls.confirmation_ended(now);
        }
        self.confirmations.running.take().unwrap_or_default()
    }
}
