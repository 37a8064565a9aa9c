//! Deletes an agent.
//!
//! A deletion is one atomic call of the store. If this executor stops before that call, nothing is deleted, and the next
//! owner answers the caller's retry. A deletion needs no replay, so an oplog that cannot be read can still be deleted.

use super::super::agent_outcome::given_up;
use super::super::agent_phase::{Deletion, Phase};
use super::{APPEND_ATTEMPTS, AgentCore, Effect, Job, Reply, Work};
use leasehold_model::error::{CallError, Refusal};
use leasehold_persistence::oplog::{EntryIndex, Error};

impl AgentCore {
    /// Begins a deletion without a replay, if that is the first job after the claim. Returns whether it did.
    ///
    /// `next` is the oplog's next index, as the claim gave it.
    pub(super) fn delete_unread(&mut self, next: EntryIndex, out: &mut Vec<Effect>) -> bool {
        while let Some(job) = self.queue.pop_front_if(|job| job.work == Work::Delete) {
            match self.gate(self.moment, &job) {
                Ok(()) => {
                    self.next = next;
                    self.delete(job, out);
                    return true;
                }
                Err(refusal) => out.push(Effect::Answer(job.id, Err(refusal.into()))),
            }
        }
        false
    }

    /// Answers the jobs that must not create a deleted agent again: another deletion, and a recovery that listed the
    /// agent before it was deleted.
    pub(super) fn stay_deleted(&mut self, out: &mut Vec<Effect>) {
        let begins_nothing = |job: &mut Job| matches!(job.work, Work::Open | Work::Delete);
        while self.gone
            && self.phase == Phase::Dormant
            && let Some(job) = self.queue.pop_front_if(begins_nothing)
        {
            match self.gate(self.moment, &job) {
                Ok(()) if job.work == Work::Delete => self.delete(job, out),
                Ok(()) => out.push(Effect::Answer(job.id, Ok(Reply::default()))),
                Err(refusal) => out.push(Effect::Answer(job.id, Err(refusal.into()))),
            }
        }
    }

    pub(super) fn delete(&mut self, job: Job, out: &mut Vec<Effect>) {
        self.enter(Phase::Deleting(Box::new(Deletion { job, doubt: None })), out);
    }

    pub(super) fn deleted(&mut self, mut deletion: Box<Deletion>, answer: Result<(), Error>, out: &mut Vec<Effect>) {
        let job = deletion.job.id;
        // Whatever the outcome, the next job must claim and read the oplog again.
        self.phase = Phase::Dormant;
        self.gone = answer.is_ok();

        let refused = match answer {
            Ok(()) => return out.push(Effect::Answer(job, Ok(Reply::default()))),
            Err(Error::Fenced { recorded, .. }) => {
                return self.latch(recorded, Some((job, deletion.doubt.is_some())), out);
            }
            // An append of unknown outcome was stored late. The deletion is tried once more, on the oplog as it is now.
            Err(Error::IndexConflict { .. }) if self.conflicted != Some(job) => {
                self.conflicted = Some(job);
                return self.queue.push_front(deletion.job);
            }
            // Repeating the deletion is safe: it names the oplog's next index, so it cannot delete later entries.
            Err(Error::Unknown(said)) => {
                deletion.doubt = Some(said.clone());
                if self.wait(APPEND_ATTEMPTS, out) {
                    self.phase = Phase::Deleting(deletion);
                    return;
                }
                Refusal::StoreUnavailable { why: said }
            }
            Err(Error::Unavailable(why)) => {
                if self.wait(APPEND_ATTEMPTS, out) {
                    self.phase = Phase::Deleting(deletion);
                    return;
                }
                Refusal::StoreUnavailable { why }
            }
            Err(error @ (Error::IndexConflict { .. } | Error::Corrupt { .. } | Error::Invalid(_))) => given_up(&error),
        };

        let answer = match deletion.doubt {
            Some(said) => CallError::Unknown(format!("{} may or may not be deleted: {said}", self.identity.agent)),
            None => refused.into(),
        };
        out.push(Effect::Answer(job, Err(answer)));
    }
}
