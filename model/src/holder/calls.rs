//! Registers and renews. At most one call is in flight, and this module alone decides when to repeat one.

use super::event::{Attempt, Effect, Exit, Identity, Life, Loss, Note, Purpose, Request};
use super::leaving::Manner;
use super::{Following, Holder, Phase};
use crate::backoff;
use crate::error::{CallError, Refusal};
use crate::follow::ExecutorKind;
use crate::ids::{GrantSeq, ManagerId, Revision};
use crate::lease::{
    FIRST_PAUSE, attempt_deadline, holder_deadline, renew_at, renewal_wait, retry_pause, spread_renewal,
};
use crate::program::is_wrong_program;
use crate::protocol::{Grant, Registration, Renewal};
use crate::quota::account::Receipt;
use crate::set::Holdings;
use crate::time::Tick;
use std::time::Duration;

/// The least time from a grant to the next renewal. It prevents a busy loop if every grant arrives already expired.
const LEAST_GAP: Duration = Duration::from_millis(20);

/// The longest deadline of an attempt to register, unless `call_deadline_floor` is longer.
const LONGEST_REGISTRATION: Duration = Duration::from_secs(10);

/// The longest pause between registrations that a busy manager sheds or does not answer.
const LONGEST_BUSY_PAUSE: Duration = Duration::from_secs(15);

/// What a refused registration or renewal means.
enum Verdict {
    /// Try again.
    Again,
    /// The registration is gone.
    NewLife,
    /// Never try again.
    Leave { code: u8, deregister: bool },
}

/// Decides what to do about a refusal.
///
/// A malformed registration is final, because a retry would send the same. A malformed renewal is retried, because the
/// next renewal may carry a different claim, and so may be valid.
const fn verdict(refusal: &Refusal, registering: bool) -> Verdict {
    match refusal {
        Refusal::UnknownExecutor | Refusal::Unheard => Verdict::NewLife,
        // Two processes with one name are a configuration mistake. If a supervisor restarted them, they would displace
        // each other forever.
        Refusal::Superseded => Verdict::Leave { code: 78, deregister: true },
        Refusal::Mismatch { .. } => Verdict::Leave { code: 78, deregister: false },
        Refusal::BadCredential(_) => Verdict::Leave { code: 77, deregister: false },
        Refusal::InvalidField(_) | Refusal::UnknownMethod { .. } if registering => {
            Verdict::Leave { code: 78, deregister: false }
        }
        Refusal::InvalidField(_)
        | Refusal::UnknownMethod { .. }
        | Refusal::ShardingNotReady { .. }
        | Refusal::WrongOwner { .. }
        | Refusal::HandoffInProgress { .. }
        | Refusal::ShardUnassigned { .. }
        | Refusal::ShardParked { .. }
        | Refusal::Draining { .. }
        | Refusal::NotLeader { .. }
        | Refusal::LeadershipUnconfirmed { .. }
        | Refusal::StoreUnavailable { .. }
        | Refusal::EpochFenced { .. }
        | Refusal::PlanStale { .. }
        | Refusal::Overloaded { .. }
        | Refusal::QuotaExhausted(_)
        | Refusal::InvocationRejected { .. }
        | Refusal::AppUnavailable { .. }
        | Refusal::NameTaken { .. }
        | Refusal::AppFault { .. }
        | Refusal::OplogDamaged { .. } => Verdict::Again,
    }
}

impl Holder {
    /// Calls the manager now, unless a call is in flight or there is nothing to ask.
    pub(super) fn call(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.call.is_some() || !self.renews() {
            return;
        }

        let attempt = self.attempt(now);
        let scheduled_at = self.next_call.take();
        self.is_on_schedule &= scheduled_at.is_some_and(|at| at <= now);
        self.must_call_again = false;
        self.has_asked_to_register = true;

        let request = match self.following {
            None => Request::Register(Box::new(self.registration())),
            Some(following) => Request::Renew(Box::new(self.renewal(following))),
        };

        let within = if self.ttl.is_none() { self.first_deadline() } else { self.call_timeout() };
        out.push(Effect::Call { attempt, request, within });
        self.await_answer(now, out);
    }

