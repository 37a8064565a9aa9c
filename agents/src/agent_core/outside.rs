//! Asks an application to decide a method, for agent types that *decide outside* this process.
//!
//! The application is never called for an agent that is fenced, or whose shard is lost or being handed off. It may be
//! called several times for one invocation, but its decision is stored once.

use super::super::agent_outcome::backoff;
use super::super::agent_phase::{Closing, Consulting, Phase};
use super::super::agent_type::{Decision, Question, Undecided};
use super::{AgentCore, Effect, Job, Reply, Work};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::Closed;
use serde_json::Value;
use std::time::Duration;

/// After a pause, another attempt is made only if the caller will still wait for this long. It covers the call to the
/// application and the delivery of the answer.
pub(crate) const TIME_TO_ANSWER: Duration = Duration::from_millis(100);

impl AgentCore {
    /// Builds the question for `job`. `state` is the value that the agent's type returned in `Decision::Outside`.
    pub(super) fn question(&self, job: &Job, payload: Value, state: Value) -> Question {
        let Work::Invoke { method, key, .. } = &job.work else {
            unreachable!("only invocations are decided, this is {job:?}")
        };
        Question {
            agent: self.identity.agent.clone(),
            method: method.clone(),
            payload,
            state,
            idempotency_key: key.clone(),
            epoch: self.identity.writer.epoch,
        }
    }

    pub(super) fn may_begin(&self, job: &Job) -> Result<(), Refusal> {
        match self.closing {
            Some(Closing::Swept) => Err(self.identity.handoff()),
            Some(Closing::Leaving) | None => self.gate(self.moment, job),
        }
    }

    /// Asks the application, if the job may still begin.
    pub(super) fn consult(&mut self, mut consulting: Box<Consulting>, out: &mut Vec<Effect>) {
        match self.may_begin(&consulting.job) {
            Ok(()) => {
                consulting.asked = true;
                out.push(Effect::Consult(consulting.question.clone()));
                self.phase = Phase::Consulting(consulting);
            }
            Err(refusal) => self.refuse(&consulting.job, refusal, out),
        }
    }

    /// Handles the application's answer, or the failure to get one.
    pub(super) fn decided(
        &mut self,
        mut consulting: Box<Consulting>,
        answer: Result<Decision, Undecided>,
        out: &mut Vec<Effect>,
    ) {
        let kind = self.identity.agent.kind().to_owned();
        if let Err(Undecided::Away(why) | Undecided::Unusable(why)) = &answer {
            self.charges.failed(&consulting.job, why);
            if let Some(refusal) = self.charges.used_up(&kind, &consulting.job) {
                return self.fault(&consulting.job, refusal, out);
            }
        }

        // Once the lease is over, the decision is not stored, because the next owner may already be at work.
        if self.moment.gate == Err(Closed::NotReady) {
            let executor = self.identity.executor.to_string();
            return self.refuse(&consulting.job, Refusal::ShardingNotReady { executor }, out);
        }

        match answer {
            Ok(Decision::Outside(_)) => {
                let why = "it cannot ask in its turn".to_owned();
                self.fault(&consulting.job, Refusal::AppFault { kind, why }, out);
            }
            Ok(decision) => self.settle(consulting.job, &consulting.question.payload, decision, out),
            Err(Undecided::Unusable(why)) => self.fault(&consulting.job, Refusal::AppFault { kind, why }, out),
            Err(Undecided::Away(why)) => {
                consulting.attempts += 1;
                consulting.asked = false;
                let pause = backoff(consulting.attempts);
                let answer_by = self.moment.now.plus(pause + TIME_TO_ANSWER);
                let unavailable = Refusal::AppUnavailable { kind, why };

                if self.closing == Some(Closing::Swept) {
                    let refusal = self.identity.handoff();
                    self.refuse(&consulting.job, refusal, out);
                } else if answer_by >= consulting.job.until {
                    self.refuse(&consulting.job, unavailable, out);
                } else {
                    consulting.unavailable = Some((answer_by, unavailable));
                    out.push(Effect::Wait(pause));
                    self.phase = Phase::Consulting(consulting);
                }
            }
        }
    }

    /// While the application is unavailable, refuses the queued invocations whose callers stop waiting before it can
    /// answer. Otherwise those callers would time out, and not know that nothing was done.
    pub(super) fn refuse_who_cannot_wait(&mut self, out: &mut Vec<Effect>) {
        let Phase::Consulting(consulting) = &self.phase else { return };
        let Some((answer_by, refusal)) = &consulting.unavailable else { return };
        self.queue.retain(|job| {
            // A retry of the present call stays, because it can share that call's answer.
            let is_repeat = job.work.key().is_some() && job.work.key() == consulting.job.work.key();
            let waits = job.until > *answer_by || is_repeat || !matches!(job.work, Work::Invoke { .. });
            if !waits {
                out.push(Effect::Answer(job.id, Err(refusal.clone().into())));
            }
            waits
        });
    }

    /// Answers `job`, which has written nothing, and the queued retries of the same call.
    ///
    /// Nothing has been written since `job` began, so the retries would get the same answer by running now.
    pub(super) fn conclude(&mut self, job: &Job, answer: Result<Reply, CallError>, out: &mut Vec<Effect>) {
        let keyed = matches!(job.work, Work::Invoke { key: Some(_), .. });

        if !keyed || !self.queue.iter().any(|queued| queued.work == job.work) {
            return out.push(Effect::Answer(job.id, answer));
        }

        out.push(Effect::Answer(job.id, answer.clone()));
        for queued in std::mem::take(&mut self.queue) {
            // A retry that may not begin any more stays queued, and is refused in its turn.
            if queued.work == job.work && self.gate(self.moment, &queued).is_ok() {
                out.push(Effect::Answer(queued.id, answer.clone()));
            } else {
                self.queue.push_back(queued);
            }
        }
    }

    /// Refuses `job` and its retries, because the application gave no usable answer.
    fn fault(&mut self, job: &Job, refusal: Refusal, out: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        self.conclude(job, Err(refusal.into()), out);
    }

    pub(super) fn refuse(&mut self, job: &Job, refusal: Refusal, out: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        out.push(Effect::Answer(job.id, Err(refusal.into())));
    }
}
