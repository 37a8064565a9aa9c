//! Keeps a leader from granting on a PostgreSQL server that has been superseded (W11).
//!
//! Each failover starts a new *timeline*. If the old primary comes back, a leader on it sees an outdated state, and
//! could give a shard a second owner. So a leader grants nothing once it hears of a later timeline, which *outranks* its
//! own. It hears of one from its process's memory, the other managers, executors and witnesses. With witnesses, it also
//! grants only after a majority of them has noted its timeline. These rules apply unless the `demotion_time` is empty.
//! The timeline is then called *binding*.
//!
//! Witnesses keep timelines in memory only. One that restarts learns them again from the other witnesses, and from
//! executors that ask it for extensions. So a witness's answer counts only after the witness has run for a lease. By
//! then, every executor that depends on extensions has asked it.

use super::{Effect, Leader, Note, PollId, Settings};
use crate::command::Command;
use crate::error::Refusal;
use crate::ids::{Address, InvalidValue};
use crate::state::ClusterState;
use crate::time::Tick;
use crate::timeline::memory::KnownTimelines;
use crate::timeline::switchover::ManagerList;
use crate::timeline::{Era, ServerTimeline, Timeline};
use crate::witness::{Poll, PollAnswer, Terms};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How many polls about timelines begin within one lease.
const POLLS_PER_LEASE: u32 = 6;

/// Decides whether this leader may grant on its timeline. The guard is *open* while it may.
#[derive(Debug, Clone, Hash)]
pub(super) struct TimelineGuard {
    /// This leader's timeline. `None` if the store has no timelines.
    own: Option<Timeline>,
    /// The witnesses that must note the timeline. `None` without witnesses, or if it is not binding.
    terms: Option<Terms>,
    /// The witnesses that have noted the timeline.
    answered: BTreeSet<Address>,
    /// The latest timeline that outranks this leader's.
    later: Option<Timeline>,
    /// A later timeline on which this process has just appeared. `None` from `grants_from` on.
    promised: Option<ServerTimeline>,
    /// Until this instant, a leader on another server may grant.
    grants_from: Tick,
    /// When a majority had noted the timeline. Without witnesses, it is set at `grants_from`.
    noted_at: Option<Tick>,
    next_poll: Tick,
}

impl TimelineGuard {
    pub fn timeline_of(settings: &Settings, state: &ClusterState) -> Option<Timeline> {
        state.timeline(settings.demotion_time.is_some())
    }

    /// Creates a guard that stays closed until `reconciled_from` at least, and polls no witness before then. So if a
    /// failover is abandoned early, the witnesses never learn of its timeline.
    pub fn new(
        settings: &Settings,
        own: Option<Timeline>,
        known: KnownTimelines,
        now: Tick,
        reconciled_from: Tick,
    ) -> Self {
        let mut guard = Self {
            own,
            terms: None,
            answered: BTreeSet::new(),
            later: None,
            promised: None,
            grants_from: reconciled_from,
            noted_at: Some(now),
            next_poll: Tick::NEVER,
        };
        let Some((own, demotion_time)) = own.zip(settings.demotion_time) else { return guard };

        // A leader on a later timeline may count on this process's promise not to lead on an earlier one. The promise
        // lasts until a former primary must have stopped committing.
        if let Some(appearance) = known.latest_appearance
            && appearance.server.is_later_than(own.server)
            && now < appearance.at.plus(demotion_time)
        {
            guard.promised = Some(appearance.server);
            guard.grants_from = reconciled_from.max(appearance.at.plus(demotion_time));
        }

        guard.terms.clone_from(&settings.witnesses);
        if guard.terms.is_some() || now < guard.grants_from {
            guard.noted_at = None;
            guard.next_poll = guard.grants_from;
        }
        guard
    }

    pub const fn grants_from(&self) -> Tick {
        self.grants_from
    }

    pub const fn own(&self) -> Option<Timeline> {
        self.own
    }

    pub fn is_outranked(&self) -> bool {
        self.later.is_some() && self.own.is_some_and(|own| own.is_binding)
    }

    /// Since when the leader may grant. `None` while it may not.
    pub fn open_since(&self) -> Option<Tick> {
        if self.is_outranked() { None } else { self.noted_at }
    }

    pub fn is_open(&self) -> bool {
        self.open_since().is_some()
    }

    /// The write that stores a binding timeline, unless `state` has it.
    pub fn unstored(&self, state: &ClusterState) -> Option<Command> {
        self.own.filter(|own| own.is_binding && !state.has_stored(own)).map(Command::SetTimeline)
    }

