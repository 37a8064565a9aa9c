//! Keeps the stored lengths of each lease long enough that the next leader ends no lease too early.
//!
//! Deadlines are not stored. A new leader only reads how long each lease may last, and which witnesses may extend it,
//! and waits accordingly. So a longer length or a new list of witnesses is stored before any grant uses it. A shorter
//! length is stored, and an old list removed, only once no running lease depends on the old value.

use super::{Lease, Leases};
use crate::command::Command;
use crate::ids::{ExecutorId, GrantSeq};
use crate::leader::millis;
use crate::state::ClusterState;
use crate::time::{Tick, Ttl};
use crate::witness::{Terms, WitnessedLease};

/// Whether a grant with these terms is safe, because the store already has the terms and lengths that are at least as
/// long.
pub(super) fn covers(state: &ClusterState, id: ExecutorId, terms: &Terms) -> bool {
    state.witness_terms(id).contains(terms)
        && state.executor(id).is_some_and(|row| row.lease_length >= terms.ride_through)
        && state.longest_grant(id) >= Some(terms.lease)
}

/// What is to be stored for one executor.
struct Lengths {
    /// The longest that the lease may last, including extensions by witnesses.
    whole: Ttl,
    witnessed: Option<WitnessedLease>,
    /// When a stored length can next be lowered.
    lower_at: Tick,
}

impl Leases {
    /// Records whether an executor can ask witnesses. `follows` says whether it has received a grant from this leader.
    /// Returns whether a pass has something to store.
    pub fn hear_witness_support(
        &mut self,
        now: Tick,
        state: &ClusterState,
        id: ExecutorId,
        asks_witnesses: bool,
        follows: bool,
    ) -> bool {
        if self.polls.is_none() {
            return false;
        }
        let Some(lease) = self.executors.get_mut(id) else { return false };

        // A lease can become witnessed only before this leader's first grant, so that all its grants have one length.
        let is_undecided = !lease.is_witnessed && lease.granted == GrantSeq(0);
        if asks_witnesses
            && is_undecided
            && let Some(terms) = &self.terms
        {
            lease.is_witnessed = true;
            lease.length = terms.lease;
            return self.review_lengths(state, id);
        }

        if !follows || lease.follows {
            return false;
        }

        // The executor has just switched to this leader, and has dropped the terms of earlier ones.
        lease.follows = true;
        let own_terms = if lease.is_witnessed { self.terms.as_ref() } else { None };
        let earlier_terms = state.witness_terms(id).iter().filter(|terms| Some(*terms) != own_terms);
        if let Some(extension) = earlier_terms.map(|terms| terms.lease).max() {
            // One extension under those terms may still be in use, because `shard-executor hold` may have promised that
            // time to its application.
            let deadline = lease.deadline().max(now.plus(extension.as_duration()));
            lease.ceiling = own_terms.map_or(Tick::ZERO, |terms| now.plus(terms.ride_through.as_duration()));
            self.executors.set_deadline(id, deadline);
        }
        self.review_lengths(state, id)
    }

    /// Marks `id` for the next pass if its stored lengths must change, now or later. Returns whether they must.
    pub(super) fn review_lengths(&mut self, state: &ClusterState, id: ExecutorId) -> bool {
        let (eventual_changes, _) = self.length_changes(Tick::NEVER, state, id);
        let differs = !eventual_changes.is_empty();
        if differs {
            self.unstored.set(id, Tick::ZERO);
        }
        differs
    }

    /// The changes that are due. They are returned again until they are stored.
    pub fn lengths_to_store(&mut self, now: Tick, state: &ClusterState) -> Vec<Command> {
        let mut commands = Vec::new();
        for id in Vec::from_iter(self.unstored.due(now).copied()) {
            let (changes, lower_at) = self.length_changes(now, state, id);
            if !changes.is_empty() {
                commands.extend(changes);
            } else if lower_at == Tick::NEVER {
                self.unstored.remove(&id);
            } else {
                self.unstored.set(id, lower_at);
            }
        }
        commands
    }

    /// What to write for `id` at `now`, and when a stored length can next be lowered.
    fn length_changes(&self, now: Tick, state: &ClusterState, id: ExecutorId) -> (Vec<Command>, Tick) {
        let stored = state.witnessed_lease(id);
        let mut commands = Vec::new();
        let Some((row, lease)) = state.executor(id).zip(self.executors.get(id)) else {
            // The executor is gone, so its witnessed lease is left over.
            if stored.is_some() {
                commands.push(Command::SetWitnessedLease(id, None));
            }
            return (commands, Tick::NEVER);
        };

        let Lengths { whole, witnessed, lower_at } = self.lengths(now, lease, row.lease_length, stored);
        if whole != row.lease_length {
            commands.push(Command::SetLeaseLength(id, whole));
        }
        if witnessed.as_ref() != stored {
            commands.push(Command::SetWitnessedLease(id, witnessed));
        }
        (commands, lower_at)
    }

    /// What should be stored for `lease` at `now`, given what is stored.
    fn lengths(&self, now: Tick, lease: &Lease, stored_whole: Ttl, stored: Option<&WitnessedLease>) -> Lengths {
        let own_terms = self.terms_for(lease.is_witnessed);
        let wanted_whole = own_terms.map_or(self.plain, |terms| terms.ride_through);
        let (whole, mut lower_at) = safe_length(now, lease.latest_end(), stored_whole, wanted_whole);

        // Until the executor follows this leader, it may still use the terms of earlier ones.
        let mut terms = match stored {
            Some(stored) if !lease.follows => stored.terms.clone(),
            Some(_) | None => Vec::new(),
        };
        if let Some(own_terms) = own_terms
            && !terms.contains(own_terms)
        {
            terms.push(own_terms.clone());
        }
        if terms.is_empty() {
            return Lengths { whole, witnessed: None, lower_at };
        }

        let stored_grant = stored.and_then(|stored| stored.longest_grant);
        let longest_grant = if lease.follows {
            let left = Ttl::from_ms(millis(lease.deadline().since(now)) + 1).unwrap_or(stored_whole);
            let (length, lower_grant_at) =
                safe_length(now, lease.deadline(), stored_grant.unwrap_or(left), lease.length);
            lower_at = lower_at.min(lower_grant_at);
            Some(length)
        } else {
            stored_grant.map(|stored| stored.max(lease.length))
        };
        Lengths { whole, witnessed: Some(WitnessedLease { terms, longest_grant }), lower_at }
    }
}

/// The length to store for a lease that runs until `end`, and when that length can be lowered.
///
/// If the `stored` length is longer than the `wanted` one, it stays until the lease has at most `wanted` left to run.
fn safe_length(now: Tick, end: Tick, stored: Ttl, wanted: Ttl) -> (Ttl, Tick) {
    let enough_at = end.minus(wanted.as_duration());
    if stored > wanted && now < enough_at { (stored, enough_at) } else { (wanted, Tick::NEVER) }
}
