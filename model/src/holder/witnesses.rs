//! Keeps the lease alive while no leader grants, by asking the witnesses to extend it.
//!
//! An extension counts once a majority of the witnesses has given it, and only while the lease is still live. The
//! executor is *riding through* while its lease rests on an extension.

use super::Holder;
use super::event::{Effect, Note, Purpose, WitnessCall};
use crate::ids::Address;
use crate::lease::{SHORTEST_RENEWAL_INTERVAL, holder_deadline};
use crate::protocol::Grant;
use crate::time::Tick;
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
    /// When the witnesses were last asked.
    asked_at: Option<Tick>,
    /// When a witness last knew of a leader.
    leader_at: Option<Tick>,
    /// Whether the lease was extended since the last grant.
    is_riding: bool,
}

impl Extensions {
    /// The instant from which the lease's extension counts. Each witness's extension counts from when that witness was
    /// asked. With three witnesses, a majority is two, so this is the second newest of those instants. `None` until a
    /// majority has extended the lease.
    fn majority_since(&self) -> Option<Tick> {
        let mut instants = Vec::from_iter(self.answered.values().copied());
        instants.sort_unstable();
        instants.into_iter().rev().nth(self.terms.managers.majority() - 1)
    }

    /// When to ask the witnesses: once half of the lease is left, and then after each sixth of it. `None` once the
    /// lease has reached its ceiling.
    fn next_request(&self, deadline: Tick) -> Option<Tick> {
        if deadline >= self.ceiling {
            return None;
        }
        let lease = self.terms.lease.as_duration();
        let again = self.asked_at.map_or(Tick::ZERO, |asked| asked.plus(lease / 6));
        Some(deadline.minus(lease / 2).max(again))
    }
}

impl Holder {
    /// Stores what an accepted grant says about witnesses. A grant that names none ends the extensions.
    pub(super) fn take_terms(&mut self, noted: Tick, grant: &Grant, out: &mut Vec<Effect>) {
        let before = self.extensions.take();
        if before.as_ref().is_some_and(|before| before.is_riding) {
            out.push(Effect::Note(Note::RodeThrough));
        }
        let Witnessing::On(terms) = &grant.witnessing else { return };

        // Keep the witnesses' answers to requests that were sent after this grant's request. Otherwise a slow grant
        // would shorten the lease that they have extended.
        let mut answered = before.map(|before| before.answered).unwrap_or_default();
        answered.retain(|witness, since| noted < *since && terms.managers.addresses().contains(witness));

        let terms = terms.clone();
        let ceiling = holder_deadline(noted, terms.ride_through, self.settings.allowance);
        self.extensions =
            Some(Extensions { terms, ceiling, answered, asked_at: None, leader_at: None, is_riding: false });
        self.extend_lease();
    }

    /// Extends the lease as far as the witnesses' answers allow, and returns whether it got longer.
    fn extend_lease(&mut self) -> bool {
        // Only a leader may revive a lease that has lapsed.
        if !self.live {
            return false;
        }

        let Some(extensions) = &self.extensions else { return false };
        let Some(since) = extensions.majority_since() else { return false };
        let deadline = holder_deadline(since, extensions.terms.lease, self.settings.allowance);
        self.lease.extend(deadline.min(extensions.ceiling))
    }

    pub(super) fn arm_witnesses(&self, out: &mut Vec<Effect>) {
        let next = self.extensions.as_ref().and_then(|extensions| extensions.next_request(self.lease.deadline()));
        out.extend(next.map(|at| Effect::Arm { purpose: Purpose::Witnesses, at }));
    }

    /// Asks all witnesses for an extension, if that is due. A renewal may be in flight at the same time.
    pub(super) fn ask_witnesses(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if !self.live || self.steps_aside {
            return;
        }
        let Some(extensions) = &mut self.extensions else { return };
        if extensions.next_request(self.lease.deadline()).is_none_or(|at| now < at) {
            return;
        }

        extensions.asked_at = Some(now);
        let lease = extensions.terms.lease;
        for witness in extensions.terms.managers.addresses() {
            let call = WitnessCall { witness: witness.clone(), noted: now, executor: self.life.executor };
            let request = ExtensionRequest {
                witness: witness.clone(),
                lease_key: self.life.lease_key.clone(),
                lease,
                ride_through_left: extensions.ceiling.since(now),
                timeline: self.timeline,
                serving: self.shards.open().collect(),
            };
            out.push(Effect::AskWitness { call, request, within: lease.as_duration() / 2 });
        }
        self.arm_witnesses(out);
    }

    /// Handles a witness's answer.
    pub(super) fn witnessed(&mut self, now: Tick, call: WitnessCall, answer: ExtensionAnswer, out: &mut Vec<Effect>) {
        if call.executor != self.life.executor {
            return;
        }
        let Some(extensions) = &mut self.extensions else { return };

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

    /// The pause after a failed renewal, if witnesses can extend the lease.
    ///
    /// Witnesses are managers too. If the whole fleet kept retrying renewals, that load would delay its requests for
    /// extensions. So the retry waits until the witnesses have been asked, and the pause is long while no witness knows
    /// of a leader.
    pub(super) fn witnessed_pause(&mut self, now: Tick) -> Option<Duration> {
        if !self.live {
            return None;
        }
        let extensions = self.extensions.as_ref()?;

        let lease = extensions.terms.lease.as_duration();
        let left = self.lease.deadline().since(now);

        // Only a small fleet renews this early in a lease. It keeps its pace, so a brief fault needs no witness.
        let is_early = left > lease * 2 / 3 + SHORTEST_RENEWAL_INTERVAL;
        if is_early && !extensions.is_riding {
            return Some(SHORTEST_RENEWAL_INTERVAL);
        }

        let has_leader = extensions.leader_at.is_some_and(|at| now.since(at) < lease);
        let (until_asked, longest) = match (extensions.is_riding, has_leader) {
            (false, _) => (left.saturating_sub(lease / 2), (left / 2).clamp(lease / 30, lease / 4)),
            (true, true) => (Duration::ZERO, lease / 3),
            (true, false) => (Duration::ZERO, lease * 4),
        };
        Some(until_asked + longest - self.random.jitter().of(longest / 2))
    }
}
