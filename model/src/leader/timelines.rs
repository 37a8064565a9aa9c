//! W11: a leader grants on a timeline of PostgreSQL only once a majority of the witnesses has noted it, and never after it
//! has heard of a later one.
//!
//! Witnesses keep timelines in memory only. One that restarts learns them again from the other witnesses, and from
//! executors that ride through. So its answer counts only after a lease: by then each such executor has asked.

use super::{Effect, Leader, Note, PollId, Settings};
use crate::command::Command;
use crate::error::Refusal;
use crate::ids::{Address, InvalidValue};
use crate::state::ClusterState;
use crate::time::Tick;
use crate::timeline::{Era, Timeline};
use crate::witness::{Poll, PollAnswer, Terms};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How many polls about timelines begin within one lease.
const POLLS_PER_LEASE: u32 = 6;

/// Whether the timeline lets this leader grant.
#[derive(Debug, Clone, Hash)]
pub(super) struct TimelineGuard {
    /// `None` if the store has no timelines.
    own: Option<Timeline>,
    /// The witnesses that must note it. `None` if it is not binding.
    terms: Option<Terms>,
    /// Those whose answer counts.
    answered: BTreeSet<Address>,
    /// The latest timeline that outranks its own.
    later: Option<Timeline>,
    /// When a majority had answered.
    noted_at: Option<Tick>,
    next_poll: Tick,
}

impl TimelineGuard {
    pub fn timeline_of(settings: &Settings, state: &ClusterState) -> Option<Timeline> {
        state.timeline(settings.witnesses.as_ref().is_some_and(|it| it.demotion_time.is_some()))
    }

    /// Nothing is noted before `grants_from`, so a promotion that is given up before then binds nobody.
    pub fn new(settings: &Settings, own: Option<Timeline>, grants_from: Tick) -> Self {
        let witnesses = settings.witnesses.as_ref().filter(|_| own.is_some_and(|own| own.is_binding));
        let terms = witnesses.map(|witnesses| witnesses.terms.clone());
        let noted_at = terms.is_none().then_some(grants_from);
        Self { own, terms, answered: BTreeSet::new(), later: None, noted_at, next_poll: grants_from }
    }

    pub const fn own(&self) -> Option<Timeline> {
        self.own
    }

    pub fn is_outranked(&self) -> bool {
        self.later.is_some() && self.terms.is_some()
    }

    /// Since when the leader may grant. `None` while it may not.
    pub fn open_since(&self) -> Option<Tick> {
        self.noted_at.filter(|_| !self.is_outranked())
    }

    pub fn is_open(&self) -> bool {
        self.open_since().is_some()
    }

    /// The write that stores a binding timeline, unless `state` has it.
    pub fn unstored(&self, state: &ClusterState) -> Option<Command> {
        self.own.filter(|own| own.is_binding && !state.has_stored(own)).map(Command::SetTimeline)
    }

    /// Takes in a timeline on which a leader has granted. Returns whether it is the first that outranks this leader's.
    fn hear(&mut self, other: Timeline) -> bool {
        if !self.own.is_some_and(|own| other.outranks(&own) && (other.is_binding || !own.is_binding)) {
            return false;
        }
        self.later.replace(self.later.map_or(other, |later| later.merge(other))).is_none()
    }

    /// A witness of an older release notes nothing. It counts all the same, or no upgrade could get past the first manager.
    fn count(&mut self, now: Tick, witness: &Address, answer: &PollAnswer) {
        let Some(Terms { managers, lease, .. }) = self.terms.as_ref().filter(|_| self.noted_at.is_none()) else {
            return;
        };
        if managers.addresses().contains(witness) && answer.remembers_for.is_none_or(|it| it >= lease.as_duration()) {
            self.answered.insert(witness.clone());
        }
        self.noted_at = (self.answered.len() >= managers.majority()).then_some(now);
    }

