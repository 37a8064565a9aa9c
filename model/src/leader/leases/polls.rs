//! Asking the witnesses about executors whose deadline has passed, and what to do about those that they still hear.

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

/// Ties answers to their poll: the instant at which it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PollId(pub Tick);

impl PollId {
    /// How much of a silence may lie after the poll began. An eighth more covers the greatest allowance between clocks.
    pub(in crate::leader) fn elapsed(self, now: Tick) -> Duration {
        now.since(self.0) + now.since(self.0) / 8
    }
}

#[derive(Debug, Clone, Hash)]
struct OpenPoll {
    /// Each with its deadline when the poll began.
    executors: Vec<(ExecutorId, Tick)>,
    /// For each witness that has answered, how long it had been silent towards each executor when the poll began.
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
    not_before: Tick,
    /// Since when nothing on the leader's side has kept it from granting.
    able_since: Tick,
    confirming_since: Option<Tick>,
    /// When a standby last answered.
    standby_at: Option<Tick>,
    /// When a majority last answered.
    majority_at: Option<Tick>,
    /// Whom the last poll had refused.
    refused: BTreeSet<ExecutorId>,
}

/// What to do about executors that stay away from the leader.
enum Remedy {
    Wait,
    Refuse(BTreeSet<ExecutorId>),
    Yield(String),
}

impl Polls {
    pub fn new(lease: Ttl, able_since: Tick) -> Self {
        let (open, not_before, confirming_since, standby_at, majority_at, refused) = Default::default();
        Self { lease, open, not_before, able_since, confirming_since, standby_at, majority_at, refused }
    }

    /// Until `end`, staying away was not the executors' fault.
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

    /// W6, W7. It waits for a lease beyond the deadline: by then all that one fault has cut off are overdue, and are counted.
    fn remedy(&self, now: Tick, table: &Table) -> Remedy {
        let length = self.lease.as_duration();
        if now.since(self.able_since) < length * 2 || self.is_store_slow(now) {
            return Remedy::Wait;
        }
        let is_recent = |at: Option<Tick>| at.is_some_and(|at| now.since(at) < length);
        let stays_away = |lease: &Lease| now.since(lease.deadline()) >= length;
        if !is_recent(self.majority_at) && table.values().all(stays_away) {
            return Remedy::Yield("it hears no executor, and no majority of the witnesses".to_owned());
        }
        let riding = || table.overdue(now).filter(|(_, lease)| lease.is_riding_through(now));
        let staying: BTreeSet<_> = riding().filter(|(_, lease)| stays_away(lease)).map(|(id, _)| id).collect();
        if staying.is_empty() {
            return Remedy::Wait;
        }
        let reached = table.values().filter(|lease| now < lease.deadline() && is_recent(lease.asked_at)).count();
        match riding().count() {
            away if reached >= away => Remedy::Refuse(staying),
            away if is_recent(self.standby_at) => {
                Remedy::Yield(format!("{away} of {} executors reach the witnesses but not it", away + reached))
            }
            _ => Remedy::Wait,
        }
    }
}

impl Leases {
    /// Until `end` the leader has refused everybody, so nobody has stayed away.
    pub fn unable_until(&mut self, end: Tick) {
        self.polls.iter_mut().for_each(|polls| polls.unable_until(end));
    }

    /// When the next poll is due. While every executor renews, that instant never comes.
    pub fn next_poll(&self) -> Tick {
        self.polls.as_ref().map_or(Tick::NEVER, |polls| polls.not_before.max(self.executors.earliest_deadline()))
    }

    /// Begins a poll, if one is due. It asks about an executor only after that one's deadline.
    pub fn poll(&mut self, now: Tick, (state, timeline): (&ClusterState, Option<Timeline>), out: &mut Vec<Effect>) {
        let is_due = self.next_poll() <= now;
        let Some(polls) = self.polls.as_mut().filter(|_| is_due) else { return };
        let within = polls.lease.as_duration() / 2;
        polls.not_before = now.plus(polls.lease.as_duration() / POLLS_PER_LEASE);
        polls.open.retain(|began, _| now.since(began.0) <= within);
        let undecided = self.executors.overdue(now).filter(|(_, lease)| !lease.has_ended(now));
        let executors: Vec<_> = undecided.map(|(id, lease)| (id, lease.deadline())).take(MAX_POLLED).collect();
        if executors.is_empty() {
            return;
        }
        let before = std::mem::take(&mut polls.refused);
        match polls.remedy(now, &self.executors) {
            Remedy::Wait => {}
            Remedy::Refuse(staying) => polls.refused = staying,
            Remedy::Yield(why) => out.push(Effect::Yield(why)),
        }
        out.extend(polls.refused.difference(&before).map(|id| Effect::Note(Note::StaysAway(*id))));
        let key_hash = |id: &ExecutorId| Some(state.executor(*id)?.key_hash);
        let asked: Vec<_> = executors.iter().filter_map(|(id, _)| key_hash(id)).collect();
        let refuse: Vec<_> = polls.refused.iter().filter_map(key_hash).take(MAX_POLLED).collect();
        let terms = executors.iter().flat_map(|(id, _)| state.witness_terms(*id));
        for witness in BTreeSet::from_iter(terms.flat_map(|terms| terms.managers.addresses())) {
            let (executors, refuse) = (asked.clone(), refuse.clone());
            let poll = Poll { executors, refuse, timeline, ..Poll::empty(witness.clone(), polls.lease) };
            out.push(Effect::Poll { id: PollId(now), poll, within });
        }
        polls.open.insert(PollId(now), OpenPoll { executors, silences: BTreeMap::new() });
    }

    /// W3, W5: takes in one witness's answer. Returns whether a lease has ended by it.
    pub fn hear_witness(
        &mut self,
        now: Tick,
        state: &ClusterState,
        (id, witness): (PollId, Address),
        answer: &PollAnswer,
    ) -> bool {
        let Some(polls) = &mut self.polls else { return false };
        let Some(poll) = polls.open.get_mut(&id).filter(|poll| poll.executors.len() == answer.silences.len()) else {
            return false;
        };
        polls.standby_at = polls.standby_at.max(answer.is_standby.then_some(now));
        let elapsed = id.elapsed(now);
        poll.silences.insert(witness, answer.silences.iter().map(|it| it.span.saturating_sub(elapsed)).collect());
        let mut any_ended = false;
        for (index, ((executor, deadline), silence)) in poll.executors.iter().zip(&answer.silences).enumerate() {
            // A grant moves the deadline, and so voids the poll.
            let Some(lease) = self.executors.get_mut(*executor).filter(|it| it.deadline() == *deadline) else {
                continue;
            };
            let terms = state.witness_terms(*executor);
            let has_majority = |terms: &Terms, least| poll.count(terms, index, least) >= terms.managers.majority();
            if terms.iter().any(|terms| has_majority(terms, Duration::ZERO)) {
                polls.majority_at = Some(now);
            }
            if !terms.is_empty() && terms.iter().all(|terms| has_majority(terms, terms.lease.as_duration())) {
                any_ended |= std::mem::replace(&mut lease.evidence, Evidence::Lapsed) != Evidence::Lapsed;
            } else if silence.after_extension {
                lease.evidence = lease.evidence.max(Evidence::Extended(now.minus(silence.span)));
            }
        }
        any_ended
    }
}
