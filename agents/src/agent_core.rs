//! The decisions of one agent: replay, idempotency, and what each outcome of a store call means.
//!
//! The core does no I/O: it takes events and returns effects. An agent's state is what its oplog says. So the core
//! *claims* the oplog for this writer, replays it, and then appends one entry for each invocation that changes the state.
//! If the outcome of an append is unknown, it *reads back* that place in the oplog to find out.
//!
//! At most one store call or one wait is under way at any time, and the phase says which:
//!
//! ```text
//! Dormant ─job─▶ Claiming ─▶ Replaying ─▶ Idle ─job─▶ [Finding] ─▶ Appending ─stored─▶ Idle
//!
//! Claiming, Replaying ─ the store keeps failing ─▶ Dormant
//! Appending ─ unknown outcome or conflict ─▶ ReadingBack
//! ReadingBack ─ this entry is there ─▶ Idle
//!             ─ nothing is there ─▶ Appending
//!             ─ another entry is there, or the store keeps failing ─▶ Replaying
//!
//! any ─ fenced ─▶ Fenced (for good)      any ─ stop ─▶ Stopped
//! ```
//!
//! A method that uses quotas is in `Reserving` before it runs. If a `Decider` outside the agent decides the method, the
//! agent is in `Consulting` while it waits for that decision. A deletion goes from `Claiming` or `Idle` through
//! `Deleting` back to `Dormant`.

mod archiving;
mod deletion;
mod ending;
mod keys;
mod outside;
mod paging;
mod reserving;

use super::agent_archive::Archiving;
use super::agent_charges::Charges;
pub use super::agent_event::{AgentLimits, ArchivePolicy, Effect, Event, Identity, Job, JobId, Moment, Reply, Work};
pub use super::agent_outcome::{APPEND_ATTEMPTS, OPEN_ATTEMPTS, READ_BACK_ATTEMPTS};
use super::agent_outcome::{backoff, given_up, parse, retryable, stored};
use super::agent_phase::{Closing, Phase, Prepared, Running};
use super::agent_recent::Recent;
use super::agent_type::{AgentState, AgentType, Decider, Decision, MAX_EVENTS};
use super::oplog_entry::{Body, EntryId, Invoked, MAX_BODY};
use crate::payload::PayloadHash;
use crate::quotas::MethodCosts;
use leasehold_model::Tick;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::Closed;
use leasehold_persistence::oplog::{Append, Claimed, Entry, EntryIndex, Error, NewEntry};
pub(crate) use outside::TIME_TO_ANSWER;
use paging::Paging;
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::Arc;

/// One agent.
pub struct AgentCore {
    identity: Identity,
    kind: Arc<dyn AgentType>,
    limits: AgentLimits,
    state: Box<dyn AgentState>,
    phase: Phase,
    closing: Option<Closing>,
    queue: VecDeque<Job>,
    /// Index of the next entry, once opened.
    next: EntryIndex,
    /// Invocations since the newest snapshot.
    since_snapshot: u32,
    /// Whether the first entry of the replay may have any index. An agent that is deleted and created again does not
    /// start at index 1, but continues after its last index.
    floating: bool,
    /// How many entries are read at a time.
    paging: Paging,
    /// Entries applied by the replay under way.
    replayed: u64,
    recent: Recent,
    /// Entries made by this incarnation.
    serial: u64,
    /// The attempts made so far at the store call of the present phase.
    attempts: u32,
    /// The job whose index in the oplog was taken by another entry. Such a job is decided again once. After a second
    /// conflict, it is refused.
    conflicted: Option<JobId>,
    /// Whether the agent was deleted here, and no invocation has created it again.
    gone: bool,
    /// What moves to the archive layer, and when.
    archiving: Archiving,
    /// The time and the fence's answer at the event that is being handled.
    moment: Moment,
    /// What its methods reserve.
    costs: Option<Arc<MethodCosts>>,
    /// The job that last waited for a quota, and how often it has let other jobs pass.
    yields: (JobId, u32),
    /// How much of capacity quotas its unfinished invocations have used.
    charges: Charges,
}

