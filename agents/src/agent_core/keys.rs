//! Answers calls whose idempotency key has been used, from memory or from the store.

use super::{APPEND_ATTEMPTS, AgentCore, Effect, Job};
use crate::agent_outcome::{given_up, retryable};
use crate::agent_phase::{Closing, Phase};
use crate::agent_recent::KeyUse;
use crate::oplog_entry::Body;
use leasehold_persistence::oplog::{Entry, EntryIndex, Error, NewEntry};

impl AgentCore {
    /// Handles a caller's retry that finds the queue full. Returns whether `job` is dealt with.
    ///
    /// A retry must not be refused, because its earlier attempt may have run. There are three cases. If the answer is
    /// remembered, the retry gets it. If the earlier attempt is running, the retry is queued behind it. If the earlier
    /// attempt is still queued, the two swap: the retry takes its place in the queue, and `job` becomes the earlier
    /// attempt. The result is then `false`, so that the earlier attempt is refused.
    pub(super) fn answers_again(&mut self, job: &mut Job, out: &mut Vec<Effect>) -> bool {
        let Some(key) = job.work.key() else { return false };

        // Until the oplog is open, the remembered keys may be from before a deletion.
        if self.phase.is_open()
            && let Some(used) = self.recent.find(key)
            && self.gate(self.moment, job).is_ok()
        {
            out.push(Effect::Answer(job.id, used.answer(&job.work)));
            return true;
        }

        if let Some(earlier) = self.queue.iter_mut().find(|waiting| waiting.work.key() == Some(key)) {
            std::mem::swap(earlier, job);
        } else if self.phase.job().is_some_and(|running| running.work.key() == Some(key)) {
            // The queue exceeds its limit by this one job. A further retry is swapped with it.
            self.queue.push_back(job.clone());
            return true;
        }
        false
    }

    /// The store has looked up the key of `job`.
    pub(super) fn found(&mut self, job: Job, answer: Result<Option<Entry>, Error>, out: &mut Vec<Effect>) {
        match answer {
            Ok(None) => self.decide(job, out),
            // The entry was stored after the replay. It is replayed first, so that the state reflects the answer.
            Ok(Some(entry)) if entry.index >= self.next && self.closing != Some(Closing::Swept) => {
                self.queue.push_front(job);
                self.replayed = 0;
                self.enter(Phase::Replaying(Some(EntryIndex(entry.index.0 + 1))), out);
            }
            Ok(Some(entry)) => {
                self.phase = Phase::Idle;
                let damaged = |what| Err(given_up(&self.identity.corrupt(entry.index, what)).into());
                let answer = match Body::decode(entry.entry.kind, &entry.entry.body) {
                    Ok(Body::Invocation(invoked)) => {
                        KeyUse::new(invoked.method, invoked.answer, &entry.entry.body).answer(&job.work)
                    }
                    Ok(Body::Snapshot(_)) => damaged("a snapshot has an idempotency key".to_owned()),
                    Err(error) => damaged(error.to_string()),
                };
                out.push(Effect::Answer(job.id, answer));
            }
            Err(Error::Fenced { recorded, .. }) => self.latch(recorded, Some((job.id, false)), out),
            Err(error) => {
                if retryable(&error) && self.wait(APPEND_ATTEMPTS, out) {
                    self.phase = Phase::Finding(job);
                } else {
                    self.phase = Phase::Idle;
                    out.push(Effect::Answer(job.id, Err(given_up(&error).into())));
                }
            }
        }
    }

    /// Keeps the key of a stored invocation in memory, if it has one.
    pub(super) fn remember(&mut self, entry: &NewEntry, method: String, answer: Vec<u8>) {
        if let Some(key) = &entry.key {
            self.recent.remember(key.clone(), KeyUse::new(method, answer, &entry.body), self.limits);
        }
    }
}
