//! What the leading manager decides: grants, passes, releases, who is gone.
//!
//! [`Leader::step`] takes one [`Event`] and says what should happen as [`Effect`]s. The shell (the
//! `Leader` actor) performs them and brings results back as events.

mod event;
mod followers;
mod handovers;
mod hosts;
mod missing;
mod note;
mod overview;
mod pass;
mod programs;
mod quotas;
mod registration;
mod renewal;
mod standing;
mod standstill;
mod view;

pub use event::{BatchId, CommitFailure, Committed, Confirmation, Effect, Event, RenewalFacts, Reply, RequestId};
pub use note::Note;
pub use overview::Overview;
pub(crate) use view::millis;
pub use view::{Published, routing_table};

use crate::command::{Command, Outcome};
use crate::extras::RegistrationExtras;
use crate::ids::{ExecutorId, ExecutorName, LeaseKeyHash, ManagerId};
use crate::program::Program;
use crate::quota::allocator::Allocator;
use crate::quota::{QuotaReport, ReservationId, ResourceName};
use crate::refusal::Refusal;
use crate::set::ShardSet;
use crate::state::{ClusterState, Executor};
use crate::time::{Tick, Ttl};
use registration::Knocking;
use standing::{Departed, ExecutorRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// What an operator can set of a leader's behaviour.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How long a lease lasts (R1).
    pub lease: Ttl,
    /// How long a cold cluster waits after its first registration (R33); at most 10 s.
    pub settle: Duration,
    /// How many shards may be on their way at a time (R28).
    pub max_moves: u32,
    /// This manager's version, and `cluster.service`.
    pub program: Program,
}

impl Settings {
    /// How often a pass runs at least (R30): a third of a lease.
    #[must_use]
    pub fn pass_interval(&self) -> Duration {
        self.lease.as_duration() / 3
    }

    /// After this long without an answer to a push, or past its usual renewal, an executor is given nothing new.
    #[must_use]
    pub fn lag_after(&self) -> Duration {
        self.lease.as_duration() / 6
    }

    /// An invocation that has been running for this long is shown as trouble (case 35): a sixth of a lease, at least 5 s.
    #[must_use]
    pub fn wedged_after(&self) -> Duration {
        (self.lease.as_duration() / 6).max(Duration::from_secs(5))
    }
}

/// A request that waits for a grant.
#[derive(Debug, Clone, Copy, Hash)]
struct Waiting {
    request: RequestId,
    executor: ExecutorId,
    since: Tick,
    /// The version of its quota catalog, if it is to be told of quotas.
    catalog: Option<u64>,
}

/// Why a batch was committed: what to do when it ends.
#[derive(Debug, Clone, Hash)]
enum Purpose {
    Register(RequestId, ExecutorId, ExecutorName, Box<RegistrationExtras>),
    Answer(RequestId),
    Reap(Vec<ExecutorId>),
    Quota(ResourceName),
    Reservation(RequestId, ResourceName, ReservationId),
    Pass { released: usize, granted: usize },
}

/// The leader's memory. Deadlines live only here (R6).
#[derive(Debug, Clone, Hash)]
pub struct Leader {
    settings: Settings,
    manager: ManagerId,
    began: Tick,
    /// When it last took a step.
    active: Tick,
    /// When it took over, or last woke after having stood still.
    woke: Tick,
    state: Arc<ClusterState>,
    /// Boxed: a map that grows in order is half empty, and pays for its room by the size of a value.
    standings: BTreeMap<ExecutorId, Box<ExecutorRecord>>,
    departed: Departed,
    missing: missing::Missing,
    knocking: BTreeMap<RequestId, Knocking>,
    /// Requests that wait for a confirmation that has not begun.
    waiting: Vec<Waiting>,
    /// Requests that the confirmation in flight serves; `None` when there is none.
    confirming: Option<Vec<Waiting>>,
    batches: BTreeMap<BatchId, Purpose>,
    next_batch: u64,
    pass: pass::Pass,
    refused: hosts::Refused,
    /// As of the last [`Event::Gone`].
    gone: BTreeSet<ExecutorId>,
    handovers: handovers::Handovers,
    quotas: Allocator,
    /// When leases and passes need the timer.
    due: Tick,
    /// When the timer fires: at `due`, or earlier for quotas.
    armed: Tick,
    /// Where looking for executors goes on, if there were too many to look for at once.
    sought_up_to: Option<ExecutorId>,
    over: bool,
}