impl AgentCore {
    /// An agent that has read nothing yet.
    #[must_use]
    pub fn new(identity: Identity, kind: Arc<dyn AgentType>, limits: AgentLimits) -> Self {
        let state = kind.start(identity.agent.key());
        Self {
            identity,
            kind,
            limits,
            state,
            phase: Phase::Dormant,
            closing: None,
            queue: VecDeque::new(),
            next: EntryIndex(1),
            since_snapshot: 0,
            floating: false,
            paging: Paging::new(limits.page),
            replayed: 0,
            recent: Recent::default(),
            serial: 0,
            attempts: 0,
            conflicted: None,
            gone: false,
            archiving: Archiving::new(limits.archive),
            moment: Moment { now: Tick(0), gate: Err(Closed::NotReady) },
            costs: None,
            yields: (0, 0),
            charges: Charges::default(),
        }
    }

    /// The decider of the agent's type, if the type decides outside.
    #[must_use]
    pub fn decider(&self) -> Option<Arc<dyn Decider>> {
        self.kind.decider()
    }

    /// The jobs that wait for their turn. Nothing of them is stored, so they can be refused.
    #[must_use]
    pub fn waiting_jobs(&self) -> Vec<JobId> {
        self.queue.iter().map(|job| job.id).collect()
    }

    /// Handles one event, and adds its effects to `out`.
    pub fn step(&mut self, moment: Moment, event: Event, out: &mut Vec<Effect>) {
        self.moment = moment;
        let earlier = out.len();

        let phase = std::mem::replace(&mut self.phase, Phase::Dormant);
        match (phase, event) {
            (Phase::Stopped, _) => self.phase = Phase::Stopped,
            (phase, Event::Asked(job)) => {
                self.phase = phase;
                self.asked(job, out);
            }
            (phase, Event::Stop) => self.stop(phase, out),
            (phase, Event::StopNow) => self.stop_now(phase, out),
            (phase, Event::Leave) => {
                self.phase = phase;
                self.closing.get_or_insert(Closing::Leaving);
            }
            (Phase::Claiming, Event::Claimed(answer)) => self.claimed(answer, out),
            (Phase::Replaying(until), Event::Page(answer)) => self.page(until, answer, out),
            (Phase::Finding(job), Event::Found(answer)) => self.found(job, answer, out),
            (Phase::Appending(running), Event::Appended(answer)) => self.appended(running, answer, out),
            (Phase::ReadingBack(running), Event::Page(answer)) => self.read_back(running, answer, out),
            (Phase::Suspending, Event::Suspended(answer)) => self.suspended(answer, out),
            (Phase::Deleting(deletion), Event::Deleted(answer)) => self.deleted(deletion, answer, out),
            (Phase::Consulting(consulting), Event::Charged(amounts)) => {
                self.charges.add(moment.now, &consulting.job, self.queue.iter(), amounts);
                self.phase = Phase::Consulting(consulting);
            }
            (Phase::Consulting(consulting), Event::Decided(answer)) if consulting.asked => {
                self.decided(consulting, answer, out);
            }
            (Phase::Consulting(consulting), Event::Woke) if !consulting.asked => self.consult_again(consulting, out),
            (Phase::Reserving(call), Event::Reserved(answer)) => self.reserved(*call, answer, out),
            (Phase::Consulting(consulting), Event::Reserved(Err(refusal))) => {
                self.decider_not_served(&consulting.job, refusal, out);
            }
            (phase, Event::Woke) => {
                self.phase = phase;
                self.issue(out);
            }
            (phase, Event::Archived(answer)) => self.archived(phase, answer, out),
            (phase, Event::ArchiveDue) => {
                self.phase = phase;
                self.archiving.woke();
            }
            // This is the late answer to a call of a phase that is over.
            (
                phase,
                Event::Claimed(_)
                | Event::Page(_)
                | Event::Found(_)
                | Event::Appended(_)
                | Event::Suspended(_)
                | Event::Deleted(_)
                | Event::Reserved(_)
                | Event::Charged(_)
                | Event::Decided(_),
            ) => self.phase = phase,
        }

        self.advance(out);
        self.refuse_who_cannot_wait(out);
        self.look_at_layers(out);
        self.charges.report(moment.now, self.identity.agent.kind(), &mut out[earlier..]);
    }

    // --- Jobs ---

