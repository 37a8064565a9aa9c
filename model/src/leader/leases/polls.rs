//! Asks the witnesses whether a lease that is past its deadline has really ended.
//!
//! An executor that cannot reach the leader may still get its lease extended by a majority of the witnesses. So the
//! leader *polls* them. Each answers with its *silence*: the time since it last extended that executor's lease. The
//! lease has ended once a majority has been silent for a whole lease.
//!
//! An executor *stays away* if it keeps reaching the witnesses but not the leader. [`Remedy`] says what is done then.

use super::table::Evidence;
use super::{Lease, Leases, Table};
use crate::ids::{Address, ExecutorId};
use crate::leader::{Effect, Note};
use crate::state::ClusterState;
use crate::time::{Tick, Ttl};
use crate::timeline::Timeline;
use crate::witness::{MAX_POLLED, Poll, PollAnswer, Terms};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most polls that begin within one lease.
const POLLS_PER_LEASE: u32 = 12;

/// Identifies a poll by the instant at which it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PollId(pub Tick);

impl PollId {
    /// The time since the poll began, plus an eighth for clocks that run at different rates. Subtracting this from a
    /// reported silence leaves the part that surely lies before the poll.
    pub(in crate::leader) fn elapsed(self, now: Tick) -> Duration {
        now.since(self.0) + now.since(self.0) / 8
    }
}

#[derive(Debug, Clone, Hash)]
struct OpenPoll {
    /// The executors that the poll asks about, each with its deadline when the poll began.
    executors: Vec<(ExecutorId, Tick)>,
    /// For each witness that has answered, its silences as of the start of the poll, in the order of `executors`.
    silences: BTreeMap<Address, Vec<Duration>>,
}

impl OpenPoll {
    /// How many witnesses of `terms` have reported a silence of at least `least` for the executor at this index.
    fn count(&self, terms: &Terms, index: usize, least: Duration) -> usize {
        let answers = terms.managers.addresses().iter().filter_map(|witness| self.silences.get(witness));
        answers.filter(|silences| silences[index] >= least).count()
    }
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Polls {
    /// The length of a lease with witnesses.
    lease: Ttl,
    open: BTreeMap<PollId, OpenPoll>,
    /// The earliest time for the next poll.
    not_before: Tick,
    /// Since when the leader has been able to grant: it was not paused, and its store was not slow.
    able_since: Tick,
    /// When the running confirmation of the leadership began.
    confirming_since: Option<Tick>,
    /// When a witness that is a standby last answered a poll.
    standby_at: Option<Tick>,
    /// When a majority of the witnesses last answered a poll.
    majority_at: Option<Tick>,
    /// The executors whose leases the last poll told the witnesses not to extend.
    refused: BTreeSet<ExecutorId>,
}

/// What to do about executors that stay away from the leader.
enum Remedy {
    Wait,
    /// The fault lies with these executors. The witnesses are told not to extend their leases, so that those end.
    Refuse(BTreeSet<ExecutorId>),
    /// The fault lies with the leader, for this reason. A standby should take over.
    Yield(String),
}

impl Polls {
    pub fn new(lease: Ttl, able_since: Tick) -> Self {
        Self {
            lease,
            open: BTreeMap::new(),
            not_before: Tick::default(),
            able_since,
            confirming_since: None,
            standby_at: None,
            majority_at: None,
            refused: BTreeSet::new(),
        }
    }

    /// Records that the leader could not grant until `end`.
    pub fn unable_until(&mut self, end: Tick) {
        self.able_since = self.able_since.max(end);
    }

    pub const fn confirmation_began(&mut self, now: Tick) {
        self.confirming_since = Some(now);
    }

    pub fn confirmation_ended(&mut self, now: Tick) {
        if self.is_store_slow(now) {
            self.unable_until(now);
        }
        self.confirming_since = None;
    }

    fn is_store_slow(&self, now: Tick) -> bool {
        self.confirming_since.is_some_and(|since| now.since(since) > self.lease.as_duration() / 3)
    }

    /// Decides whether the leader, or the executors that stay away from it, are at fault (W6, W7).
    fn remedy(&self, now: Tick, table: &Table) -> Remedy {
        let length = self.lease.as_duration();
        if now.since(self.able_since) < length * 2 || self.is_store_slow(now) {
            return Remedy::Wait;
        }

        // An executor counts as staying away only a whole lease after its deadline. By then every executor that the
        // same fault has cut off is overdue too, so the count below is complete.
        let stays_away = |lease: &Lease| now.since(lease.deadline()) >= length;
        let is_recent = |at: Option<Tick>| at.is_some_and(|at| now.since(at) < length);
        if !is_recent(self.majority_at) && table.values().all(stays_away) {
            return Remedy::Yield("it hears no executor, and no majority of the witnesses".to_owned());
        }

        let riding = || table.overdue(now).filter(|(_, lease)| lease.is_riding_through(now));
        let staying: BTreeSet<_> = riding().filter(|(_, lease)| stays_away(lease)).map(|(id, _)| id).collect();
        if staying.is_empty() {
            return Remedy::Wait;
        }

        let reached = table.values().filter(|lease| now < lease.deadline() && is_recent(lease.asked_at)).count();
        let away = riding().count();
        if reached >= away {
            Remedy::Refuse(staying)
        } else if is_recent(self.standby_at) {
            Remedy::Yield(format!("{away} of {} executors reach the witnesses but not it", away + reached))
        } else {
            Remedy::Wait
        }
    }