    /// Why nothing is granted, while the guard is not open.
    pub fn obstacle(&self) -> Option<String> {
        let (own, terms) = self.own.zip(self.terms.as_ref()).filter(|_| !self.is_open())?;
        let Some(later) = self.later else {
            let missing = terms.managers.addresses().iter().filter(|it| !self.answered.contains(it));
            let missing = Vec::from_iter(missing.map(Address::as_str)).join(", ");
            return Some(format!(
                "no lease is granted until a majority of the witnesses has noted PostgreSQL's {own}; these do not answer, or \
                 have only just started: {missing}"
            ));
        };
        Some(format!(
            "PostgreSQL has gone back to {own}, but leases were granted on {later}, so nothing is granted: bring the later \
             server back, or stop it for good and run `shard-manager accept-timeline {}`",
            own.server.number
        ))
    }

    /// Says that the database has gone back, if the leader grants all the same.
    pub fn warning(&self) -> Option<String> {
        let (own, later) = self.own.zip(self.later).filter(|(own, _)| !own.is_binding)?;
        Some(format!(
            "PostgreSQL has gone back from {later} to {own}, so epochs may repeat and a shard may have two owners; witnesses \
             with leadership.demotion_time prevent that"
        ))
    }

    /// The era that an operator begins by accepting the timeline with this `number`.
    pub fn accept(&self, number: u32) -> Result<Era, Refusal> {
        let invalid = |accepted: String| Err(Refusal::InvalidField(InvalidValue::new("timeline", number, accepted)));
        let Some((own, later)) = self.own.zip(self.later).filter(|_| self.is_outranked()) else {
            return invalid("one that `status` says PostgreSQL has gone back to; the leader knows of none".to_owned());
        };
        if number != own.server.number {
            return invalid(format!("{}, the timeline of the leader's server", own.server.number));
        }
        if self.noted_at.is_none() {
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

    /// Takes in the timeline of an executor's last grant, or one that a witness has noted.
    pub(super) fn hear_timeline(&mut self, timeline: Option<Timeline>, out: &mut Vec<Effect>) {
        if timeline.is_some_and(|timeline| self.guard.hear(timeline)) {
            out.extend(self.guard.obstacle().map(|why| Effect::Note(Note::Outranked(why))));
            out.extend(self.guard.warning().map(|why| Effect::Note(Note::WentBack(why))));
            out.push(Effect::Publish(Arc::clone(&self.state), Arc::default()));
        }
    }

    /// When the next poll of either kind is due.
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
            self.leases.poll(now, (&self.state, self.guard.own), out);
        }
        let Some(terms) = self.guard.terms.as_ref().filter(|_| self.next_timeline_poll() <= now) else { return };
        let (lease, reconciliation) = (terms.lease, self.reconciliation.as_ref());
        let lists = reconciliation.map_or(std::slice::from_ref(terms), |it| it.terms());
        for witness in BTreeSet::from_iter(lists.iter().flat_map(|terms| terms.managers.addresses())) {
            let known = reconciliation.and_then(|it| it.known_executors()).cloned();
            let poll = Poll { timeline: self.guard.own, known, ..Poll::empty(witness.clone(), lease) };
            out.push(Effect::Poll { id: PollId(now), poll, within: lease.as_duration() / 2 });
        }
        let decisive = reconciliation.map(|it| it.earliest_end()).filter(|end| now < *end).unwrap_or(Tick::NEVER);
        self.guard.next_poll = now.plus(lease.as_duration() / POLLS_PER_LEASE).min(decisive);
    }

    pub(super) fn on_polled(&mut self, now: Tick, from: (PollId, Address), answer: &PollAnswer, out: &mut Vec<Effect>) {
        let was_open = self.guard.is_open();
        answer.timelines.iter().for_each(|timeline| self.hear_timeline(Some(*timeline), out));
        self.guard.count(now, &from.1, answer);
        let has_opened = !was_open && self.guard.is_open();
        if has_opened {
            self.leases.unable_until(now);
            out.push(Effect::Publish(Arc::clone(&self.state), Arc::default()));
            Arc::clone(&self.state).executors().for_each(|(id, _)| self.push_set(id, now, out));
        }
        let unknown_lapsed = self.reconciliation.as_mut().is_some_and(|it| it.hear_witness(now, &from, answer));
        if self.leases.hear_witness(now, &self.state, from, answer) || has_opened || unknown_lapsed {
            self.want_pass(now, out);
        }
    }
}