    fn asked(&mut self, mut job: Job, out: &mut Vec<Effect>) {
        self.charges.asked(self.moment.now, &job);
        let refusal = if let Phase::Fenced(recorded) = self.phase {
            self.identity.fenced(recorded)
        } else if self.closing == Some(Closing::Swept) {
            self.identity.handoff()
        } else if job.work == Work::Open && self.phase.is_open() {
            return self.begin(job, out);
        } else if self.queue.len() >= self.limits.queue {
            if self.answers_again(&mut job, out) {
                return;
            }
            let resource = format!("queue of agent {}", self.identity.agent);
            Refusal::Overloaded { resource, used: self.queue.len() as u64, limit: self.limits.queue as u64 }
        } else {
            return self.queue.push_back(job);
        };
        out.push(Effect::Answer(job.id, Err(refusal.into())));
    }

    /// Opens the oplog if jobs wait, begins jobs while the agent is idle, and ends a closing agent that has none left.
    fn advance(&mut self, out: &mut Vec<Effect>) {
        self.stay_deleted(out);
        if self.phase == Phase::Dormant && !self.queue.is_empty() {
            self.gone = false;
            self.enter(Phase::Claiming, out);
        }

        while self.phase == Phase::Idle {
            // Requests to open go first, so that the recovery of a shard does not wait for invocations.
            let first = self.queue.iter().position(|job| job.work == Work::Open).unwrap_or(0);
            let Some(job) = self.queue.remove(first) else { break };
            match self.gate(self.moment, &job) {
                Ok(()) => self.begin(job, out),
                Err(refusal) => out.push(Effect::Answer(job.id, Err(refusal.into()))),
            }
        }

        if self.queue.is_empty() {
            match (&self.phase, self.closing) {
                (Phase::Idle, Some(Closing::Leaving)) => self.enter(Phase::Suspending, out),
                (Phase::Idle | Phase::Dormant, Some(Closing::Swept)) | (Phase::Dormant, Some(Closing::Leaving)) => {
                    self.end(out);
                }
                _ => {}
            }
        }
    }

    /// Checks that `job` may begin now. A job that was queued before the lease lapsed or the shard left is refused here.
    fn gate(&self, moment: Moment, job: &Job) -> Result<(), Refusal> {
        match moment.gate {
            // Opening runs no method, so it needs no admission.
            _ if job.work == Work::Open => Ok(()),
            Err(Closed::NotReady) => Err(Refusal::ShardingNotReady { executor: self.identity.executor.to_string() }),
            Err(Closed::NotHeld) => Err(self.identity.handoff()),
            Ok(()) if moment.now >= job.until => {
                let resource = format!("agent {}: its callers' patience", self.identity.agent);
                Err(Refusal::Overloaded { resource, used: 1, limit: 1 })
            }
            Ok(()) => Ok(()),
        }
    }

    fn begin(&mut self, job: Job, out: &mut Vec<Effect>) {
        match &job.work {
            Work::Open => out.push(Effect::Answer(job.id, Ok(Reply::default()))),
            Work::Delete => self.delete(job, out),
            Work::Invoke { key: Some(key), .. } => {
                if let Some(used) = self.recent.find(key) {
                    out.push(Effect::Answer(job.id, used.answer(&job.work)));
                } else if self.recent.complete {
                    self.decide(job, out);
                } else {
                    self.enter(Phase::Finding(job), out);
                }
            }
            Work::Invoke { key: None, .. } => self.decide(job, out),
        }
    }

    fn decide(&mut self, job: Job, out: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        let Work::Invoke { method, payload, .. } = &job.work else {
            unreachable!("only invocations are decided, this is {job:?}")
        };
        let payload = match parse(payload) {
            Ok(payload) => payload,
            Err(invalid) => return out.push(Effect::Answer(job.id, Err(Refusal::InvalidField(invalid).into()))),
        };

        if let Some(refusal) = self.charges.used_up(self.identity.agent.kind(), &job) {
            return self.refuse(&job, refusal, out);
        }

        let decision = self.state.decide(method, &payload);
        self.reserve_and_run(Prepared { job, payload, decision, attempts: 0 }, out);
    }

