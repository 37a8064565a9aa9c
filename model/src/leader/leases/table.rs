//! The lease of each executor, indexed by deadline.
//!
//! A lease has two ends. Its *deadline* is when the leader's grants run out. Witnesses may extend it beyond that, but
//! never beyond its *ceiling*. Between the two, it ends only if a poll of the witnesses shows that it has lapsed.
//!
//! The maps are persistent, so a snapshot costs nothing.

use crate::ids::{ExecutorId, GrantSeq};
use crate::time::{Tick, Ttl};
use imbl::{OrdMap, OrdSet};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// What witnesses have said about an executor since its deadline passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Evidence {
    None,
    /// A witness extended the lease at this instant.
    Extended(Tick),
    /// A poll has shown that the lease has lapsed.
    Lapsed,
}

/// One executor's lease, on the leader's clock.
#[derive(Debug, Clone, Hash)]
pub(in crate::leader) struct Lease {
    /// When all grants have ended. Only [`Table`] changes this, because it keeps an index of it.
    deadline: Tick,
    /// When all extensions by witnesses have ended too. Zero if there can be none.
    pub(super) ceiling: Tick,
    pub(super) evidence: Evidence,
    /// The length that this leader means to grant.
    pub(super) length: Ttl,
    /// Whether this leader means to name its witnesses in the grants.
    pub(super) is_witnessed: bool,
    /// Whether the executor has heard a grant of this leader, and so has dropped the terms of earlier ones.
    pub(super) follows: bool,
    /// Whether the executor says that the lease has lapsed by its own clock.
    pub(super) reports_lapse: bool,
    /// When the executor last renewed. Kept only in a cluster with witnesses.
    pub(super) asked_at: Option<Tick>,
    /// The number of the last grant. Zero if this leader has given none.
    pub(super) granted: GrantSeq,
    /// The oldest grant that the executor has not acknowledged, and when it was given.
    pub(super) unheard: Option<(GrantSeq, Tick)>,
    /// Whether the end of the lease has been logged. That happens once, even if removing the executor takes several
    /// writes.
    pub(super) end_noted: bool,
}

impl Lease {
    pub(super) const fn new(length: Ttl, deadline: Tick) -> Self {
        Self {
            deadline,
            ceiling: Tick::ZERO,
            evidence: Evidence::None,
            length,
            is_witnessed: false,
            follows: false,
            reports_lapse: false,
            asked_at: None,
            granted: GrantSeq(0),
            unheard: None,
            end_noted: false,
        }
    }

    /// Whether the lease has ended (W3). No other code decides that.
    pub fn has_ended(&self, now: Tick) -> bool {
        self.deadline <= now && (self.ceiling <= now || self.evidence == Evidence::Lapsed)
    }

    /// When its grants end. Witnesses may extend it beyond that.
    pub const fn deadline(&self) -> Tick {
        self.deadline
    }

    /// When it ends at the latest, unless it is renewed.
    pub fn latest_end(&self) -> Tick {
        self.deadline.max(self.ceiling)
    }

    /// The length of its grants. The executor renews within a third of it.
    pub const fn length(&self) -> Duration {
        self.length.as_duration()
    }

    /// Whether its grants have ended, and a witness has extended it lately.
    pub fn is_riding_through(&self, now: Tick) -> bool {
        matches!(self.evidence, Evidence::Extended(at) if now.since(at) < self.length()) && !self.has_ended(now)
    }

    /// Whether this leader has granted it more than once.
    pub fn was_renewed(&self) -> bool {
        self.granted > GrantSeq(1)
    }

    /// The age of the oldest grant that the executor has not acknowledged. Zero if there is none.
    pub fn unheard_for(&self, now: Tick) -> Duration {
        self.unheard.map_or(Duration::ZERO, |(_, given)| now.since(given))
    }

    /// Treats the oldest unacknowledged grant as given at `now`, so that `unheard_for` starts again at zero.
    pub(super) fn restart_unheard(&mut self, now: Tick) {
        if let Some((_, given)) = &mut self.unheard {
            *given = now;
        }
    }

    /// Whether the executor has asked again without having heard a grant.
    pub fn missed_a_grant(&self) -> bool {
        self.unheard.is_some_and(|(seq, _)| self.granted > seq)
    }
}

/// One lease for each stored executor.
#[derive(Debug, Clone, Default)]
pub(in crate::leader) struct Table {
    by_id: OrdMap<ExecutorId, Lease>,
    by_deadline: OrdSet<(Tick, ExecutorId)>,
}

/// The index is derived from the leases, so it is not hashed.
impl Hash for Table {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.by_id.len(), &self.by_id).hash(state);
    }
}

impl Table {
    pub fn get(&self, id: ExecutorId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: ExecutorId) -> Option<&mut Lease> {
        self.by_id.get_mut(&id)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Lease> {
        self.by_id.values()
    }

    pub(super) fn add(&mut self, id: ExecutorId, lease: Lease) {
        self.by_deadline.insert((lease.deadline, id));
        self.by_id.insert(id, lease);
    }

    pub(super) fn remove(&mut self, id: ExecutorId) {
        if let Some(lease) = self.by_id.remove(&id) {
            self.by_deadline.remove(&(lease.deadline, id));
        }
    }

    /// Changes a deadline. What witnesses have said was about the old one, so it is dropped.
    pub(super) fn set_deadline(&mut self, id: ExecutorId, deadline: Tick) {
        let Some(lease) = self.by_id.get_mut(&id).filter(|lease| lease.deadline != deadline) else { return };
        self.by_deadline.remove(&(lease.deadline, id));
        self.by_deadline.insert((deadline, id));
        lease.deadline = deadline;
        lease.evidence = Evidence::None;
        lease.end_noted = false;
    }

    /// The leases whose deadline has passed at `now`, the earliest first.
    pub(super) fn overdue(&self, now: Tick) -> impl Iterator<Item = (ExecutorId, &Lease)> {
        let overdue = self.by_deadline.iter().take_while(move |(deadline, _)| *deadline <= now);
        overdue.filter_map(|(_, id)| Some((*id, self.get(*id)?)))
    }

    pub(super) fn earliest_deadline(&self) -> Tick {
        self.by_deadline.get_min().map_or(Tick::NEVER, |(deadline, _)| *deadline)
    }

    /// The first instant after `now` at which a lease can end by the clock.
    pub fn next_end(&self, now: Tick) -> Tick {
        let first_later_key = (now.plus(Duration::from_nanos(1)), ExecutorId::from_u128(0));
        let next_deadline = self.by_deadline.get_next(&first_later_key).map_or(Tick::NEVER, |(deadline, _)| *deadline);
        let ceilings = self.overdue(now).map(|(_, lease)| lease.ceiling);
        ceilings.filter(|ceiling| now < *ceiling).fold(next_deadline, Tick::min)
    }
}