    /// Numbers a new call, and records it as the one in flight.
    pub(super) fn attempt(&mut self, now: Tick) -> Attempt {
        self.attempts += 1;
        let attempt = Attempt { number: self.attempts, noted: now, executor: self.life.executor };
        self.call = Some(attempt);
        attempt
    }

    fn registration(&self) -> Registration {
        let Identity { cluster, name, address, zone, weight, oplog_store, program, .. } = self.identity.clone();
        Registration {
            shard_count: self.shard_count,
            zone,
            weight,
            oplog_store,
            previous_life: self.previous_life,
            timeline: self.timeline,
            program,
            report: self.report.clone(),
            ..Registration::new(cluster, self.life.clone(), name, address)
        }
    }

    fn renewal(&self, following: Following) -> Renewal {
        let claim = self.claim().expect("a manager is followed");
        Renewal {
            epoch_floors: self.floors.iter().map(|(shard, epoch)| (*shard, *epoch)).collect(),
            report: self.report.clone(),
            program: self.identity.program.clone(),
            timeline: self.timeline,
            ..Renewal::new(self.life.executor, self.life.lease_key.clone(), claim, following.heard)
        }
    }

    /// The timeout of one call to a manager.
    pub(super) fn call_timeout(&self) -> Duration {
        let floor = self.settings.call_deadline_floor;
        let plain = self.ttl.map_or(floor, |ttl| attempt_deadline(ttl, floor));
        self.witnessed_lease().map_or(plain, |lease| lease / 2)
    }

    /// How long an attempt may take before the first lease. A busy manager is slow to answer, and cutting the attempt
    /// off would only add to its work. If the manager is dead, the connection's pings detect that before this deadline.
    fn first_deadline(&self) -> Duration {
        (self.settings.registration_patience / 6).min(LONGEST_REGISTRATION).max(self.settings.call_deadline_floor)
    }

    /// Whether the current phase sends registrations or renewals.
    fn renews(&self) -> bool {
        match &self.phase {
            Phase::Active => true,
            Phase::Leaving(leaving) => leaving.renewing && self.following.is_some(),
            Phase::New | Phase::Unborn | Phase::Deregistering(_) | Phase::Gone => false,
        }
    }

    /// Calls at once. If a call is in flight, calls again after its answer, because its claim may be out of date.
    pub(super) fn call_at_once(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.must_call_again = self.call.is_some();
        self.call(now, out);
    }

    /// Calls at a random time within `spread`, unless a call is in flight or is due sooner.
    pub(super) fn call_soon(&mut self, now: Tick, spread: Duration, out: &mut Vec<Effect>) {
        let at = now.plus(self.random.jitter().of(spread));
        if self.call.is_none() && self.next_call.is_none_or(|next| at < next) {
            self.call_later(at, out);
        }
    }

    pub(super) fn call_later(&mut self, at: Tick, out: &mut Vec<Effect>) {
        self.next_call = Some(at);
        self.is_on_schedule = false;
        out.push(Effect::Arm { purpose: Purpose::Call, at });
    }

    /// Handles the end of a registration or renewal. A grant counts even if its call had been given up.
    pub(super) fn answered(
        &mut self,
        now: Tick,
        attempt: Attempt,
        result: Result<Grant, CallError>,
        out: &mut Vec<Effect>,
    ) {
        let expected = self.call == Some(attempt);
        if expected {
            self.call = None;
        }
        if attempt.executor != self.life.executor || !self.renews() {
            return;
        }

        match result {
            // Ignore a late grant from another manager. That manager may have been deposed, and its shards given away.
            Ok(grant) if !expected && self.following.is_some_and(|it| it.manager != grant.set.manager) => {}
            Ok(grant) => self.granted(now, attempt, &grant, out),
            Err(error) if expected => self.failed(now, error, out),
            Err(_) => {}
        }
    }