    /// Carries out the decision for `job`, whether the agent's state or a decider has made it.
    fn settle(&mut self, job: Job, payload: &Value, decision: Decision, out: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        let Work::Invoke { method, .. } = &job.work else {
            unreachable!("only invocations are decided, this is {job:?}")
        };

        let answer = match decision {
            Decision::Outside(_) => unreachable!("what is decided outside is asked first, this is {job:?}"),
            Decision::Reject(why) => Err(Refusal::InvocationRejected { why }),
            Decision::UnknownMethod => {
                Err(Refusal::UnknownMethod { what: format!("{}.{method}", self.identity.agent.kind()) })
            }
            Decision::Answer(answer) => Ok(Reply { payload: answer.to_string().into(), replayed: false }),
            Decision::Append { events, answer } => {
                match self.prepare_append(job.clone(), payload, events, answer.to_string().into(), out) {
                    Ok(running) => return self.enter(Phase::Appending(Box::new(running)), out),
                    Err(refusal) => Err(refusal),
                }
            }
        };
        self.conclude(&job, answer.map_err(CallError::from), out);
    }

    /// Builds the entries to append: the invocation, and before it a snapshot if one is due.
    fn prepare_append(
        &mut self,
        job: Job,
        payload: &Value,
        events: Vec<Value>,
        answer: Vec<u8>,
        out: &mut Vec<Effect>,
    ) -> Result<Running, Refusal> {
        let Work::Invoke { method, key, .. } = &job.work else {
            unreachable!("only invocations have entries, this is {job:?}")
        };

        let reject = |why| Err(Refusal::InvocationRejected { why });
        if events.len() > MAX_EVENTS {
            return reject(format!("it would make {} events, {MAX_EVENTS} are allowed", events.len()));
        }
        let invoked = Invoked { method: method.clone(), answer: answer.clone(), events: events.clone() };
        let entry = self.entry(&Body::Invocation(invoked), key.as_deref().map(|key| (key, payload)));
        if entry.body.len() > MAX_BODY {
            return reject(format!("its entry would have {} bytes, {MAX_BODY} are allowed", entry.body.len()));
        }

        let mut entries = Vec::with_capacity(2);
        if self.since_snapshot >= self.limits.snapshot_every {
            let snapshot = self.entry(&Body::Snapshot(self.state.snapshot()), None);
            if snapshot.body.len() > MAX_BODY {
                // The snapshot is tried again only after another `snapshot_every` invocations.
                self.since_snapshot = 0;
                out.push(Effect::SnapshotTooBig(snapshot.body.len()));
            } else {
                entries.push(snapshot);
            }
        }
        entries.push(entry);

        let Identity { agent, writer, .. } = self.identity.clone();
        let append = Append { agent, writer, expected: self.next, entries };
        Ok(Running { job, append, events, answer, doubt: None, attempts: 0 })
    }

    /// `keyed` is the idempotency key and the payload of an invocation that has a key.
    fn entry(&mut self, body: &Body, keyed: Option<(&str, &Value)>) -> NewEntry {
        self.serial += 1;
        let id = match keyed {
            Some((_, payload)) => EntryId::keyed(self.identity.life, self.serial, PayloadHash::of(payload)),
            None => EntryId::new(self.identity.life, self.serial),
        };
        NewEntry { kind: body.kind(), key: keyed.map(|(key, _)| key.to_owned()), body: body.encode(id) }
    }

    // --- Answers of the store ---

    fn claimed(&mut self, answer: Result<Claimed, Error>, out: &mut Vec<Effect>) {
        match answer {
            Ok(claimed) => {
                if claimed.next < self.next {
                    out.push(Effect::EntriesLost { known: self.next, found: claimed.next });
                    self.archiving.fell_back();
                }
                if self.delete_unread(claimed.next, out) {
                    return;
                }

                self.state = self.kind.start(self.identity.agent.key());
                self.recent = Recent { complete: claimed.snapshot.is_none(), ..Recent::default() };
                self.next = claimed.snapshot.unwrap_or(EntryIndex(1));
                self.floating = claimed.snapshot.is_none();
                self.since_snapshot = 0;
                self.replayed = 0;

                if self.next >= claimed.next {
                    self.phase = Phase::Idle;
                } else {
                    self.enter(Phase::Replaying(Some(claimed.next)), out);
                }
            }
            Err(error) => self.retry_or_give_up(Phase::Claiming, error, out),
        }
    }

