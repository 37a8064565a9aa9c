//! W2: riding through. While no leader grants, a majority of the witnesses extends a lease that still runs.

use super::Holder;
use super::event::{Effect, Note, Purpose, WitnessCall};
use crate::ids::Address;
use crate::lease::holder_deadline;
use crate::protocol::Grant;
use crate::time::{Tick, Ttl};
use crate::witness::{ExtensionAnswer, ExtensionRequest, Terms, Witnessing};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the last grant allows, and what the witnesses have answered.
#[derive(Debug, Clone, Hash)]
pub(super) struct Extensions {
    terms: Terms,
    /// No extension reaches beyond this.
    ceiling: Tick,
    /// For each witness, the instant before the last request that it extended.
    answered: BTreeMap<Address, Tick>,
    asked_at: Option<Tick>,
    /// When a witness last knew of a leader.
    leader_at: Option<Tick>,
    /// Whether the lease was extended since the last grant.
    is_riding: bool,
}

impl Extensions {
    /// The latest instant after which a majority has answered.
    fn majority_since(&self) -> Option<Tick> {
        let mut instants = Vec::from_iter(self.answered.values().copied());
        instants.sort_unstable();
        instants.into_iter().rev().nth(self.terms.managers.majority() - 1)
    }

    /// With half of the lease left, and again every sixth of it. `None` once the lease cannot get longer.
    fn next_request(&self, deadline: Tick) -> Option<Tick> {
        let lease = self.terms.lease.as_duration();
        let again = self.asked_at.map_or(Tick::ZERO, |asked| asked.plus(lease / 6));
        (deadline < self.ceiling).then(|| deadline.minus(lease / 2).max(again))
    }
}

impl Holder {
    /// How much of a grant is taken.
    ///
    /// A manager of a release without witnesses can lead and grant without leaving a trace in the store. Its successor would
    /// go by the short length that is stored. So such a grant is cut to the last length that a newer manager gave.
    pub(super) fn usable_ttl(&self, grant: &Grant) -> Ttl {
        match (&grant.witnessing, self.stored_ttl) {
            (Witnessing::Unsupported, Some(stored)) => grant.ttl.min(stored),
            (Witnessing::Unsupported | Witnessing::Off | Witnessing::On(_), _) => grant.ttl,
        }
    }

    /// Takes the terms of a grant that counts. One without witnesses ends extensions.
    pub(super) fn take_terms(&mut self, noted: Tick, grant: &Grant, out: &mut Vec<Effect>) {
        let before = self.extensions.take();
        if before.as_ref().is_some_and(|before| before.is_riding) {
            out.push(Effect::Note(Note::RodeThrough));
        }
        if grant.witnessing != Witnessing::Unsupported {
            self.stored_ttl = Some(grant.ttl);
        }
        let Witnessing::On(terms) = &grant.witnessing else { return };
        // A slow grant must not cut an extension short that was asked for after it.
        let mut answered = before.map(|before| before.answered).unwrap_or_default();
        answered.retain(|witness, since| noted < *since && terms.managers.addresses().contains(witness));
        let (terms, ceiling) = (terms.clone(), holder_deadline(noted, terms.ride_through, self.settings.allowance));
        self.extensions =
            Some(Extensions { terms, ceiling, answered, asked_at: None, leader_at: None, is_riding: false });
        self.extend_lease();
    }

    /// Returns whether the lease got longer. Only a leader revives one that has lapsed.
    fn extend_lease(&mut self) -> bool {
        let Some(extensions) = self.extensions.as_ref().filter(|_| self.live) else { return false };
        let Some(since) = extensions.majority_since() else { return false };
        let deadline = holder_deadline(since, extensions.terms.lease, self.settings.allowance);
        self.lease.extend(deadline.min(extensions.ceiling))
    }

    pub(super) fn arm_witnesses(&self, out: &mut Vec<Effect>) {
        let next = self.extensions.as_ref().and_then(|extensions| extensions.next_request(self.lease.deadline()));
        out.extend(next.map(|at| Effect::Arm { purpose: Purpose::Witnesses, at }));
    }

    /// Asks all witnesses at once, beside any renewal.
    pub(super) fn ask_witnesses(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let Some(extensions) = self.extensions.as_mut().filter(|_| self.live && !self.steps_aside) else { return };
        if extensions.next_request(self.lease.deadline()).is_none_or(|at| now < at) {
            return;
        }
        extensions.asked_at = Some(now);
        let (lease, ride_through_left) = (extensions.terms.lease, extensions.ceiling.since(now));
        for witness in extensions.terms.managers.addresses() {
            let call = WitnessCall { witness: witness.clone(), noted: now, executor: self.life.executor };
            let (witness, lease_key) = (witness.clone(), self.life.lease_key.clone());
            let (timeline, serving) = (self.timeline, Some(self.shards.open().collect()));
            let request = ExtensionRequest { witness, lease_key, lease, ride_through_left, timeline, serving };
            out.push(Effect::AskWitness { call, request, within: lease.as_duration() / 2 });
        }
        self.arm_witnesses(out);
    }

    pub(super) fn witnessed(&mut self, now: Tick, call: WitnessCall, answer: ExtensionAnswer, out: &mut Vec<Effect>) {
        let Some(extensions) = self.extensions.as_mut().filter(|_| call.executor == self.life.executor) else { return };
        if answer.extended && extensions.terms.managers.addresses().contains(&call.witness) {
            let since = extensions.answered.entry(call.witness).or_default();
            *since = call.noted.max(*since);
        }
        if answer.has_leader && self.failures > 0 {
            extensions.leader_at = Some(now);
            let spread = extensions.terms.lease.as_duration() / 3;
            self.call_soon(now, spread, out);
        }
        if !self.extend_lease() {
            return;
        }
        self.arm(now, out);
        out.push(Effect::Extended(self.lease.deadline()));
        if let Some(extensions) = self.extensions.as_mut().filter(|extensions| !extensions.is_riding) {
            extensions.is_riding = true;
            out.push(Effect::Note(Note::RidingThrough { until: extensions.ceiling }));
        }
    }

    /// The length of the lease, if it has witnesses.
    pub(super) fn witnessed_lease(&self) -> Option<Duration> {
        self.extensions.as_ref().map(|extensions| extensions.terms.lease.as_duration())
    }

    /// Whether the lease rests on an extension.
    pub(super) fn is_riding_through(&self) -> bool {
        self.live && self.extensions.as_ref().is_some_and(|extensions| extensions.is_riding)
    }

    /// The pause after a failed renewal, if witnesses can extend the lease. A fleet that keeps dialling every manager would
    /// crowd out its own extensions. So the witnesses are asked first, and the pause is long while none knows of a leader.
    pub(super) fn witnessed_pause(&mut self, now: Tick) -> Option<Duration> {
        let extensions = self.extensions.as_ref().filter(|_| self.live)?;
        let (lease, left) = (extensions.terms.lease.as_duration(), self.lease.deadline().since(now));
        let has_leader = extensions.leader_at.is_some_and(|at| now.since(at) < lease);
        let (until_asked, longest) = match (extensions.is_riding, has_leader) {
            (false, _) => (left.saturating_sub(lease / 2), (left / 2).clamp(lease / 30, lease / 4)),
            (true, true) => (Duration::ZERO, lease / 3),
            (true, false) => (Duration::ZERO, lease * 4),
        };
        Some(until_asked + longest - self.random.jitter().of(longest / 2))
    }
}
