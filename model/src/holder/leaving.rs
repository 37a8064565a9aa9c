//! The ways out: asked to (R37), refused for good (R16, R23), nobody answers (R38), nobody left to serve.

use super::event::{Attempt, Effect, Exit, Loss, Note, Purpose, Request};
use super::stopping::asked_to_stop;
use super::{Holder, Phase};
use crate::error::{CallError, Refusal};
use crate::lease::retry_pause;
use crate::protocol::{Deregistration, Ending};
use crate::refusal::Class;
use crate::set::Holdings;
use crate::time::Tick;
use std::time::Duration;

/// How much longer than its grace a sweep may take before a leaving process stops waiting for it. It then leaves without
/// deregistering: what it has not let go of is not given back, the lease runs out instead.
pub const SWEEP_SLACK: Duration = Duration::from_secs(5);

/// How long a leaving process tries to deregister. One attempt gets at most half, so a silent manager cannot use it up.
pub const DEREGISTER_LIMIT: Duration = Duration::from_secs(5);

/// How to leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Manner {
    /// How long running invocations may take.
    grace: Duration,
    /// Whether to give back what was held.
    deregister: bool,
    /// Whether the lease is kept until everything is swept.
    renewing: bool,
}

impl Manner {
    /// Running invocations finish under a live lease, and then everything is given back.
    pub(super) const fn in_order(grace: Duration) -> Self {
        Self { grace, deregister: true, renewing: true }
    }

    /// The shards are lost, or about to be: nothing more is admitted, or renewed.
    pub(super) const fn at_once(deregister: bool) -> Self {
        Self { grace: Duration::ZERO, deregister, renewing: false }
    }
}

/// On the way out, while sweeps run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leaving {
    exit: Exit,
    pub(super) deregister: bool,
    pub(super) renewing: bool,
}

impl Holder {
    pub(super) fn leave(&mut self, now: Tick, exit: Exit, manner: Manner, out: &mut Vec<Effect>) {
        let Manner { grace, deregister, renewing } = manner;
        if let Phase::Leaving(leaving) = &mut self.phase {
            // Refused while it left anyway: the asked-for end stays, the rest is given up.
            leaving.deregister &= deregister;
            leaving.renewing = false;
        } else {
            let exit = if self.is_stopping() { asked_to_stop() } else { exit };
            self.phase = Phase::Leaving(Leaving { exit, deregister, renewing });
        }
        if !renewing {
            self.end_lease(out);
            self.tell_lost(Loss::Leaving, |_, _| true, out);
        }
        self.lose(grace, |_, _| Some(Loss::Leaving), out);
        self.shards.assign(&Holdings::default());
        self.wait_until(now.plus(grace).plus(SWEEP_SLACK), out);
    }

    /// Whether it stays registered for the host's last work. If nobody can take its shards, the whole service is stopping.
    pub(super) fn keeps_quotas(&self) -> bool {
        let is_orderly = matches!(self.phase, Phase::Leaving(Leaving { deregister: true, renewing: true, .. }));
        is_orderly && self.needs_quotas && self.live && self.advice.as_ref().is_some_and(|advice| !advice.no_taker)
    }

    /// Goes on once everything is swept. Whatever call is in flight is not waited for (R17).
    pub(super) fn finish(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let Phase::Leaving(leaving) = &self.phase else { return };
        if self.shards.is_draining() || self.keeps_quotas() {
            return;
        }
        let Leaving { exit, deregister, .. } = leaving.clone();
        self.end_lease(out);
        if self.call.take().is_some() {
            out.push(Effect::CancelCall);
        }
        if !deregister || !self.asked {
            return self.exit(exit, out);
        }
        self.phase = Phase::Deregistering(exit);
        (self.failures, self.last_failure) = (0, None);
        self.deregister(now, out);
        self.wait_until(now.plus(DEREGISTER_LIMIT), out);
    }

    /// Makes one attempt to give everything back.
    pub(super) fn deregister(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.next_call = None;
        let attempt = self.attempt(now);
        let within = self.within().min(DEREGISTER_LIMIT / 2);
        let Self { life, .. } = self;
        let request = Request::Deregister(Deregistration {
            executor: life.executor,
            lease_key: life.lease_key.clone(),
            quotas: None,
            ending: Ending::Stop,
        });
        out.push(Effect::Call { attempt, request, within });
    }