    /// Replays a page of entries, and asks for the next one until the index `until`, or the oplog's end, is reached.
    fn page(&mut self, until: Option<EntryIndex>, answer: Result<Vec<Entry>, Error>, out: &mut Vec<Effect>) {
        let entries = match answer {
            Ok(entries) => entries,
            Err(error) => {
                self.paging.failed();
                return self.retry_or_give_up(Phase::Replaying(until), error, out);
            }
        };

        let short = (entries.len() as u64) < u64::from(self.paging.size());
        self.paging.read(&entries);
        if let Err(corrupt) = entries.iter().try_for_each(|entry| self.replay(entry)) {
            return self.give_up_reading(&corrupt, out);
        }
        if let Some(until) = until
            && self.floating
            && entries.is_empty()
        {
            // The oplog has no entries, because the agent was deleted. New entries continue at the next index that the
            // claim returned.
            self.next = until;
        }

        match until {
            Some(until) if self.next < until && short => {
                let what = format!("entries up to {} were claimed, {} is missing", until.0 - 1, self.next.0);
                self.give_up_reading(&self.identity.corrupt(self.next, what), out);
            }
            Some(until) if self.next < until => self.enter(Phase::Replaying(Some(until)), out),
            None if !short => self.enter(Phase::Replaying(None), out),
            Some(_) | None => {
                self.phase = Phase::Idle;
                out.push(Effect::Replayed(self.replayed));
            }
        }
    }

    /// Applies one stored entry to the state.
    fn replay(&mut self, entry: &Entry) -> Result<(), Error> {
        let at = entry.index;
        if std::mem::take(&mut self.floating) {
            self.next = at;
        }
        if at != self.next {
            return Err(self.identity.corrupt(at, format!("{} was expected here", self.next.0)));
        }

        match Body::decode(entry.entry.kind, &entry.entry.body).map_err(|e| self.identity.corrupt(at, e.to_string()))? {
            Body::Snapshot(state) => {
                self.state.restore(&state).map_err(|e| self.identity.corrupt(at, e.to_string()))?;
                self.since_snapshot = 0;
            }
            Body::Invocation(invoked) => {
                self.apply(&invoked.events).map_err(|why| self.identity.corrupt(at, why))?;
                self.remember(&entry.entry, invoked.method, invoked.answer);
            }
        }

        self.next = EntryIndex(at.0 + 1);
        self.replayed += 1;
        Ok(())
    }

    fn appended(&mut self, mut running: Box<Running>, answer: Result<EntryIndex, Error>, out: &mut Vec<Effect>) {
        running.attempts += 1;
        match answer {
            Ok(next) if next == running.append_end() => self.finish(*running, out),
            Err(Error::Fenced { recorded, .. }) => {
                self.latch(recorded, Some((running.job.id, running.doubt.is_some())), out)
            }
            // The store has lost entries that it had acknowledged, so the same append would never fit.
            Err(error @ Error::IndexConflict { expected, found }) if found < expected => {
                self.fall_back(*running, &error, out);
            }
            // An entry is at this index already. It may be from an earlier attempt of this append, whose answer was lost.
            Err(Error::IndexConflict { .. }) => self.enter(Phase::ReadingBack(running), out),
            // An answer that contradicts the call leaves the outcome unknown.
            Ok(_) => self.doubt(running, "its answer contradicts the call".to_owned(), out),
            Err(Error::Unknown(said)) => self.doubt(running, said, out),
            Err(Error::Unavailable(why)) => self.append_again(running, &why, out),
            Err(error @ (Error::Corrupt { .. } | Error::Invalid(_))) if running.doubt.is_none() => {
                self.phase = Phase::Idle;
                out.push(Effect::Answer(running.job.id, Err(given_up(&error).into())));
            }
            Err(error @ (Error::Corrupt { .. } | Error::Invalid(_))) => {
                self.answer_unknown(&running, &error.to_string(), out)
            }
        }
    }

    /// Records that the append may have been written, and reads the oplog to find out.
    fn doubt(&mut self, mut running: Box<Running>, said: String, out: &mut Vec<Effect>) {
        running.doubt = Some(said);
        self.enter(Phase::ReadingBack(running), out);
    }

