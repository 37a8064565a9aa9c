//! Ends an executor: it closes and sweeps its shards, deregisters, and exits.
//!
//! An executor leaves when it is asked to stop, when a manager refuses it for good, when no manager answers its first
//! registration, or when its host is gone.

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

/// How much longer than its grace a sweep may take before a leaving process stops waiting for it. The process then
/// exits without deregistering, so that shards which may still be in use move only after the lease has lapsed.
pub const SWEEP_SLACK: Duration = Duration::from_secs(5);

/// How long a leaving process tries to deregister. One attempt gets at most half of this time, so that time is left for
/// a retry if a manager does not answer.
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

    /// For shards that are lost or about to be lost. Work stops at once, and the lease is not renewed.
    pub(super) const fn at_once(deregister: bool) -> Self {
        Self { grace: Duration::ZERO, deregister, renewing: false }
    }
}

/// The state of a leaving executor while its sweeps run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leaving {
    exit: Exit,
    pub(super) deregister: bool,
    pub(super) renewing: bool,
}

impl Holder {
    /// Closes and sweeps every shard. [`Holder::finish`] goes on when the sweeps are over.
    pub(super) fn leave(&mut self, now: Tick, exit: Exit, manner: Manner, out: &mut Vec<Effect>) {
        let Manner { grace, deregister, renewing } = manner;
        if let Phase::Leaving(leaving) = &mut self.phase {
            // The executor is leaving already. It keeps its first exit code and reason, but stops renewing.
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

    /// Whether a leaving executor stays registered because the host's remaining work needs quotas. It does not stay if
    /// no other executor can take its shards, because that means that the whole service is stopping.
    pub(super) fn keeps_quotas(&self) -> bool {
        let is_orderly = matches!(self.phase, Phase::Leaving(Leaving { deregister: true, renewing: true, .. }));
        is_orderly && self.needs_quotas && self.live && self.advice.as_ref().is_some_and(|advice| !advice.no_taker)
    }

    /// Deregisters or exits once a leaving executor has swept everything. A call in flight is cancelled.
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
        if !deregister || !self.has_asked_to_register {
            return self.exit(exit, out);
        }

        self.phase = Phase::Deregistering(exit);
        self.failures = 0;
        self.last_failure = None;
        self.deregister(now, out);
        self.wait_until(now.plus(DEREGISTER_LIMIT), out);
    }

    /// Makes one attempt to give everything back.
    pub(super) fn deregister(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.next_call = None;
        let attempt = self.attempt(now);
        let within = self.call_timeout().min(DEREGISTER_LIMIT / 2);
        let request = Request::Deregister(Deregistration {
            executor: self.life.executor,
            lease_key: self.life.lease_key.clone(),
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
        if self.call != Some(attempt) {
            return;
        }
        self.call = None;

        let error = match result {
            Ok(()) | Err(CallError::Refused(Refusal::UnknownExecutor)) => return self.exit(exit, out),
            Err(error) => error,
        };
        self.failures += 1;
        self.last_failure = Some(error.to_string());

        let next = now.plus(retry_pause(self.failures, self.leave_until.since(now), self.random.jitter()));
        let is_final = matches!(&error, CallError::Refused(refusal) if refusal.class() != Class::Retry);
        // If no manager has ever answered this life, one attempt is enough.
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

    /// Handles the timer [`Purpose::Leave`]: gives up waiting for sweeps or for the deregistration.
    pub(super) fn stop_waiting(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if now < self.leave_until {
            return;
        }
        match &self.phase {
            // Everything is swept, and the executor stays only for the host's quotas. The host bounds that wait.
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

    /// Leaves if `registration_patience` has passed and the process has never received a grant.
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

    /// Leaves without sweeping, because the host that would do so is gone. The fence closes for good and the shards are
    /// given back. If any work still runs, storage fences its writes.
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