    /// Records a timeline on which a leader has granted. Returns whether it is the first that outranks this leader's.
    fn hear(&mut self, other: Timeline) -> bool {
        let Some(own) = self.own else { return false };
        // A binding timeline gives way only to another binding one.
        if !other.outranks(&own) || (own.is_binding && !other.is_binding) {
            return false;
        }

        let is_first = self.later.is_none();
        self.later = Some(self.later.map_or(other, |later| later.merge(other)));
        is_first
    }

    /// Counts a witness's answer towards the majority that must note this leader's timeline.
    fn count(&mut self, now: Tick, witness: &Address, answer: &PollAnswer) {
        if self.noted_at.is_some() {
            return;
        }
        let Some(Terms { managers, lease, .. }) = &self.terms else { return };

        let has_run_long_enough = answer.remembers_for >= lease.as_duration();
        if managers.addresses().contains(witness) && has_run_long_enough {
            self.answered.insert(witness.clone());
        }
        if self.answered.len() >= managers.majority() {
            self.noted_at = Some(now);
        }
    }

    /// Why nothing is granted, while the guard is not open.
    pub fn obstacle(&self) -> Option<String> {
        if self.is_open() {
            return None;
        }
        let own = self.own?;

        if let Some(later) = self.later {
            return Some(format!(
                "PostgreSQL has gone back to {own}, but leases were granted on {later}, so nothing is granted: bring the \
                 later server back, or stop it for good and run `shard-manager accept-timeline {}`",
                own.server.number
            ));
        }
        if let Some(later) = self.promised {
            return Some(format!(
                "PostgreSQL has gone back to {own} just after a promotion to timeline {}, so no lease is granted until \
                 leadership.demotion_time has passed",
                later.number
            ));
        }

        let terms = self.terms.as_ref()?;
        let missing = terms.managers.addresses().iter().filter(|it| !self.answered.contains(it));
        let missing = Vec::from_iter(missing.map(Address::as_str)).join(", ");
        Some(format!(
            "no lease is granted until a majority of the witnesses has noted PostgreSQL's {own}; these do not answer, or \
             have only just started: {missing}"
        ))
    }

    /// A warning that the database has gone back, if the timeline is not binding and so the leader goes on granting.
    pub fn warning(&self) -> Option<String> {
        let own = self.own.filter(|own| !own.is_binding)?;
        let later = self.later?;
        Some(format!(
            "PostgreSQL has gone back from {later} to {own}, so epochs may repeat and a shard may have two owners; that \
             is allowed because leadership.demotion_time is empty"
        ))
    }

    /// Checks an operator's decision to go on with the earlier timeline `number`. Returns the new *era* to store. With
    /// that era, this leader's timeline outranks all timelines that it has heard of.
    pub fn accept(&self, number: u32) -> Result<Era, Refusal> {
        let invalid = |accepted: String| Err(Refusal::InvalidField(InvalidValue::new("timeline", number, accepted)));
        let (own, later) = match (self.own, self.later) {
            (Some(own), Some(later)) if self.is_outranked() => (own, later),
            _ => {
                let accepted = "one that `status` says PostgreSQL has gone back to; the leader knows of none";
                return invalid(accepted.to_owned());
            }
        };
        if number != own.server.number {
            return invalid(format!("{}, the timeline of the leader's server", own.server.number));
        }
        if self.terms.is_some() && self.noted_at.is_none() {
            // A witness that has not answered may know of higher epochs.
            let why = "a majority of the witnesses must answer first; see `shard-manager status`".to_owned();
            return Err(Refusal::LeadershipUnconfirmed { why });
        }
        Ok(own.merge(later).next_era())
    }
}

impl Leader {
    /// Why this leader grants nothing, if its timeline is the reason.
    #[must_use]
    pub fn timeline_refusal(&self) -> Option<Refusal> {
        let why = super::reconciliation::obstacle(&self.guard, self.reconciliation.as_ref(), self.active)?;
        Some(Refusal::LeadershipUnconfirmed { why })
    }

    /// The binding timeline on which this leader may grant now.
    pub(crate) fn granting_timeline(&self) -> Option<Timeline> {
        if !self.guard.is_open() {
            return None;
        }
        self.guard.own.filter(|own| own.is_binding)
    }