    /// Decides what became of an append, by the entry that is at its index.
    fn read_back(&mut self, running: Box<Running>, answer: Result<Vec<Entry>, Error>, out: &mut Vec<Effect>) {
        match answer {
            Ok(entries) if entries.is_empty() => self.append_again(running, "it is not there yet", out),
            Ok(entries) if stored(&running.append, &entries) => self.finish(*running, out),
            Ok(_) => {
                // Another entry has the place, so this append can never be written: it is safe to decide anew.
                if self.conflicted == Some(running.job.id) {
                    let why = "other entries took this one's place repeatedly".to_owned();
                    let refusal = Refusal::StoreUnavailable { why };
                    out.push(Effect::Answer(running.job.id, Err(refusal.into())));
                } else {
                    self.conflicted = Some(running.job.id);
                    self.queue.push_front(running.job);
                }
                self.replayed = 0;
                self.enter(Phase::Replaying(None), out);
            }
            // A fenced writer may not read, so it cannot learn whether its last append was stored.
            Err(Error::Fenced { recorded, .. }) => {
                self.latch(recorded, Some((running.job.id, running.doubt.is_some())), out)
            }
            Err(error) => {
                if retryable(&error) && self.wait(READ_BACK_ATTEMPTS, out) {
                    self.phase = Phase::ReadingBack(running);
                } else {
                    self.answer_unknown(&running, &error.to_string(), out);
                }
            }
        }
    }

    /// Repeats the append at the same index, so that it is stored once even if an earlier attempt arrives late.
    fn append_again(&mut self, running: Box<Running>, why: &str, out: &mut Vec<Effect>) {
        if running.attempts < APPEND_ATTEMPTS {
            self.attempts = running.attempts;
            out.push(Effect::Wait(backoff(running.attempts)));
            self.phase = Phase::Appending(running);
        } else if running.doubt.is_some() {
            self.answer_unknown(&running, why, out);
        } else {
            self.phase = Phase::Idle;
            let refusal = Refusal::StoreUnavailable { why: why.to_owned() };
            out.push(Effect::Answer(running.job.id, Err(refusal.into())));
        }
    }

    /// Applies an invocation whose entries are in the oplog, and answers its caller.
    fn finish(&mut self, running: Running, out: &mut Vec<Effect>) {
        self.next = running.append_end();
        if running.append.entries.len() > 1 {
            self.since_snapshot = 0;
        }

        let (Work::Invoke { method, .. }, Some(entry)) = (&running.job.work, running.append.entries.last()) else {
            unreachable!("only invocations are appended, this is {:?}", running.job)
        };
        let answer = match self.apply(&running.events) {
            Ok(()) => {
                self.phase = Phase::Idle;
                self.remember(entry, method.clone(), running.answer.clone());
                Ok(Reply { payload: running.answer, replayed: false })
            }
            // The agent's type cannot apply its own event. The state is given up, and the next job replays the oplog.
            Err(why) => {
                self.phase = Phase::Dormant;
                Err(CallError::Unknown(format!("stored, but {} could not apply it: {why}", self.identity.agent)))
            }
        };
        out.push(Effect::Answer(running.job.id, answer));
    }

    fn suspended(&mut self, answer: Result<(), Error>, out: &mut Vec<Effect>) {
        match answer {
            Err(Error::Fenced { recorded, .. }) => self.latch(recorded, None, out),
            // If the agent was not marked as suspended, the next owner recovers the agent needlessly, which is
            // harmless. Jobs that have come meanwhile open the oplog again.
            Ok(()) | Err(_) => self.phase = Phase::Dormant,
        }
        if !self.queue.is_empty() && self.closing == Some(Closing::Leaving) {
            self.closing = None;
        }
    }

    // --- Phases and retries ---

    fn enter(&mut self, phase: Phase, out: &mut Vec<Effect>) {
        self.attempts = 0;
        self.phase = phase;
        self.issue(out);
    }

    /// Makes the store call of the present phase, if it has one.
    fn issue(&self, out: &mut Vec<Effect>) {
        out.extend(self.phase.call(self.next, self.paging.size()));
    }

    /// Schedules another attempt at the present call, unless `limit` attempts are made. Returns whether it did.
    fn wait(&mut self, limit: u32, out: &mut Vec<Effect>) -> bool {
        self.attempts += 1;
        let left = self.attempts < limit;
        if left {
            out.push(Effect::Wait(backoff(self.attempts)));
        }
        left
    }

    fn apply(&mut self, events: &[Value]) -> Result<(), String> {
        self.since_snapshot = self.since_snapshot.saturating_add(1);
        events.iter().try_for_each(|event| self.state.apply(event)).map_err(|unreadable| unreadable.0)
    }
}

#[cfg(test)]
#[path = "agent_core_tests.rs"]
mod tests;
