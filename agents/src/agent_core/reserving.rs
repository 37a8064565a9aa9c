//! Reserves the quotas that a method costs, right before it runs.
//!
//! Replays, and retries whose idempotency key is already used, reserve nothing. A call is *free* if it needs no quota.

use super::{AgentCore, Effect, Job, JobId, TIME_TO_ANSWER, Work};
use crate::agent_phase::{Closing, Consulting, Phase, Prepared};
use crate::agent_type::Decision;
use crate::quotas::{Costs, MethodCosts};
use leasehold_model::Tick;
use leasehold_model::error::Refusal;
use leasehold_model::refusal::QuotaExhausted;
use std::sync::Arc;

/// The most times that a call which waits for a quota lets the agent's free calls go first. Each time, it may lose its
/// place in the quota's queue.
const MAX_YIELDS: u32 = 8;

impl AgentCore {
    /// Sets what the agent's methods reserve.
    #[must_use]
    pub fn with_costs(mut self, costs: Option<Arc<MethodCosts>>) -> Self {
        self.costs = costs;
        self
    }

    /// The invocation that is under way.
    pub(crate) fn running_job(&self) -> Option<JobId> {
        self.phase.job().map(|job| job.id)
    }

    /// When a wait for a quota must end. `None` means that nothing may wait, as during a hand-over.
    pub(crate) fn quota_deadline(&self) -> Option<Tick> {
        if self.closing == Some(Closing::Swept) {
            return None;
        }
        let job = self.phase.job()?;

        let jobs = self.queue.iter().chain([job]);
        if let Phase::Consulting(_) = self.phase {
            let is_same_call =
                |other: &&Job| other.id == job.id || job.work.key().is_some_and(|key| other.work.key() == Some(key));
            jobs.filter(is_same_call).map(|job| job.until).max()
        } else if !matches!(self.phase, Phase::Reserving(_)) {
            None
        } else if self.yields_of(job) < MAX_YIELDS && self.queue.iter().any(|queued| self.is_free(queued)) {
            // The wait is interrupted at once, to let the free calls pass.
            Some(Tick(0))
        } else {
            jobs.map(|job| job.until).min()
        }
    }

    /// Runs a call, once its costs are reserved. A call that the agent rejects costs nothing.
    pub(super) fn reserve_and_run(&mut self, call: Prepared, out: &mut Vec<Effect>) {
        if let (Some(costs), Decision::Outside(_), Work::Invoke { method, .. }) =
            (&self.costs, &call.decision, &call.job.work)
            && let Err(misspelt) = costs.check_spelling(self.identity.agent.kind(), method)
        {
            return self.refuse(&call.job, Refusal::InvalidField(misspelt), out);
        }

        if matches!(call.decision, Decision::Reject(_) | Decision::UnknownMethod) {
            return self.run(call, out);
        }
        let Some(costs) = self.costs_of(&call.job) else { return self.run(call, out) };
        if let Err(refusal) = self.may_begin(&call.job) {
            return self.refuse(&call.job, refusal, out);
        }

        out.push(Effect::Reserve(call.job.id, Arc::clone(costs)));
        self.phase = Phase::Reserving(Box::new(call));
    }

    /// Asks the application again. Each attempt uses the quotas, so each reserves them anew.
    pub(super) fn consult_again(&mut self, consulting: Box<Consulting>, out: &mut Vec<Effect>) {
        if self.costs_of(&consulting.job).is_none() {
            return self.consult(consulting, out);
        }
        let Consulting { job, question, attempts, .. } = *consulting;
        let decision = Decision::Outside(question.state);
        self.reserve_and_run(Prepared { job, payload: question.payload, decision, attempts }, out);
    }

    pub(super) fn reserved(&mut self, call: Prepared, reserved: Result<(), Refusal>, out: &mut Vec<Effect>) {
        match reserved.and_then(|()| self.may_begin(&call.job)) {
            Ok(()) => self.run(call, out),
            Err(refusal @ Refusal::QuotaExhausted(QuotaExhausted { waited: true, .. })) => {
                self.interrupt_wait(call.job, &refusal, out);
            }
            Err(refusal) => self.refuse(&call.job, refusal, out),
        }
    }

    /// Refuses `job`, because its decider could not get a reservation of its own.
    pub(super) fn decider_not_served(&mut self, job: &Job, refusal: Refusal, out: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        let refusal = if self.closing == Some(Closing::Swept) { self.identity.handoff() } else { refusal };
        self.conclude(job, Err(refusal.into()), out);
    }

    /// Interrupts the wait for a quota, and queues the free calls first.
    ///
    /// Of the other calls, those whose time is up are refused: their callers would otherwise time out without knowing
    /// that nothing was done. The rest are queued behind the free calls, and wait for the quota again in their turn.
    fn interrupt_wait(&mut self, job: Job, refusal: &Refusal, out: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        let (free, limited): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.queue).into_iter().partition(|queued| self.is_free(queued));
        self.yields = (job.id, self.yields_of(&job) + u32::from(!free.is_empty()));
        self.queue.extend(free);

        for job in [job].into_iter().chain(limited) {
            if job.until > self.moment.now.plus(TIME_TO_ANSWER) {
                self.queue.push_back(job);
            } else {
                out.push(Effect::Answer(job.id, Err(refusal.clone().into())));
            }
        }
    }

    fn run(&mut self, Prepared { job, payload, decision, attempts }: Prepared, out: &mut Vec<Effect>) {
        let Decision::Outside(state) = decision else { return self.settle(job, &payload, decision, out) };
        let question = self.question(&job, payload, state);
        self.consult(Box::new(Consulting { job, question, attempts, asked: false, unavailable: None }), out);
    }

    fn costs_of(&self, job: &Job) -> Option<&Costs> {
        let Work::Invoke { method, .. } = &job.work else { return None };
        self.costs.as_ref()?.of(method)
    }

    fn is_free(&self, job: &Job) -> bool {
        self.costs_of(job).is_none() || job.work.key().is_some_and(|key| self.recent.find(key).is_some())
    }

    fn yields_of(&self, job: &Job) -> u32 {
        if self.yields.0 == job.id { self.yields.1 } else { 0 }
    }
}
