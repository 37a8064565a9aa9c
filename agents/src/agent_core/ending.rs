//! Ends an agent, and answers the jobs that cannot be done.

use super::super::agent_outcome::{given_up, retryable};
use super::super::agent_phase::{Closing, Phase, Running};
use super::{APPEND_ATTEMPTS, AgentCore, Effect, JobId, OPEN_ATTEMPTS, Work};
use leasehold_model::ShardEpoch;
use leasehold_model::error::{CallError, Refusal};
use leasehold_persistence::oplog::{Error, Writer};

impl AgentCore {
    /// Stops the agent for good because the store has fenced it: refuses all jobs, and tells the host.
    ///
    /// `running` is the job under way, and whether an earlier attempt of it may have been stored.
    pub(super) fn latch(&mut self, recorded: Option<Writer>, running: Option<(JobId, bool)>, out: &mut Vec<Effect>) {
        let recorded = recorded.map(|writer| writer.epoch);
        let shown = recorded.unwrap_or(ShardEpoch::NEVER_OWNED);
        let refusal = self.identity.fenced(shown);

        if let Some((job, doubt)) = running {
            let unknown = || CallError::Unknown(format!("{refusal}; an earlier attempt may have been written"));
            out.push(Effect::Answer(job, Err(if doubt { unknown() } else { refusal.clone().into() })));
        }

        self.refuse_queue(&refusal, out);
        self.phase = Phase::Fenced(shown);
        out.push(Effect::TellFenced(recorded));
        if self.closing.is_some() {
            self.end(out);
        }
    }

    pub(super) fn stop(&mut self, phase: Phase, out: &mut Vec<Effect>) {
        self.closing = Some(Closing::Swept);
        self.refuse_queue(&self.identity.handoff(), out);

        match phase {
            Phase::Finding(_) | Phase::Appending(_) | Phase::ReadingBack(_) | Phase::Deleting(_) => self.phase = phase,
            Phase::Reserving(_) => self.stop_now(phase, out),
            Phase::Consulting(consulting) if consulting.asked => self.phase = Phase::Consulting(consulting),
            Phase::Consulting(consulting) => {
                out.push(Effect::Answer(consulting.job.id, Err(self.identity.handoff().into())));
                self.end(out);
            }
            Phase::Dormant
            | Phase::Claiming
            | Phase::Replaying(_)
            | Phase::Idle
            | Phase::Suspending
            | Phase::Fenced(_)
            | Phase::Stopped => self.end(out),
        }
    }

    /// Ends the agent at once. The caller of a write that is under way is told that its outcome is unknown.
    pub(super) fn stop_now(&mut self, phase: Phase, out: &mut Vec<Effect>) {
        self.refuse_queue(&self.identity.handoff(), out);

        match phase {
            Phase::Reserving(call) => out.push(Effect::Answer(call.job.id, Err(self.identity.handoff().into()))),
            Phase::Finding(job) => out.push(Effect::Answer(job.id, Err(self.identity.handoff().into()))),
            Phase::Consulting(consulting) => {
                out.push(Effect::DropConsultation);
                out.push(Effect::Answer(consulting.job.id, Err(self.identity.handoff().into())));
            }
            Phase::Deleting(deletion) => {
                let why = format!("shard {} was handed off while the agent was being deleted", self.identity.shard);
                out.push(Effect::Answer(deletion.job.id, Err(CallError::Unknown(why))));
            }
            Phase::Appending(running) | Phase::ReadingBack(running) => {
                let why = format!("shard {} was handed off while its entry was being written", self.identity.shard);
                out.push(Effect::Answer(running.job.id, Err(CallError::Unknown(why))));
            }
            Phase::Dormant
            | Phase::Claiming
            | Phase::Replaying(_)
            | Phase::Idle
            | Phase::Suspending
            | Phase::Fenced(_)
            | Phase::Stopped => {}
        }

        self.end(out);
    }

    pub(super) fn end(&mut self, out: &mut Vec<Effect>) {
        self.phase = Phase::Stopped;
        out.push(Effect::Stop);
    }

    /// Handles a store that has lost acknowledged entries, as after a failover to a replica that lagged.
    ///
    /// The state is given up, and the job is decided once more on the entries that are left. If an earlier attempt may still
    /// be stored, the caller is told that the outcome is unknown.
    pub(super) fn fall_back(&mut self, running: Running, error: &Error, out: &mut Vec<Effect>) {
        self.phase = Phase::Dormant;
        let answer = if running.doubt.is_some() {
            self.in_doubt(&running, &error.to_string())
        } else if self.closing == Some(Closing::Swept) {
            self.identity.handoff().into()
        } else if self.conflicted == Some(running.job.id) {
            given_up(error).into()
        } else {
            self.conflicted = Some(running.job.id);
            return self.queue.push_front(running.job);
        };
        out.push(Effect::Answer(running.job.id, Err(answer)));
    }

    fn in_doubt(&self, running: &Running, why: &str) -> CallError {
        let said = running.doubt.as_ref().map(|said| format!("; the store said: {said}")).unwrap_or_default();
        CallError::Unknown(format!("the entry of {} may or may not be stored: {why}{said}", self.identity.agent))
    }

    /// Tells the caller that the outcome of the append is unknown, and replays the oplog from the last known entry.
    ///
    /// The oplog is not claimed again, because a claim is a write, and reads should go on while the store's disk is full.
    pub(super) fn answer_unknown(&mut self, running: &Running, why: &str, out: &mut Vec<Effect>) {
        out.push(Effect::Answer(running.job.id, Err(self.in_doubt(running, why))));
        self.phase = Phase::Dormant;
        if self.closing.is_none() {
            self.replayed = 0;
            self.enter(Phase::Replaying(None), out);
        }
    }

    pub(super) fn retry_or_give_up(&mut self, phase: Phase, error: Error, out: &mut Vec<Effect>) {
        if let Error::Fenced { recorded, .. } = error {
            return self.latch(recorded, None, out);
        }

        self.turn_away(&error, out);
        if retryable(&error) && !self.queue.is_empty() && self.wait(OPEN_ATTEMPTS, out) {
            self.phase = phase;
        } else {
            self.give_up(&error, out);
        }
    }

    /// Refuses the waiting callers after a few attempts, so that they get the store's error before they time out.
    /// Recoveries keep waiting.
    pub(super) fn turn_away(&mut self, error: &Error, out: &mut Vec<Effect>) {
        if self.attempts + 1 >= APPEND_ATTEMPTS {
            let (opens, invocations) = self.queue.drain(..).partition(|job| job.work == Work::Open);
            self.queue = invocations;
            self.refuse_queue(&given_up(error), out);
            self.queue = opens;
        }
    }

    /// Refuses all waiting jobs because the oplog cannot be opened. The next job tries again.
    pub(super) fn give_up(&mut self, error: &Error, out: &mut Vec<Effect>) {
        self.refuse_queue(&given_up(error), out);
        self.phase = Phase::Dormant;
    }

    /// Like [`Self::give_up`], for an oplog that is claimed but cannot be read. Deletions stay queued, as they read nothing.
    pub(super) fn give_up_reading(&mut self, error: &Error, out: &mut Vec<Effect>) {
        let (deletions, others) = self.queue.drain(..).partition(|job| job.work == Work::Delete);
        self.queue = others;
        self.give_up(error, out);
        self.queue = deletions;
    }

    fn refuse_queue(&mut self, refusal: &Refusal, out: &mut Vec<Effect>) {
        out.extend(self.queue.drain(..).map(|job| Effect::Answer(job.id, Err(refusal.clone().into()))));
    }
}