impl Leader {
    /// R39: takes over `state`, read linearizably. Every stored lease runs in full from now; every executor is pushed its set; nobody is waited for.
    pub fn take_over(
        settings: Settings,
        manager: ManagerId,
        state: Arc<ClusterState>,
        now: Tick,
        out: &mut Vec<Effect>,
    ) -> Self {
        let mut leader = Self {
            quotas: Allocator::take_over(now, settings.lease.as_duration(), &state),
            settings,
            manager,
            began: now,
            active: now,
            woke: now,
            state: Arc::clone(&state),
            standings: BTreeMap::new(),
            departed: Departed::default(),
            missing: missing::Missing::default(),
            knocking: BTreeMap::new(),
            waiting: Vec::new(),
            confirming: None,
            batches: BTreeMap::new(),
            next_batch: 0,
            pass: pass::Pass::default(),
            refused: hosts::Refused::default(),
            gone: BTreeSet::new(),
            handovers: handovers::Handovers::default(),
            due: Tick::NEVER,
            armed: Tick::NEVER,
            sought_up_to: None,
            over: false,
        };
        out.push(Effect::Publish(Arc::clone(&state), Arc::default()));
        let all: BTreeSet<ExecutorId> = state.executors().map(|(id, _)| id).collect();
        leader.enter(&all, now, out);
        leader.refresh_sets(&all, now, out);
        leader.arm(now.plus(leader.settings.pass_interval()), out);
        leader.want_pass(now, out);
        leader
    }

