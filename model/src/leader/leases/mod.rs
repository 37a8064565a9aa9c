//! The leases that a leader has granted to executors and gateways.
//!
//! A shard may be taken from its owner only after the owner's lease has ended. So the leader's deadline for a lease
//! must never be earlier than the executor's own. Deadlines are kept only here, in memory, so a renewal needs no write.
//! Only this module changes deadlines. The rest of the leader asks it for grants, and for the executors whose lease has
//! ended.
//!
//! A *plain* lease ends at its deadline. A *witnessed* lease is one that witnesses may extend beyond that, under the
//! *terms* that its grant names. An executor that lives on such extensions *rides through*.

mod confirmation;
mod gateways;
mod lengths;
mod polls;
mod table;

pub(super) use confirmation::Waiting;
pub(super) use gateways::{GatewayLease, GatewayLeases};
pub use polls::PollId;
pub(super) use table::{Lease, Table};

use super::standstill::Pause;
use super::{Effect, Note, RequestId, Settings};
use crate::deadlines::Deadlines;
use crate::ids::{ExecutorId, GrantSeq};
use crate::lease::granter_deadline;
use crate::state::ClusterState;
use crate::time::{Tick, Ttl};
use crate::witness::{Terms, Witnessing};
use confirmation::Confirmations;
use polls::Polls;
use std::collections::{BTreeMap, BTreeSet};

/// A lease that was granted.
pub(super) struct Granted {
    pub ttl: Ttl,
    pub seq: GrantSeq,
    pub witnessing: Witnessing,
    pub deadline: Tick,
}

/// Why a lease was not granted.
pub(super) enum Withheld {
    Unknown,
    Superseded,
    /// The request waits for the outcome of the write that reaps its executor.
    Reaping,
    /// The executor has not been receiving its grants.
    Unheard,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Leases {
    /// The length of a lease without witnesses.
    plain: Ttl,
    /// The terms of the witnessed leases that this leader grants. `None` if it has no witnesses.
    terms: Option<Terms>,
    executors: Table,
    gateways: GatewayLeases,
    confirmations: Confirmations,
    /// The executors that a write is removing, with the renewals that wait for its outcome.
    reaping: BTreeMap<ExecutorId, Vec<Waiting>>,
    /// The executors whose stored lengths may need a change, and when to look.
    unstored: Deadlines<ExecutorId>,
    /// `None` if no executor can have witnesses.
    polls: Option<Polls>,
    /// When the leader last found that most executors were not receiving its grants.
    mostly_unheard_at: Tick,
}

impl Leases {
    /// Lets every stored lease run in full from `from`, the last instant at which an earlier leader may have granted
    /// it.
    pub fn take_over(settings: &Settings, state: &ClusterState, from: Tick) -> Self {
        let terms = settings.witnesses.clone();
        let stored = &state.records.witnessed_leases;
        let any_terms = terms.iter().chain(stored.iter().flat_map(|(_, lease)| &lease.terms)).next();
        let mut leases = Self {
            polls: any_terms.map(|terms| Polls::new(terms.lease, from)),
            mostly_unheard_at: Tick::ZERO,
            plain: settings.lease,
            terms,
            executors: Table::default(),
            gateways: GatewayLeases::new(settings.membership.liveness),
            confirmations: Confirmations::default(),
            reaping: BTreeMap::new(),
            unstored: Deadlines::default(),
        };

        // Inserting in ascending order would leave each node of the table's B-trees half empty, and double its memory.
        // So every second executor goes first, and the others fill the gaps.
        let first = state.executors().step_by(2);
        let others = state.executors().skip(1).step_by(2);
        for (id, row) in first.chain(others) {
            let longest_grant = state.longest_grant(id).unwrap_or(row.lease_length);
            let mut lease = leases.new_lease(state, id, |_| from.plus(longest_grant.as_duration()));
            if stored.contains_key(&id) {
                lease.ceiling = from.plus(row.lease_length.as_duration());
            }
            leases.executors.add(id, lease);
            leases.review_lengths(state, id);
        }

        // A manager of an older release removes an executor but not its witnessed lease. A pass cleans those up.
        for (id, _) in stored.iter().filter(|(id, _)| state.executor(**id).is_none()) {
            leases.unstored.set(*id, Tick::ZERO);
        }
        leases
    }

    /// Takes over again, because earlier leaders are now known to have stopped granting by `from`. This leader must not
    /// have granted anything yet.
    pub fn take_over_again(&mut self, settings: &Settings, state: &ClusterState, from: Tick) {
        let Self { executors, unstored, polls, .. } = Self::take_over(settings, state, from);
        self.executors = executors;
        self.unstored = unstored;
        self.polls = polls;
    }

    pub const fn executors(&self) -> &Table {
        &self.executors
    }

    pub const fn gateways(&self) -> &GatewayLeases {
        &self.gateways
    }

