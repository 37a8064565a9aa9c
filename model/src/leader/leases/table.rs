//! The lease of each executor. A snapshot costs nothing.

use crate::ids::{ExecutorId, GrantSeq};
use crate::time::{Tick, Ttl};
use imbl::{OrdMap, OrdSet};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// What witnesses have said about an executor since its deadline passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Evidence {
    None,
    /// One of them extended its lease at this instant.
    Extended(Tick),
    /// A poll has shown that it has lapsed.
    Lapsed,
}

/// One executor's lease, on the leader's clock.
#[derive(Debug, Clone, Hash)]
pub(in crate::leader) struct Lease {
    /// When all grants have ended (R5). Only [`Table`] changes it, to keep its index.
    deadline: Tick,
    /// When all extensions have ended too. Zero if there can be none.
    pub(super) ceiling: Tick,
    pub(super) evidence: Evidence,
    /// The length that this leader means to grant.
    pub(super) length: Ttl,
    /// Whether this leader means to name its witnesses in the grants.
    pub(super) is_witnessed: bool,
    /// Whether the executor has heard a grant of this leader, and so has dropped the terms of earlier ones.
    pub(super) follows: bool,
    /// Whether the executor says that its copy has lapsed.
    pub(super) reports_lapse: bool,
    /// When it last asked for a grant. Kept only in a cluster with witnesses.
    pub(super) asked_at: Option<Tick>,
    /// The last grant given to it; 0 if none by this leader.
    pub(super) granted: GrantSeq,
    /// The oldest grant that it has not been seen to hear, and when that was given (R46).
    pub(super) unheard: Option<(GrantSeq, Tick)>,
    /// Whether its end was noted: once, however often the store refuses the write that removes it.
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

    /// W3: the one answer to "has this lease ended?".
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

    /// The length of its grants. The executor renews after a third of it.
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

    /// How long a grant has gone unheard.
    pub fn unheard_for(&self, now: Tick) -> Duration {
        self.unheard.map_or(Duration::ZERO, |(_, given)| now.since(given))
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

/// The index follows from the leases.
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

    /// Another deadline voids what witnesses have said.
    pub(super) fn set_deadline(&mut self, id: ExecutorId, deadline: Tick) {
        let Some(lease) = self.by_id.get_mut(&id).filter(|lease| lease.deadline != deadline) else { return };
        self.by_deadline.remove(&(lease.deadline, id));
        self.by_deadline.insert((deadline, id));
        (lease.deadline, lease.evidence, lease.end_noted) = (deadline, Evidence::None, false);
    }

    /// Those whose deadline has passed at `now`, the earliest first.
    pub(super) fn overdue(&self, now: Tick) -> impl Iterator<Item = (ExecutorId, &Lease)> {
        let overdue = self.by_deadline.iter().take_while(move |(deadline, _)| *deadline <= now);
        overdue.filter_map(|(_, id)| Some((*id, self.get(*id)?)))
    }

    pub(super) fn earliest_deadline(&self) -> Tick {
        self.by_deadline.get_min().map_or(Tick::NEVER, |(deadline, _)| *deadline)
    }

    /// The first instant after `now` at which a lease can end by the clock.
    pub fn next_end(&self, now: Tick) -> Tick {
        let later = (now.plus(Duration::from_nanos(1)), ExecutorId::from_u128(0));
        let deadline = self.by_deadline.get_next(&later).map_or(Tick::NEVER, |(deadline, _)| *deadline);
        self.overdue(now).map(|(_, lease)| lease.ceiling).filter(|ceiling| now < *ceiling).fold(deadline, Tick::min)
    }
}