    /// Hears the timelines that the other managers remember, and skips the reconciliation after a switchover.
    pub(super) fn on_managers_listed(&mut self, now: Tick, list: &ManagerList, out: &mut Vec<Effect>) {
        for timeline in list.granted() {
            self.hear_timeline(Some(timeline), out);
        }

        let is_switchover = self.reconciliation.as_ref().is_some_and(|it| it.is_needless(now, list));
        if !is_switchover || self.guard.is_outranked() || self.guard.promised.is_some() {
            return;
        }
        out.push(Effect::Note(Note::SwitchedOver));
        self.reconciliation = None;
        self.leases.take_over_again(&self.settings, &self.state, now);
        self.guard.grants_from = now;
        self.guard.next_poll = now;
    }

    /// Records a timeline on which a leader has granted.
    pub(super) fn hear_timeline(&mut self, timeline: Option<Timeline>, out: &mut Vec<Effect>) {
        let Some(timeline) = timeline else { return };
        if self.guard.hear(timeline) {
            out.extend(self.guard.obstacle().map(|why| Effect::Note(Note::Outranked(why))));
            out.extend(self.guard.warning().map(|why| Effect::Note(Note::WentBack(why))));
            out.push(Effect::Publish(Arc::clone(&self.state), Arc::default()));
        }
    }

    /// When the next poll of the witnesses is due, whether about leases or about the timeline.
    pub(super) fn next_poll(&self) -> Tick {
        let about_leases = if self.guard.is_open() { self.leases.next_poll() } else { Tick::NEVER };
        about_leases.min(self.next_timeline_poll())
    }

    fn next_timeline_poll(&self) -> Tick {
        let awaits_unknown = self.reconciliation.as_ref().is_some_and(|it| it.known_executors().is_some());
        let is_wanted = self.guard.noted_at.is_none() || (awaits_unknown && self.guard.is_open());
        if is_wanted { self.guard.next_poll } else { Tick::NEVER }
    }

    /// Begins the polls that are due.
    pub(super) fn poll(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.guard.is_open() {
            self.leases.poll(now, &self.state, self.guard.own, out);
        }
        if now < self.next_timeline_poll() {
            return;
        }

        self.guard.promised = None;
        if self.guard.terms.is_some() {
            return self.poll_about_timeline(now, out);
        }
        self.guard.noted_at = Some(now);
        if self.guard.is_open() {
            self.begin_granting(now, out);
        }
    }

    /// Tells the witnesses this leader's timeline and, after a failover, which executors the store knows.
    fn poll_about_timeline(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let Some(terms) = &self.guard.terms else { return };
        let lease = terms.lease;
        let reconciliation = self.reconciliation.as_ref();

        let lists = reconciliation.map_or(std::slice::from_ref(terms), |it| it.terms());
        for witness in BTreeSet::from_iter(lists.iter().flat_map(|terms| terms.managers.addresses())) {
            let known = reconciliation.and_then(|it| it.known_executors()).cloned();
            let poll = Poll { timeline: self.guard.own, known, ..Poll::empty(witness.clone(), lease) };
            out.push(Effect::Poll { id: PollId(now), poll, within: lease.as_duration() / 2 });
        }

        // A poll can end a reconciliation only if it begins at `earliest_end` or later. So schedule a poll for exactly
        // that instant.
        let earliest_end = reconciliation.map(|it| it.earliest_end()).filter(|end| now < *end).unwrap_or(Tick::NEVER);
        self.guard.next_poll = now.plus(lease.as_duration() / POLLS_PER_LEASE).min(earliest_end);
    }

    /// Makes up for the time in which the guard was closed, and gateways and executors were told nothing.
    fn begin_granting(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.leases.unable_until(now);
        let state = Arc::clone(&self.state);
        out.push(Effect::Publish(Arc::clone(&state), Arc::default()));
        for (executor, _) in state.executors() {
            self.push_set(executor, now, out);
        }
        self.want_pass(now, out);
    }

    /// Passes a witness's answer to the poll `id` on to the guard, the reconciliation and the leases.
    pub(super) fn on_polled(
        &mut self,
        now: Tick,
        id: PollId,
        witness: Address,
        answer: &PollAnswer,
        out: &mut Vec<Effect>,
    ) {
        let was_open = self.guard.is_open();
        for timeline in answer.timelines.iter() {
            self.hear_timeline(Some(*timeline), out);
        }
        self.guard.count(now, &witness, answer);

        if !was_open && self.guard.is_open() {
            self.begin_granting(now, out);
        }

        let unknown_lapsed = self.reconciliation.as_mut().is_some_and(|it| it.hear_witness(now, id, &witness, answer));
        let lease_ended = self.leases.hear_witness(now, &self.state, id, witness, answer);
        if unknown_lapsed || lease_ended {
            self.want_pass(now, out);
        }
    }
}