    /// What the quota accounts need to know about `grant`. Call this after the step that has handled the grant. `None`
    /// if the grant was for an earlier life of this executor.
    #[must_use]
    pub fn receipt(&self, attempt: Attempt, grant: &Grant) -> Option<Receipt> {
        if attempt.executor != self.life.executor {
            return None;
        }
        Some(Receipt {
            manager: grant.set.manager,
            followed: self.following.is_some_and(|following| following.manager == grant.set.manager),
            seq: grant.seq,
            noted: attempt.noted,
            expires: holder_deadline(attempt.noted, grant.ttl, self.settings.allowance),
            deadline: self.deadline(),
            allowance: self.settings.allowance,
        })
    }

    /// Applies a grant: its set, its lease, and the time of the next renewal.
    fn granted(&mut self, now: Tick, attempt: Attempt, grant: &Grant, out: &mut Vec<Effect>) {
        let set = &grant.set;
        if self.is_other_count(set.shard_count) {
            return self.refuse_count(now, set.shard_count, out);
        }

        let before = self.following.map(|following| following.manager);
        let ttl = grant.ttl;
        let is_accepted = self.lease.grant(attempt.noted, ttl, self.settings.allowance);
        self.follow(grant, before, out);
        self.size_fence(set.shard_count, out);
        if set.revision >= self.applied() {
            self.advice.clone_from(&grant.advice);
            self.keep_only = grant.keep_only;
        }
        self.continue_drain(out);

        // Close the shards that the set lacks before the fence gets the later deadline.
        self.apply(set, out);
        if is_accepted {
            self.failures = 0;
            self.was_shed = false;
            self.ttl = Some(ttl);
            self.timeline = grant.timeline.or(self.timeline);
            self.take_terms(attempt.noted, grant, out);
            self.ever_granted = true;
            self.arm(now, out);
        }
        self.open_waiting(out);

        if self.must_call_again {
            self.call(now, out);
        } else if self.call.is_none() && (is_accepted || self.next_call.is_none()) {
            let schedule = if self.is_on_schedule { renew_at } else { spread_renewal };
            let wait = renewal_wait(self.lease.deadline().since(now), grant.renew_after);
            let at = schedule(now, wait, self.random.jitter());
            self.call_later(at.max(now.plus(LEAST_GAP)), out);
            self.is_on_schedule = true;
        }
    }

    /// Follows the manager that sent `grant`. If that is another manager than before, revisions and grants count from
    /// zero.
    fn follow(&mut self, grant: &Grant, before: Option<ManagerId>, out: &mut Vec<Effect>) {
        let manager = grant.set.manager;
        if before != Some(manager) {
            self.following = Some(Following { manager, applied: Revision(0), heard: GrantSeq(0) });
            out.push(Effect::Note(Note::Following { manager, before }));
        }
        if let Some(following) = &mut self.following {
            following.heard = following.heard.max(grant.seq);
        }
    }

    /// Handles a failed registration or renewal: leaves, starts a new life, or schedules a retry.
    fn failed(&mut self, now: Tick, error: CallError, out: &mut Vec<Effect>) {
        if let CallError::Refused(refusal) = &error {
            // Before a follower (an executor that the leader never dials) may take over a name, it must show that it is
            // alive. It does so by repeating the registration with a higher report number.
            if self.life.kind == ExecutorKind::Follower && matches!(refusal, Refusal::NameTaken { .. }) {
                self.report.number += 1;
            }
            match verdict(refusal, self.following.is_none()) {
                // The lease is still live, so there is time to finish running work.
                Verdict::Again if is_wrong_program(refusal) && !self.is_leaving() => {
                    let exit = Exit { code: 78, why: format!("the manager refused for good: {refusal}") };
                    return self.leave(now, exit, Manner::in_order(self.settings.handoff_grace), out);
                }
                Verdict::Again => {}
                Verdict::NewLife => return self.unregistered(now, refusal, out),
                Verdict::Leave { code, deregister } => {
                    let exit = Exit { code, why: format!("the manager refused for good: {refusal}") };
                    return self.leave(now, exit, Manner::at_once(deregister), out);
                }
            }
        }

        // A running executor keeps trying: a renewed certificate is read without a restart.
        if error.is_certificate_refused() && !self.ever_granted {
            let exit = Exit { code: 77, why: format!("manager {}: {error}", self.settings.managers) };
            return self.leave(now, exit, Manner::at_once(false), out);
        }

        self.failures = self.failures.saturating_add(1);
        self.last_failure = Some(error.to_string());
        self.must_call_again = false;
        let next = now.plus(self.pause_after(now, &error));
        out.push(Effect::Note(Note::AttemptFailed { failures: self.failures, next, error }));
        self.call_later(next, out);
    }

