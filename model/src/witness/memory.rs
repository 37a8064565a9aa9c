//! What one witness remembers.

use super::{ExtensionRequest, MAX_LEASE, Poll, Silence};
use crate::error::Refusal;
use crate::ids::{Address, InvalidValue, LeaseKeyHash};
use crate::leader::millis;
use crate::report::span;
use crate::time::Tick;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The most executors that a witness remembers. It refuses further ones.
const MAX_EXECUTORS: usize = 262_144;
/// An executor is forgotten after this silence, which is enough to end any lease.
const RETENTION: Duration = MAX_LEASE.saturating_mul(2);

#[derive(Debug, Clone, Copy, Hash, Default)]
struct Entry {
    extended_at: Tick,
    extended_until: Tick,
    rides_until: Tick,
    refused_until: Tick,
}

/// One witness. Its clock must not run on while the machine sleeps.
#[derive(Debug, Clone, Hash)]
pub struct Witness {
    address: Address,
    /// An executor without an entry may have been answered up to this instant.
    remembers_since: Tick,
    executors: BTreeMap<LeaseKeyHash, Entry>,
}

/// The executors whose leases rest on witnesses (W8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RidingThrough {
    /// How many.
    pub executors: usize,
    /// When the first of them stops serving, unless a leader grants.
    pub left: Duration,
}

impl fmt::Display for RidingThrough {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, left) = (self.executors, span(millis(self.left)));
        let subject = if count == 1 { "executor is" } else { "executors are" };
        write!(f, "{count} {subject} riding through on witnesses, and can serve for another {left} without a leader")
    }
}

impl Witness {
    /// W4: a witness that starts counts everybody as just answered, because its predecessor may have done that.
    #[must_use]
    pub const fn start(address: Address, now: Tick) -> Self {
        Self { address, remembers_since: now, executors: BTreeMap::new() }
    }

    /// Whether it extends the lease of the executor whose key has this hash.
    ///
    /// # Errors
    /// If the request is for another witness.
    pub fn extend(&mut self, now: Tick, request: &ExtensionRequest, key_hash: LeaseKeyHash) -> Result<bool, Refusal> {
        self.check_address(&request.witness)?;
        self.forget_old_entries(now);
        if self.executors.len() >= MAX_EXECUTORS && !self.executors.contains_key(&key_hash) {
            return Ok(false);
        }
        let entry = self.executors.entry(key_hash).or_default();
        if now < entry.refused_until {
            return Ok(false);
        }
        entry.extended_at = now;
        entry.rides_until = now.plus(request.ride_through_left);
        entry.extended_until = now.plus(request.lease.as_duration()).min(entry.rides_until);
        Ok(true)
    }

    /// Answers the leader, and refuses from now on whom it names.
    ///
    /// # Errors
    /// If the poll is for another witness.
    pub fn poll(&mut self, now: Tick, poll: &Poll) -> Result<Vec<Silence>, Refusal> {
        self.check_address(&poll.witness)?;
        // One without an entry is answered once more, and refused after the next poll.
        for key_hash in &poll.refuse {
            if let Some(entry) = self.executors.get_mut(key_hash) {
                entry.refused_until = now.plus(poll.refuse_for.as_duration());
            }
        }
        let silence = |key_hash| {
            let extended_at = self.executors.get(key_hash).map(|entry| entry.extended_at);
            Silence {
                span: now.since(extended_at.unwrap_or(self.remembers_since)),
                after_extension: extended_at.is_some(),
            }
        };
        Ok(poll.executors.iter().map(silence).collect())
    }

    /// The executors whose last extension still runs, if there are any.
    #[must_use]
    pub fn riding_through(&self, now: Tick) -> Option<RidingThrough> {
        let extended = || self.executors.values().filter(|entry| now < entry.extended_until);
        let first_end = extended().map(|entry| entry.rides_until).min()?;
        Some(RidingThrough { executors: extended().count(), left: first_end.since(now) })
    }

    /// A process that answered under two addresses would be counted twice.
    fn check_address(&self, asked: &Address) -> Result<(), Refusal> {
        if *asked == self.address {
            return Ok(());
        }
        let accepted = format!("{}, this manager's leadership.address; correct witness.managers", self.address);
        Err(Refusal::InvalidField(InvalidValue::new("witness", asked, accepted)))
    }

    fn forget_old_entries(&mut self, now: Tick) {
        if now.since(self.remembers_since) >= RETENTION * 2 {
            self.remembers_since = now.minus(RETENTION);
            self.executors.retain(|_, entry| entry.extended_at > self.remembers_since);
        }
    }
}