    pub const fn gateways_mut(&mut self) -> &mut GatewayLeases {
        &mut self.gateways
    }

    /// Starts the lease of an executor that has just been stored, unless it has one. Returns its deadline.
    pub fn add(&mut self, now: Tick, state: &ClusterState, id: ExecutorId) -> Tick {
        if let Some(lease) = self.executors.get(id) {
            return lease.deadline();
        }
        let lease = self.new_lease(state, id, |length| now.plus(length.as_duration()));
        let deadline = lease.deadline();
        self.executors.add(id, lease);
        deadline
    }

    fn new_lease(&self, state: &ClusterState, id: ExecutorId, deadline: impl FnOnce(Ttl) -> Tick) -> Lease {
        let terms = self.terms_for(state.witnessed_lease(id).is_some());
        let length = terms.map_or(self.plain, |terms| terms.lease);
        let mut lease = Lease::new(length, deadline(length));
        lease.is_witnessed = terms.is_some();
        lease
    }

    /// The terms to grant to an executor. `None` if it does not ask witnesses, or this leader has none.
    pub fn terms_for(&self, asks_witnesses: bool) -> Option<&Terms> {
        if asks_witnesses { self.terms.as_ref() } else { None }
    }

    /// Drops the lease of an executor that was removed from the store. Returns the requests that waited for that write.
    pub fn remove(&mut self, id: ExecutorId) -> Vec<Waiting> {
        self.executors.remove(id);
        self.reaping.remove(&id).unwrap_or_default()
    }

    /// Records a renewal. `heard` is the last grant of this leader that the executor has received.
    pub fn hear(&mut self, now: Tick, id: ExecutorId, heard: GrantSeq, reports_lapse: bool) {
        let Some(lease) = self.executors.get_mut(id) else { return };
        if lease.unheard.is_some_and(|(seq, _)| heard >= seq) {
            lease.unheard = None;
        }

        // The rest matters only in a cluster with witnesses.
        if self.polls.is_none() {
            return;
        }
        lease.reports_lapse = reports_lapse;
        let Some(asked_before) = lease.asked_at.replace(now) else { return };

        // An executor that was cut off from the leader has missed one grant, and could not ask for more. The time in
        // which it was away does not count as time in which it did not hear.
        let away = now.since(asked_before).saturating_sub(lease.length());
        if lease.is_witnessed
            && let Some((_, given)) = &mut lease.unheard
        {
            *given = given.plus(away);
        }
    }

    /// Whether an executor keeps renewing but has not received the answers for a whole lease (R46). Such an executor
    /// serves nothing, so it is granted no more, and its lease ends.
    fn is_deaf(&self, now: Tick, lease: &Lease, ttl: Ttl) -> bool {
        // An executor that witnesses keep alive still serves, and a refusal would cost it its shards. So it is given at
        // least the length of a plain lease. If most executors were missing their grants, the leader was slow, and the
        // time counts only from the end of that.
        if lease.is_witnessed && !lease.reports_lapse {
            let unheard_for = lease.unheard_for(now).min(now.since(self.mostly_unheard_at));
            return unheard_for >= ttl.max(self.plain).as_duration();
        }
        lease.unheard_for(now) >= ttl.as_duration()
    }

    /// Checks whether most of the executors that renew miss their grants. If so, the cause is a slow leader, and
    /// `is_deaf` does not count this time against witnessed leases.
    pub fn review_hearing(&mut self, now: Tick) {
        if self.terms.is_none() {
            return;
        }
        let asking =
            || self.executors.values().filter(|it| it.asked_at.is_some_and(|at| now.since(at) < it.length() * 2));
        let missing = asking().filter(|it| it.missed_a_grant() && it.unheard_for(now) > it.length());
        if missing.count() * 2 > asking().count() {
            self.mostly_unheard_at = now;
        }
    }

    /// The lease of `id` and the length to grant, or why nothing is granted.
    ///
    /// The length never exceeds the stored one, because the next leader waits only for that long (R6).
    fn grantable(&self, now: Tick, state: &ClusterState, id: ExecutorId) -> Result<(&Lease, Ttl), Withheld> {
        let (row, lease) = state.executor(id).zip(self.executors.get(id)).ok_or(Withheld::Unknown)?;
        let ttl = lease.length.min(state.longest_grant(id).unwrap_or(row.lease_length));
        if row.superseded {
            Err(Withheld::Superseded)
        } else if self.is_reaping(id) {
            Err(Withheld::Reaping)
        } else if self.is_deaf(now, lease, ttl) {
            Err(Withheld::Unheard)
        } else {
            Ok((lease, ttl))
        }
    }