    /// The pause before the retry of a call that failed with `error`.
    ///
    /// Once an overloaded manager has refused a registration, the pauses grow much longer, even after later attempts
    /// that get no answer. An unregistered executor has no lease to lose by waiting, and each attempt costs the manager
    /// time that it needs for other registrations.
    fn pause_after(&mut self, now: Tick, error: &CallError) -> Duration {
        let hint = match (self.following, error) {
            (None, CallError::Refused(shed @ Refusal::Overloaded { .. })) => shed.retry_after().unwrap_or_default(),
            (None, CallError::Unknown(_)) if self.was_shed => FIRST_PAUSE,
            _ => return self.pause(now),
        };
        self.was_shed = true;

        // Several attempts must fit before a first registration is given up.
        let longest = if self.ever_granted { LONGEST_BUSY_PAUSE } else { self.patience_until.since(now) / 4 };
        let pause = backoff::doubled(FIRST_PAUSE, self.failures.saturating_mul(2), longest.min(LONGEST_BUSY_PAUSE));
        hint + pause - self.random.jitter().of(pause)
    }

    /// The usual pause before a retry. Without witnesses, it is at most the timeout of a call. Otherwise an executor
    /// without a lease could pause for longer than a whole short lease.
    fn pause(&mut self, now: Tick) -> Duration {
        if let Some(pause) = self.witnessed_pause(now) {
            return pause;
        }
        let left = self.lease.deadline().since(now);
        retry_pause(self.failures, left, self.random.jitter()).min(self.call_timeout())
    }

    /// Handles the loss of the registration: closes the fence, sweeps every shard, and asks for a new life.
    fn unregistered(&mut self, now: Tick, refusal: &Refusal, out: &mut Vec<Effect>) {
        out.push(Effect::Note(Note::Unregistered { refusal: refusal.clone() }));
        self.failures = if self.following.is_none() { self.failures.saturating_add(1) } else { 0 };

        self.end_lease(out);
        self.tell_lost(Loss::Unregistered, |_, _| true, out);
        self.lose(Duration::ZERO, |_, _| Some(Loss::Unregistered), out);

        self.following = None;
        self.advice = None;
        self.must_call_again = false;
        self.next_call = None;
        self.fenced.clear();
        self.floors.clear();
        // The next life may join a restored store, where the epochs of these refusals mean nothing.
        self.report.refusals.clear();
        self.shards.assign(&Holdings::default());

        if let Phase::Leaving(leaving) = &mut self.phase {
            leaving.deregister = false;
            return;
        }
        if self.is_stopping() {
            return self.leave(now, super::stopping::asked_to_stop(), Manner::at_once(false), out);
        }

        self.phase = Phase::Unborn;
        out.push(Effect::AskIdentity);
    }

    /// Registers with a new life. Ignores `life` unless the holder has asked for one, because only a manager's refusal
    /// may end the current life.
    pub(super) fn begin_life(&mut self, now: Tick, life: Life, out: &mut Vec<Effect>) {
        if self.phase != Phase::Unborn {
            return;
        }

        self.phase = Phase::Active;
        self.previous_life = Some(self.life.executor);
        self.life = life;
        self.has_asked_to_register = false;

        if self.failures == 0 {
            self.call(now, out);
        } else {
            let next = now.plus(self.pause(now));
            self.call_later(next, out);
        }
    }
}