    /// Decides anew whom the witnesses should refuse, or tells the leader to yield.
    fn apply_remedy(&mut self, now: Tick, table: &Table, out: &mut Vec<Effect>) {
        let refused_before = std::mem::take(&mut self.refused);
        match self.remedy(now, table) {
            Remedy::Wait => {}
            Remedy::Refuse(staying) => self.refused = staying,
            Remedy::Yield(why) => out.push(Effect::Yield(why)),
        }
        for id in self.refused.difference(&refused_before) {
            out.push(Effect::Note(Note::StaysAway(*id)));
        }
    }
}

impl Leases {
    /// Records that the leader could not grant until `end`, so that no executor is blamed for staying away meanwhile.
    pub fn unable_until(&mut self, end: Tick) {
        if let Some(polls) = &mut self.polls {
            polls.unable_until(end);
        }
    }

    /// When the next poll is due. It is never before the earliest deadline of a lease, so no poll is made while every
    /// executor renews in time.
    pub fn next_poll(&self) -> Tick {
        self.polls.as_ref().map_or(Tick::NEVER, |polls| polls.not_before.max(self.executors.earliest_deadline()))
    }

    /// Begins a poll, if one is due. It asks about the leases that are past their deadline, but not known to have
    /// ended.
    pub fn poll(&mut self, now: Tick, state: &ClusterState, timeline: Option<Timeline>, out: &mut Vec<Effect>) {
        if now < self.next_poll() {
            return;
        }
        let Some(polls) = &mut self.polls else { return };
        let within = polls.lease.as_duration() / 2;
        polls.not_before = now.plus(polls.lease.as_duration() / POLLS_PER_LEASE);
        polls.open.retain(|began, _| now.since(began.0) <= within);

        let undecided = self.executors.overdue(now).filter(|(_, lease)| !lease.has_ended(now));
        let executors: Vec<_> = undecided.map(|(id, lease)| (id, lease.deadline())).take(MAX_POLLED).collect();
        if executors.is_empty() {
            return;
        }
        polls.apply_remedy(now, &self.executors, out);

        // Witnesses know an executor by the hash of its lease key.
        let key_hash = |id: &ExecutorId| Some(state.executor(*id)?.key_hash);
        let asked: Vec<_> = executors.iter().filter_map(|(id, _)| key_hash(id)).collect();
        let refuse: Vec<_> = polls.refused.iter().filter_map(key_hash).take(MAX_POLLED).collect();
        let terms = executors.iter().flat_map(|(id, _)| state.witness_terms(*id));
        for witness in BTreeSet::from_iter(terms.flat_map(|terms| terms.managers.addresses())) {
            let poll = Poll {
                executors: asked.clone(),
                refuse: refuse.clone(),
                timeline,
                ..Poll::empty(witness.clone(), polls.lease)
            };
            out.push(Effect::Poll { id: PollId(now), poll, within });
        }
        polls.open.insert(PollId(now), OpenPoll { executors, silences: BTreeMap::new() });
    }

    /// Records one witness's answer to the poll `id`. Returns whether it shows that a lease has ended (W3, W5).
    pub fn hear_witness(
        &mut self,
        now: Tick,
        state: &ClusterState,
        id: PollId,
        witness: Address,
        answer: &PollAnswer,
    ) -> bool {
        let Some(polls) = &mut self.polls else { return false };
        let Some(poll) = polls.open.get_mut(&id) else { return false };
        if poll.executors.len() != answer.silences.len() {
            return false;
        }
        if answer.is_standby {
            polls.standby_at = polls.standby_at.max(Some(now));
        }

        let elapsed = id.elapsed(now);
        poll.silences.insert(witness, answer.silences.iter().map(|it| it.span.saturating_sub(elapsed)).collect());

        let mut any_ended = false;
        for (index, ((executor, deadline), silence)) in poll.executors.iter().zip(&answer.silences).enumerate() {
            let Some(lease) = self.executors.get_mut(*executor) else { continue };
            // If the deadline has moved since the poll began, the answers no longer count for this executor.
            if lease.deadline() != *deadline {
                continue;
            }

            let terms = state.witness_terms(*executor);
            let has_majority = |terms: &Terms, least| poll.count(terms, index, least) >= terms.managers.majority();
            if terms.iter().any(|terms| has_majority(terms, Duration::ZERO)) {
                polls.majority_at = Some(now);
            }

            // While the list of witnesses is being changed, the executor may be using any of the stored lists. So the
            // lease has ended only if a majority of each list has been silent.
            if !terms.is_empty() && terms.iter().all(|terms| has_majority(terms, terms.lease.as_duration())) {
                any_ended |= lease.evidence != Evidence::Lapsed;
                lease.evidence = Evidence::Lapsed;
            } else if silence.after_extension {
                lease.evidence = lease.evidence.max(Evidence::Extended(now.minus(silence.span)));
            }
        }
        any_ended
    }
}