    /// Grants a lease to a request for which the store has confirmed the leadership.
    ///
    /// The leader's deadline moves before the answer is sent, and never moves back (R5).
    pub fn grant(&mut self, now: Tick, state: &ClusterState, waiting: Waiting) -> Result<Granted, Withheld> {
        let id = waiting.executor;
        let (lease, ttl) = match self.grantable(now, state, id) {
            Err(Withheld::Reaping) => {
                self.reaping.entry(id).or_default().push(waiting);
                return Err(Withheld::Reaping);
            }
            grantable => grantable?,
        };

        let terms = self.terms_for(lease.is_witnessed).filter(|terms| lengths::covers(state, id, terms)).cloned();
        let deadline = granter_deadline(lease.deadline(), now, ttl);
        self.executors.set_deadline(id, deadline);
        let lease = self.executors.get_mut(id).ok_or(Withheld::Unknown)?;
        if let Some(terms) = &terms {
            lease.ceiling = granter_deadline(lease.ceiling, now, terms.ride_through);
        }

        lease.granted = lease.granted.next();
        if now.since(waiting.since) >= lease.length() / 6 {
            // The answer is so late that the executor has most likely stopped waiting for it. It is not to blame for
            // missing this grant or earlier ones, so the time for which it has not heard starts again.
            lease.restart_unheard(now);
        } else {
            lease.unheard.get_or_insert((lease.granted, now));
        }

        Ok(Granted { ttl, seq: lease.granted, witnessing: terms.map_or(Witnessing::Off, Witnessing::On), deadline })
    }

    /// The executors whose renewal waits only for the store's confirmation.
    ///
    /// An executor whose renewal would be refused is left out. Otherwise it could postpone its removal for ever by
    /// renewing.
    pub fn asking(&self, now: Tick, state: &ClusterState) -> BTreeSet<ExecutorId> {
        let waiting = self.confirmations.iter().map(|waiting| waiting.executor);
        waiting.filter(|id| self.grantable(now, state, *id).is_ok()).collect()
    }

    /// Returns the executors whose lease has ended, and grants them nothing until the write that removes them has
    /// ended. Skips executors whose renewal awaits the store's confirmation.
    pub fn begin_reaping(&mut self, now: Tick, state: &ClusterState, out: &mut Vec<Effect>) -> Vec<ExecutorId> {
        let ended = self.executors.overdue(now).filter(|(_, lease)| lease.has_ended(now));
        let ended: BTreeSet<_> = ended.map(|(id, _)| id).collect();
        if ended.is_empty() {
            return Vec::new();
        }

        let lapsed: Vec<_> = ended.difference(&self.asking(now, state)).copied().collect();
        let mut newly_lapsed = Vec::new();
        for id in &lapsed {
            self.reaping.entry(*id).or_default();
            if let Some(lease) = self.executors.get_mut(*id)
                && !lease.end_noted
            {
                lease.end_noted = true;
                newly_lapsed.push(*id);
            }
        }
        if !newly_lapsed.is_empty() {
            out.push(Effect::Note(Note::Lapsed(newly_lapsed)));
        }
        lapsed
    }

    pub fn is_reaping(&self, id: ExecutorId) -> bool {
        self.reaping.contains_key(&id)
    }

    /// Records that the write that removes `ids` has failed. Their renewals that came meanwhile are queued for a grant.
    pub fn cancel_reaping(&mut self, now: Tick, ids: &[ExecutorId], out: &mut Vec<Effect>) {
        for id in ids {
            for waiting in self.reaping.remove(id).unwrap_or_default() {
                self.await_confirmation(now, waiting, out);
            }
        }
    }

    /// Extends an executor's deadline after a pause of the leader. `heard` says whether the executor has sent anything
    /// since the previous pause.
    pub fn excuse(&mut self, pause: Pause, state: &ClusterState, id: ExecutorId, heard: bool) {
        let Some((row, lease)) = state.executor(id).zip(self.executors.get_mut(id)) else { return };
        lease.unheard = lease.unheard.map(|(seq, given)| (seq, given.plus(pause.late)));
        let length = if state.witnessed_lease(id).is_some() { lease.length } else { row.lease_length };
        let deadline = pause.extend(lease.deadline(), heard, length.as_duration());
        self.executors.set_deadline(id, deadline);
        self.unable_until(pause.end);
    }

    /// Lets an executor's lease run in full from `now`. That is always safe, since it can only make the deadline later.
    pub fn vouch(&mut self, now: Tick, id: ExecutorId) {
        let Some(lease) = self.executors.get_mut(id) else { return };
        lease.restart_unheard(now);
        let deadline = granter_deadline(lease.deadline(), now, lease.length);
        self.executors.set_deadline(id, deadline);
    }

    /// Removes and returns every request that still waits, when the leadership ends.
    pub fn abandon(&mut self) -> Vec<RequestId> {
        let confirmations = std::mem::take(&mut self.confirmations);
        let reaping = std::mem::take(&mut self.reaping);
        confirmations.iter().chain(reaping.values().flatten()).map(|waiting| waiting.request).collect()
    }
}
