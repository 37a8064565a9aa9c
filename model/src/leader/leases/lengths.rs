//! What the store must say of each lease, so that the next leader ends none too early (R6, W1, W5).
//!
//! A length or a list of witnesses is stored before a grant names it. It is taken out once no lease can rest on it.

use super::{Lease, Leases};
use crate::command::Command;
use crate::ids::{ExecutorId, GrantSeq};
use crate::leader::millis;
use crate::state::ClusterState;
use crate::time::{Tick, Ttl};
use crate::witness::{Terms, WitnessedLease};

/// Whether the store has all that a grant with these terms needs.
pub(super) fn covers(state: &ClusterState, id: ExecutorId, terms: &Terms) -> bool {
    state.witness_terms(id).contains(terms)
        && state.executor(id).is_some_and(|row| row.lease_length >= terms.ride_through)
        && state.longest_grant(id) >= Some(terms.lease)
}

/// What is to be stored for one executor.
struct Lengths {
    whole: Ttl,
    witnessed: Option<WitnessedLease>,
    /// When less will do.
    lower_at: Tick,
}

impl Leases {
    /// Takes in what a request says about witnesses. `follows` means that the executor has heard a grant of this leader.
    /// Returns whether a pass has something to store.
    pub fn hear_witness_support(
        &mut self,
        now: Tick,
        (state, id): (&ClusterState, ExecutorId),
        asks_witnesses: bool,
        follows: bool,
    ) -> bool {
        let Some(lease) = self.polls.as_ref().and_then(|_| self.executors.get_mut(id)) else { return false };
        // Decided before the first grant, so that all of this leader's grants fit the same lengths.
        let is_undecided = !lease.is_witnessed && lease.granted == GrantSeq(0);
        if let Some(terms) = self.terms.as_ref().filter(|_| asks_witnesses && is_undecided) {
            (lease.is_witnessed, lease.length) = (true, terms.lease);
        } else if follows && !lease.follows {
            lease.follows = true;
            let ours = self.terms.as_ref().filter(|_| lease.is_witnessed);
            let earlier = state.witness_terms(id).iter().filter(|terms| Some(*terms) != ours);
            if let Some(extension) = earlier.map(|terms| terms.lease).max() {
                // A holder may have passed its last extension on to its application.
                let deadline = lease.deadline().max(now.plus(extension.as_duration()));
                lease.ceiling = ours.map_or(Tick::ZERO, |terms| now.plus(terms.ride_through.as_duration()));
                self.executors.set_deadline(id, deadline);
            }
        } else {
            return false;
        }
        self.review_lengths(state, id)
    }

    /// Has passes look at `id`, if what is stored for it will have to change. Returns whether that is so.
    pub(super) fn review_lengths(&mut self, state: &ClusterState, id: ExecutorId) -> bool {
        let differs = !self.length_changes(Tick::NEVER, state, id).0.is_empty();
        if differs {
            self.unstored.set(id, Tick::ZERO);
        }
        differs
    }

    /// The changes that are due. They are returned again until they are stored.
    pub fn lengths_to_store(&mut self, now: Tick, state: &ClusterState) -> Vec<Command> {
        let mut commands = Vec::new();
        for id in Vec::from_iter(self.unstored.due(now).copied()) {
            match self.length_changes(now, state, id) {
                (changes, _) if !changes.is_empty() => commands.extend(changes),
                (_, Tick::NEVER) => self.unstored.remove(&id),
                (_, lower_at) => self.unstored.set(id, lower_at),
            }
        }
        commands
    }

    /// What to write for `id` at `now`, and when there will be more.
    fn length_changes(&self, now: Tick, state: &ClusterState, id: ExecutorId) -> (Vec<Command>, Tick) {
        let stored = state.witnessed_lease(id);
        let Some((row, lease)) = state.executor(id).zip(self.executors.get(id)) else {
            return (Vec::from_iter(stored.map(|_| Command::SetWitnessedLease(id, None))), Tick::NEVER);
        };
        let Lengths { whole, witnessed, lower_at } = self.lengths(now, lease, row.lease_length, stored);
        let mut commands = Vec::from_iter((whole != row.lease_length).then_some(Command::SetLeaseLength(id, whole)));
        if witnessed.as_ref() != stored {
            commands.push(Command::SetWitnessedLease(id, witnessed));
        }
        (commands, lower_at)
    }

    fn lengths(&self, now: Tick, lease: &Lease, stored_whole: Ttl, stored: Option<&WitnessedLease>) -> Lengths {
        let ours = self.terms_for(lease.is_witnessed);
        let mut lower_at = Tick::NEVER;
        let mut covering = |end: Tick, stored: Ttl, wanted: Ttl| {
            let enough_at = end.minus(wanted.as_duration());
            if stored > wanted && now < enough_at {
                lower_at = lower_at.min(enough_at);
                return stored;
            }
            wanted
        };
        let whole = covering(lease.latest_end(), stored_whole, ours.map_or(self.plain, |terms| terms.ride_through));
        let mut terms = stored.filter(|_| !lease.follows).map(|stored| stored.terms.clone()).unwrap_or_default();
        terms.extend(ours.filter(|ours| !terms.contains(ours)).cloned());
        let witnessed = (!terms.is_empty()).then(|| {
            let stored_grant = stored.and_then(|stored| stored.longest_grant);
            let longest_grant = if lease.follows {
                let left = Ttl::from_ms(millis(lease.deadline().since(now)) + 1).unwrap_or(stored_whole);
                Some(covering(lease.deadline(), stored_grant.unwrap_or(left), lease.length))
            } else {
                stored_grant.map(|stored| stored.max(lease.length))
            };
            WitnessedLease { terms, longest_grant }
        });
        Lengths { whole, witnessed, lower_at }
    }
}