    /// Takes one fact at `now` and says what should happen.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Effect>) {
        if self.over {
            return Self::decline(event, out);
        }
        self.notice_standstill(now, out);
        match event {
            Event::Register { request, registration, extras, key_hash, at_ms } => {
                if let Err(refusal) = self.screen(&registration, &extras) {
                    return Self::refuse(request, refusal, out);
                }
                let (id, row) = self.introduce(registration, key_hash, at_ms);
                self.on_register(request, (id, row), extras, out);
            }
            Event::Probed { request, answered_by } => self.on_probed(request, answered_by, out),
            Event::Looked { executor, found } => self.on_looked(now, executor, found, out),
            Event::Gone(executors) => self.on_gone(now, executors, out),
            Event::Renew { request, facts } => self.on_renew(now, request, facts, out),
            Event::Deregister { request, id, key_hash, quotas } => {
                self.on_deregister(request, (id, key_hash), quotas, out)
            }
            Event::Quota(request, change) => self.change_quota(now, request, change, out),
            Event::Reserve(request, asked) => self.on_reserve(now, request, asked, out),
            Event::Withdraw(request, name) => self.quotas.withdraw(name, request),
            Event::ConfigureQuotas(definitions) => self.quotas.configure(&self.state, definitions),
            Event::Stopping => self.hand_over_quotas(now, out),
            Event::Utc(at_ms) => self.quotas.set_utc(now, at_ms),
            Event::SetDraining { request, name, draining } => {
                self.commit(Purpose::Answer(request), vec![Command::SetDraining(name, draining)], out);
            }
            Event::DrainLife(request, id) => self.commit(Purpose::Answer(request), vec![Command::DrainLife(id)], out),
            Event::Forget(request, name) => self.commit(Purpose::Answer(request), vec![Command::Forget(name)], out),
            Event::SetOplogStore(request, mark) => {
                self.commit(Purpose::Answer(request), vec![Command::SetOplogStore(mark)], out);
            }
            Event::Confirmed(confirmation) => self.on_confirmed(now, confirmation, out),
            Event::ChangeMembers(request, changes) => {
                self.commit(Purpose::Answer(request), changes.into_iter().map(Command::Members).collect(), out);
            }
            Event::CommitEnded { batch, result } => self.on_commit_ended(now, batch, result, out),
            Event::PushAnswered { executor, claim } => self.on_push_answered(now, executor, claim.as_ref(), out),
            Event::Timer => self.on_timer(now, out),
        }
        self.plan_quotas(now, out);
    }

    /// After the end of a leadership nobody is left waiting.
    fn decline(event: Event, out: &mut Vec<Effect>) {
        match event {
            Event::Register { request, .. }
            | Event::ChangeMembers(request, _)
            | Event::Renew { request, .. }
            | Event::Quota(request, _)
            | Event::Reserve(request, _)
            | Event::Deregister { request, .. }
            | Event::DrainLife(request, _)
            | Event::Forget(request, _)
            | Event::SetOplogStore(request, _)
            | Event::SetDraining { request, .. } => {
                out.push(Effect::Reply(request, Reply::Refused(Refusal::NotLeader { leader: None })));
            }
            Event::Probed { .. }
            | Event::Looked { .. }
            | Event::Gone(_)
            | Event::Confirmed(_)
            | Event::CommitEnded { .. }
            | Event::PushAnswered { .. }
            | Event::Withdraw(..)
            | Event::ConfigureQuotas(_)
            | Event::Stopping
            | Event::Utc(_)
            | Event::Timer => {}
        }
    }

    fn refuse(request: RequestId, refusal: Refusal, out: &mut Vec<Effect>) {
        out.push(Effect::Reply(request, Reply::Refused(refusal)));
    }

    /// The row of `id` if it is registered and `key_hash` is its key's (R36).
    fn authenticated(&self, id: ExecutorId, key_hash: LeaseKeyHash) -> Result<&Arc<Executor>, Refusal> {
        let row = self.state.executor(id).ok_or(Refusal::UnknownExecutor)?;
        if row.key_hash == key_hash {
            Ok(row)
        } else {
            Err(Refusal::BadCredential(crate::refusal::Credential::LeaseKey))
        }
    }

    fn on_deregister(
        &mut self,
        request: RequestId,
        (id, key_hash): (ExecutorId, LeaseKeyHash),
        quotas: Option<QuotaReport>,
        out: &mut Vec<Effect>,
    ) {
        match self.authenticated(id, key_hash) {
            Ok(_) => {
                let totals = self.quotas.close(id, quotas).into_iter().map(Command::Quota);
                self.commit(Purpose::Answer(request), totals.chain([Command::Deregister(id)]).collect(), out);
            }
            Err(refusal) => Self::refuse(request, refusal, out),
        }
    }

    fn on_timer(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.armed = Tick::NEVER;
        // Callers that wait for a quota need the timer often. That must not cost a pass each time.
        if self.quotas.next_wake() <= now && now < self.due {
            return self.set_timer(self.due, out);
        }
        self.due = Tick::NEVER;
        // Also while nobody renews: a leadership that is over must not be noticed by chance.
        self.confirm_now(out);
        self.look_around(now, out);
        self.quotas.review_all();
        self.want_pass(now, out);
        let next = self.next_deadline(now).min(now.plus(self.settings.pass_interval()));
        self.arm(next, out);
    }

    fn arm(&mut self, at: Tick, out: &mut Vec<Effect>) {
        self.due = self.due.min(at);
        self.set_timer(at, out);
    }

    fn set_timer(&mut self, at: Tick, out: &mut Vec<Effect>) {
        let earliest = at.min(self.armed);
        if earliest != self.armed {
            self.armed = earliest;
            out.push(Effect::Arm(earliest));
        }
    }

    fn commit(&mut self, purpose: Purpose, commands: Vec<Command>, out: &mut Vec<Effect>) {
        let batch = BatchId(self.next_batch);
        self.next_batch += 1;
        self.batches.insert(batch, purpose);
        out.push(Effect::Commit { batch, commands });
    }

    fn on_commit_ended(
        &mut self,
        now: Tick,
        batch: BatchId,
        result: Result<Committed, CommitFailure>,
        out: &mut Vec<Effect>,
    ) {
        let Some(purpose) = self.batches.remove(&batch) else { return };
        match result {
            Ok(committed) => {
                self.pass.refused = None;
                self.adopt(now, &committed, out);
                self.after_commit(now, purpose, &committed.results, out);
            }
            Err(CommitFailure::Unavailable(why)) => self.after_failure(now, purpose, why, out),
            Err(CommitFailure::Lost(why)) => {
                self.batches.insert(batch, purpose);
                self.end(why, out);
            }
        }
    }

    fn after_commit(
        &mut self,
        now: Tick,
        purpose: Purpose,
        results: &[Result<Outcome, Refusal>],
        out: &mut Vec<Effect>,
    ) {
        let refusal = results.iter().find_map(|result| result.clone().err());
        match (purpose, refusal) {
            (
                Purpose::Register(request, ..) | Purpose::Answer(request) | Purpose::Reservation(request, ..),
                Some(refusal),
            ) => {
                Self::refuse(request, refusal, out);
            }
            (Purpose::Register(request, id, _, extras), None) => {
                if results.contains(&Ok(Outcome::Changed)) && self.state.executor(id).is_some_and(|row| row.draining) {
                    out.push(Effect::Note(Note::StaysDrained(id)));
                }
                if let Some(standing) = self.standings.get_mut(&id) {
                    standing.heard_at = Some(now);
                }
                self.hear_program(id, &extras.program);
                self.hear_report(id, extras.report, out);
                self.settle_if_cold(now, out);
                self.await_confirmation(request, id, Some(0), out);
                self.want_pass(now, out);
            }
            (Purpose::Answer(request), None) => {
                out.push(Effect::Reply(request, Reply::Done));
                self.want_pass(now, out);
            }
            (Purpose::Quota(name), refusal) => {
                out.extend(refusal.map(|refusal| Effect::Note(Note::QuotaRefused(name.clone(), refusal))));
                self.quota_written(now, name, None, out);
            }
            (Purpose::Reservation(request, name, id), None) => {
                let state = self.quotas.reservation(now, &self.state, &name, id);
                out.push(Effect::Reply(request, Reply::Reservation(state)));
            }
            (Purpose::Reap(_), _) => self.plan(now, out),
            (Purpose::Pass { released, granted }, _) => self.passed(now, released, granted, out),
        }
    }

    fn after_failure(&mut self, now: Tick, purpose: Purpose, why: String, out: &mut Vec<Effect>) {
        match purpose {
            Purpose::Register(request, ..) | Purpose::Answer(request) | Purpose::Reservation(request, ..) => {
                // Who asked was told that it was not done, and repeats it; the manager must not.
                self.pass.refused = Some((now, why.clone()));
                Self::refuse(request, Refusal::StoreUnavailable { why }, out);
            }
            Purpose::Quota(name) => {
                self.quota_written(now, name, Some(&why), out);
                self.pass.refused = Some((now, why));
            }
            Purpose::Reap(ids) => {
                self.unpark(&ids, out);
                self.retry_pass(now, why, out);
            }
            Purpose::Pass { .. } => self.retry_pass(now, why, out),
        }
    }

    /// Takes in a newer committed state: who came, who went, whose set changed. Only from here are sets told (S4).
    fn adopt(&mut self, now: Tick, committed: &Committed, out: &mut Vec<Effect>) {
        if committed.state.revision <= self.state.revision {
            return;
        }
        self.track_missing(now, &committed.state, &committed.changes);
        self.handovers.record(now, &self.state, &committed.changes.moves);
        self.quotas.adopt(now, &self.state, &committed.state, &committed.changes.removed);
        self.state = Arc::clone(&committed.state);
        let changes = &committed.changes;
        for id in &changes.removed {
            if let Some(standing) = self.standings.remove(id) {
                out.push(Effect::CloseSession(*id));
                for Waiting { request, .. } in standing.parked {
                    Self::refuse(request, Refusal::UnknownExecutor, out);
                }
            }
            self.departed.add(*id);
        }
        let came: BTreeSet<ExecutorId> =
            changes.executors.keys().filter(|id| !self.standings.contains_key(id)).copied().collect();
        self.enter(&came, now, out);
        out.push(Effect::Publish(Arc::clone(&self.state), Arc::clone(changes)));
        if !changes.shards.is_empty() {
            self.refresh_sets(&changes.touched, now, out);
        }
    }

    fn end(&mut self, why: String, out: &mut Vec<Effect>) {
        self.over = true;
        let unknown = Reply::Unknown(format!("the leadership ended in the middle of the write: {why}"));
        let writing: Vec<RequestId> = std::mem::take(&mut self.batches)
            .into_values()
            .filter_map(|purpose| match purpose {
                Purpose::Register(request, ..) | Purpose::Answer(request) | Purpose::Reservation(request, ..) => {
                    Some(request)
                }
                Purpose::Quota(_) | Purpose::Reap(_) | Purpose::Pass { .. } => None,
            })
            .chain(self.quotas.abandon_opening())
            .collect();
        quotas::reply_to_all(self.quotas.dismiss_waiting(), out);
        out.extend(writing.into_iter().map(|request| Effect::Reply(request, unknown.clone())));
        let waiting = std::mem::take(&mut self.waiting).into_iter().chain(self.confirming.take().into_iter().flatten());
        let knocking = std::mem::take(&mut self.knocking).into_keys();
        let parked = self.standings.values_mut().flat_map(|standing| std::mem::take(&mut standing.parked));
        let requests = waiting.chain(parked).map(|waiting| waiting.request).chain(knocking);
        let not_leader = Reply::Refused(Refusal::NotLeader { leader: None });
        out.extend(requests.map(|request| Effect::Reply(request, not_leader.clone())));
        out.push(Effect::EndLeadership(why));
    }

    /// The full set of `id` as committed.
    fn set_of(&self, id: ExecutorId) -> ShardSet {
        ShardSet {
            manager: self.manager,
            revision: self.state.revision,
            shard_count: self.state.shard_count,
            shards: self.standings.get(&id).map(|standing| standing.set.clone()).unwrap_or_default(),
        }
    }
}