    pub(super) fn wait_until(&mut self, at: Tick, out: &mut Vec<Effect>) {
        self.leave_until = at;
        out.push(Effect::Arm { purpose: Purpose::Leave, at });
    }

    /// An attempt to deregister has ended. Repeating one is harmless: the second finds no such executor.
    pub(super) fn deregistered(
        &mut self,
        now: Tick,
        attempt: Attempt,
        result: Result<(), CallError>,
        out: &mut Vec<Effect>,
    ) {
        let Phase::Deregistering(exit) = self.phase.clone() else { return };
        if self.call.take_if(|call| *call == attempt).is_none() {
            return;
        }
        let error = match result {
            Ok(()) | Err(CallError::Refused(Refusal::UnknownExecutor)) => return self.exit(exit, out),
            Err(error) => error,
        };
        self.failures += 1;
        self.last_failure = Some(error.to_string());
        let next = now.plus(retry_pause(self.failures, self.leave_until.since(now), self.random.jitter()));
        let is_final = matches!(&error, CallError::Refused(refusal) if refusal.class() != Class::Retry);
        // A life that no manager has answered does not wait for one.
        if is_final || self.following.is_none() || next >= self.leave_until {
            self.give_up_deregistering(exit, out);
        } else {
            self.call_later(next, out);
        }
    }

    fn give_up_deregistering(&mut self, exit: Exit, out: &mut Vec<Effect>) {
        let error = self.last_failure.take().unwrap_or_else(|| "no answer".to_owned());
        out.push(Effect::Note(Note::NotDeregistered { error }));
        self.exit(exit, out);
    }

    /// The longest wait is over.
    pub(super) fn stop_waiting(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if now < self.leave_until {
            return;
        }
        match &self.phase {
            // It only keeps its quotas.
            Phase::Leaving(_) if !self.shards.is_draining() => {}
            Phase::Leaving(Leaving { exit, .. }) => {
                let left = self.shards.draining().len();
                let why = format!("{}; {left} shards were not let go of in time and are not given back", exit.why);
                let code = exit.code.max(1);
                self.exit(Exit { code, why }, out);
            }
            Phase::Deregistering(exit) => self.give_up_deregistering(exit.clone(), out),
            Phase::New | Phase::Active | Phase::Unborn | Phase::Gone => {}
        }
    }

    /// R38: only a process that was never granted anything gives up.
    pub(super) fn lose_patience(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.ever_granted || self.is_leaving() || now < self.patience_until {
            return;
        }
        let patience = self.settings.registration_patience;
        let last = self.last_failure.as_deref().unwrap_or("the first attempt is still unanswered");
        let why = format!(
            "no manager took the registration within {patience:?}: {} attempts at {}; the last one: {last}",
            self.attempts, self.settings.managers
        );
        self.leave(now, Exit { code: 69, why }, Manner::at_once(true), out);
    }

    /// Nothing can be swept or recovered any more: the fence closes and stays closed, and what was held is given back,
    /// for storage to fence what still runs (S6).
    pub(super) fn host_gone(&mut self, out: &mut Vec<Effect>) {
        if matches!(self.phase, Phase::Deregistering(_) | Phase::Gone) {
            return;
        }
        self.end_lease(out);
        self.shards.abandon();
        let deregister = match &self.phase {
            Phase::Leaving(leaving) => leaving.deregister,
            Phase::New | Phase::Active | Phase::Unborn | Phase::Deregistering(_) | Phase::Gone => true,
        };
        let exit = Exit { code: 1, why: "the agents' host is gone".to_owned() };
        self.phase = Phase::Leaving(Leaving { exit, deregister, renewing: false });
    }

    pub(super) fn exit(&mut self, exit: Exit, out: &mut Vec<Effect>) {
        if self.phase == Phase::Gone {
            return;
        }
        self.phase = Phase::Gone;
        self.end_lease(out);
        self.tell_lost(Loss::Leaving, |_, _| true, out);
        if self.call.take().is_some() {
            out.push(Effect::CancelCall);
        }
        out.push(Effect::Exit(exit));
    }
}
