//! What the leading manager decides: who has a lease, who owns each shard, and who is gone.
//!
//! A shard must never have two owners, although messages get lost and leaders get replaced. So the leader announces
//! only what is stored, grants a lease only after the store has confirmed that it still leads, and gives a shard away
//! only after its owner has let go or its lease has ended.
//!
//! [`Leader::step`] takes one [`Event`] and says what should happen as [`Effect`]s. The *shell* (the `Leader` actor)
//! performs them and brings results back as events. docs/internals/architecture.md maps the modules to the parts.
//!
//! # Words
//!
//! - A *set* lists the shards that one executor should own. The leader *pushes* it, and repeats it in each grant.
//! - A *claim* is an executor's list of the shards that it holds.
//! - A *grant* is the answer to a registration or a renewal. It starts or renews a lease.
//! - A *pass* is one round of removing lapsed executors, planning moves and storing the result.
//! - To *reap* an executor is to remove it because its lease has ended.
//! - A *life* is one registration of an executor. Each life has its own id, and the name stays.
//! - A *follower* gets its sets over a stream that it opens itself. Other executors are *dialled* by the leader.

mod delivery;
mod event;
mod failures;
mod fleet;
mod followers;
mod gateways;
mod handovers;
mod last_words;
mod leases;
mod missing;
mod moves;
mod note;
mod pass;
mod problems;
mod quotas;
mod reachability;
mod reconciliation;
mod records;
mod registration;
mod renewal;
mod search;
mod standstill;
mod timelines;
mod views;

pub use crate::health::Finding;
pub use event::{BatchId, CommitFailure, Committed, Confirmation, Effect, Event, Reply, RequestId};
pub use failures::Failures;
pub use gateways::GatewayCall;
pub use leases::PollId;
pub use note::Note;
pub use views::{ClusterOverview, Previewer, Published, View, routing_table};
pub(crate) use views::{millis, ranges};

use crate::command::{Command, Outcome};
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::follower_mark::kind_of;
use crate::health::Reachability;
use crate::ids::{Address, ExecutorId, GatewayId, LeaseKeyHash, ManagerId};
use crate::membership::{self, Calendar};
use crate::plan::{self, Planner, Rules};
use crate::program::Program;
use crate::protocol::{Ending, Registration};
use crate::quota::allocator::Allocator;
use crate::quota::{QuotaReport, ReservationId, ResourceName};
use crate::state::{ClusterState, Executor};
use crate::steering;
use crate::time::{Tick, Ttl};
use crate::timeline::memory::KnownTimelines;
use crate::witness::Terms;
use leases::{Leases, Waiting};
use reconciliation::Reconciliation;
use records::Records;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use timelines::TimelineGuard;

/// What an operator can set of a leader's behaviour.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How long a lease without witnesses lasts. The pauses in placement are derived from it.
    pub lease: Ttl,
    /// The terms that grants carry. `None` without witnesses.
    pub witnesses: Option<Terms>,
    /// How long a former PostgreSQL primary may go on committing. `None` if a failover loses no commit.
    pub demotion_time: Option<Duration>,
    /// If no shard has an owner when an executor registers, the leader waits this long for more executors before it
    /// assigns shards. At most 10 s.
    pub settle: Duration,
    /// How many shards may be moving at a time.
    pub max_moves: u32,
    /// What placement evens out, and when loading is a problem.
    pub placement: plan::Settings,
    /// This manager's version, and `cluster.service`.
    pub program: Program,
    /// Whether hosts of different services may hold shards at the same time.
    pub accepts_any_service: bool,
    /// The settings for gateways that accept tunnels.
    pub membership: membership::Settings,
}

impl Settings {
    fn shortest_lease(&self) -> Duration {
        self.witnesses.as_ref().map_or(self.lease, |terms| terms.lease.min(self.lease)).as_duration()
    }

    /// The longest time between two passes: a third of the shortest lease.
    #[must_use]
    pub fn pass_interval(&self) -> Duration {
        self.shortest_lease() / 3
    }

    /// An executor that has not acknowledged its set for this long is given no new shards.
    #[must_use]
    pub fn lag_after(&self) -> Duration {
        self.lease.as_duration() / 6
    }

    /// A shard that loads for this long is shown as trouble.
    #[must_use]
    pub fn load_warning(&self) -> Duration {
        self.placement.load_warning.unwrap_or(self.lease.as_duration())
    }

    fn rules(&self) -> Rules {
        Rules {
            max_moves: self.max_moves,
            lease: self.lease.as_duration(),
            by: self.placement.by,
            load_warning: self.load_warning(),
        }
    }

    /// An invocation that has been running for this long is shown as trouble: a sixth of a lease, and at least 5 s.
    #[must_use]
    pub fn wedged_after(&self) -> Duration {
        (self.lease.as_duration() / 6).max(Duration::from_secs(5))
    }
}

/// Why a batch of commands is being written. This decides what the leader does when the write ends.
#[derive(Debug, Clone, Hash)]
enum Purpose {
    Register(RequestId, Box<Registration>),
    /// The request needs no answer but "done".
    Answer(RequestId),
    Steer(RequestId, Box<steering::Request>),
    Gateway(RequestId, gateways::Answer),
    /// Ends the leases of these gateways, and purges old tunnel records.
    Expiry(Vec<(GatewayId, Address)>),
    Reap(Vec<ExecutorId>),
    Quota(ResourceName),
    Reservation(RequestId, ResourceName, ReservationId),
    Pass {
        released: usize,
        granted: usize,
    },
}

impl Purpose {
    /// The request that waits for the outcome of the write, if any.
    const fn request(&self) -> Option<RequestId> {
        match self {
            Self::Register(request, _)
            | Self::Answer(request)
            | Self::Steer(request, _)
            | Self::Gateway(request, _)
            | Self::Reservation(request, ..) => Some(*request),
            Self::Expiry(_) | Self::Quota(_) | Self::Reap(_) | Self::Pass { .. } => None,
        }
    }
}

/// The state of one leadership.
#[derive(Debug, Clone, Hash)]
pub struct Leader {
    settings: Settings,
    manager: ManagerId,
    began: Tick,
    /// When the leader last took a step. During a step, this is `now`.
    active: Tick,
    /// When the leader took over, or last resumed after its process was paused.
    woke: Tick,
    /// The last committed state.
    state: Arc<ClusterState>,
    leases: Leases,
    guard: TimelineGuard,
    /// The recovery from a failover of PostgreSQL. `None` unless one is under way.
    reconciliation: Option<Reconciliation>,
    records: Records,
    gateways: gateways::Gateways,
    planner: Planner,
    noted: moves::Noted,
    missing: missing::Missing,
    registrations: registration::Registrations,
    /// The writes that are under way.
    batches: BTreeMap<BatchId, Purpose>,
    next_batch: u64,
    pass: pass::Pass,
    handovers: handovers::Handovers,
    failures: Failures,
    quotas: Allocator,
    /// When leases and passes next need the timer.
    due: Tick,
    /// When the timer fires: at `due`, or earlier for quotas, gateways or witnesses.
    armed: Tick,
    search: search::Search,
    /// Whether the leadership has ended.
    over: bool,
}

impl Leader {
    /// Takes over `state`, which must come from a linearizable read (R39).
    ///
    /// Every stored lease runs in full from now, because the previous leader may have just renewed it. Every executor
    /// is pushed its set, and the leader waits for none of them.
    pub fn take_over(
        settings: Settings,
        manager: ManagerId,
        state: Arc<ClusterState>,
        known: KnownTimelines,
        now: Tick,
        out: &mut Vec<Effect>,
    ) -> Self {
        let timeline = TimelineGuard::timeline_of(&settings, &state);
        let reconciliation = Reconciliation::begin(&settings, &state, timeline, now);
        if let Some(reconciliation) = &reconciliation {
            out.push(Effect::Note(Note::Reconciling(reconciliation.describe(now))));
        }
        let reconciled_from = reconciliation.as_ref().map_or(now, Reconciliation::grants_from);
        let guard = TimelineGuard::new(&settings, timeline, known, now, reconciled_from);

        let mut leader = Self {
            leases: Leases::take_over(&settings, &state, guard.grants_from()),
            guard,
            reconciliation,
            quotas: Allocator::take_over(now, settings.lease.as_duration(), &state),
            planner: Planner::new(&state, settings.rules()),
            settings,
            manager,
            began: now,
            active: now,
            woke: now,
            state: Arc::clone(&state),
            records: Records::default(),
            gateways: gateways::Gateways::default(),
            noted: moves::Noted::default(),
            missing: missing::Missing::default(),
            registrations: registration::Registrations::default(),
            batches: BTreeMap::new(),
            next_batch: 0,
            pass: pass::Pass::default(),
            handovers: handovers::Handovers::default(),
            failures: Failures::default(),
            due: Tick::NEVER,
            armed: Tick::NEVER,
            search: search::Search::default(),
            over: false,
        };
        leader.records.reachability = Reachability::take_over(now, &state);

        // Reserve room for two effects per executor: its session and its push. Growing `out` in steps would leave
        // megabytes of freed memory in the process.
        out.reserve(2 * state.executors().len() + 16);
        out.push(Effect::Publish(Arc::clone(&state), Arc::default()));
        leader.hear_timeline(known.granted, out);
        for (id, row) in state.executors() {
            leader.enter(id, row, now, out);
        }
        for (id, _) in state.executors() {
            leader.push_set(id, now, out);
        }

        leader.arm(now.plus(leader.settings.pass_interval()), out);
        leader.observe_gateways(now);
        leader.poll(now, out);
        leader.set_timer(leader.gateways.next_check().min(leader.next_poll()), out);
        leader.want_pass(now, out);
        leader
    }

    /// Handles one event at `now`, and appends what should happen to `out`.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Effect>) {
        if self.over {
            return Self::decline(event, out);
        }
        self.notice_standstill(now, out);

        // On a database that has gone back to an earlier timeline, the state is outdated and nothing may be granted.
        if let Event::Reserve(request, _) | Event::Gateway(request, ..) = event
            && self.guard.is_outranked()
            && let Some(refusal) = self.timeline_refusal()
        {
            return Self::refuse(request, refusal, out);
        }

        match event {
            Event::Register { request, registration, key_hash, at_ms } => {
                self.on_register(request, registration, key_hash, at_ms, out);
            }
            Event::Probed { request, answered_by } => self.on_probed(request, answered_by, out),
            Event::Looked { executor, found } => self.on_looked(now, executor, found, out),
            Event::Renew { request, renewal, key_hash } => self.on_renew(now, request, *renewal, key_hash, out),
            Event::Deregister { request, id, key_hash, quotas, ending } => {
                self.on_deregister(request, id, key_hash, quotas, ending, out)
            }
            Event::Quota(request, change) => self.change_quota(now, request, change, out),
            Event::Reserve(request, asked) => self.on_reserve(now, request, asked, out),
            Event::Withdraw(request, name) => self.quotas.withdraw(name, request),
            Event::ConfigureQuotas(definitions) => self.quotas.configure(&self.state, definitions),
            Event::Stopping => self.hand_over_quotas(now, out),
            Event::Utc(at_ms) => {
                self.quotas.set_utc(now, at_ms);
                self.gateways.calendar.get_or_insert(Calendar { origin: now, origin_ms: at_ms });
            }
            Event::SetDraining { request, name, draining } => {
                self.commit(Purpose::Answer(request), vec![Command::SetDraining(name, draining)], out);
            }
            Event::DrainLife(request, id) => self.commit(Purpose::Answer(request), vec![Command::DrainLife(id)], out),
            Event::Steer { request, steer, by } => self.steer(now, request, steer, by, out),
            Event::Forget { request, name, in_history } => self.forget(request, name, in_history, out),
            Event::RetryObject(request, object) => self.retry_object(request, &object, out),
            Event::SetOplogStore(request, mark) => {
                self.commit(Purpose::Answer(request), vec![Command::SetOplogStore(mark)], out);
            }
            Event::OfferDatabaseMark(request, mark) => {
                self.commit(Purpose::Answer(request), vec![Command::OfferDatabaseMark(mark)], out);
            }
            Event::Confirmed(confirmation) => self.on_confirmed(now, confirmation, out),
            Event::Polled(id, witness, answer) => self.on_polled(now, id, witness, &answer, out),
            Event::Gateway(request, call, key_hash) => self.on_gateway(now, request, call, key_hash, out),
            Event::Reachability(request, report) => self.on_reachability(now, request, report, out),
            Event::CommitEnded { batch, result } => self.on_commit_ended(now, batch, result, out),
            Event::PushAnswered { executor, claim } => self.on_push_answered(now, executor, claim.as_ref(), out),
            Event::Vouch(id) => self.leases.vouch(now, id),
            Event::ManagersListed(list) => self.on_managers_listed(now, &list, out),
            Event::Timer => self.on_timer(now, out),
        }

        if !self.over {
            self.plan_quotas(now, out);
            self.poll(now, out);
            self.note_problems(now, out);
            self.set_timer(self.gateways.next_check().min(self.next_poll()), out);
        }
    }

    /// Refuses any request that arrives after the leadership has ended, so that no caller is left waiting.
    fn decline(event: Event, out: &mut Vec<Effect>) {
        match event {
            Event::Register { request, .. }
            | Event::Gateway(request, ..)
            | Event::Reachability(request, _)
            | Event::Renew { request, .. }
            | Event::Quota(request, _)
            | Event::Reserve(request, _)
            | Event::Deregister { request, .. }
            | Event::DrainLife(request, _)
            | Event::Forget { request, .. }
            | Event::RetryObject(request, _)
            | Event::Steer { request, .. }
            | Event::SetOplogStore(request, _)
            | Event::OfferDatabaseMark(request, _)
            | Event::SetDraining { request, .. } => {
                out.push(Effect::Reply(request, Reply::Refused(Refusal::NotLeader { leader: None })));
            }
            Event::Probed { .. }
            | Event::Looked { .. }
            | Event::Confirmed(_)
            | Event::Polled(..)
            | Event::CommitEnded { .. }
            | Event::PushAnswered { .. }
            | Event::Withdraw(..)
            | Event::ConfigureQuotas(_)
            | Event::Stopping
            | Event::Utc(_)
            | Event::Vouch(_)
            | Event::ManagersListed(_)
            | Event::Timer => {}
        }
    }

    fn refuse(request: RequestId, refusal: Refusal, out: &mut Vec<Effect>) {
        out.push(Effect::Reply(request, Reply::Refused(refusal)));
    }

    /// The row of `id`, if it is registered and `key_hash` is the hash of its lease key (R36).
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
        id: ExecutorId,
        key_hash: LeaseKeyHash,
        quotas: Option<QuotaReport>,
        ending: Ending,
        out: &mut Vec<Effect>,
    ) {
        if let Err(refusal) = self.authenticated(id, key_hash) {
            return Self::refuse(request, refusal, out);
        }
        self.hear_ending(self.active, id, &ending);
        let totals = self.quotas.close(id, quotas).into_iter().map(Command::Quota);
        self.commit(Purpose::Answer(request), totals.chain([Command::Deregister(id)]).collect(), out);
    }

    fn on_timer(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.armed = Tick::NEVER;
        let gateways_due = self.gateways.next_check() <= now;
        if gateways_due {
            self.check_gateways(now, out);
        }

        // The timer also fires often for gateways, for polls of the witnesses, and for callers that wait for a quota.
        // If it fired only for those, skip the pass.
        let others_due = gateways_due || self.quotas.next_wake().min(self.next_poll()) <= now;
        if others_due && now < self.due {
            return self.set_timer(self.due, out);
        }

        self.due = Tick::NEVER;
        // Confirm the leadership even while no executor renews. Otherwise a leader might never learn that it has been
        // replaced.
        self.leases.confirm(now, out);
        self.leases.review_hearing(now);
        self.check_addresses(now, out);
        self.quotas.review_all();
        self.planner.wake_all();
        self.want_pass(now, out);

        let next = self.leases.executors().next_end(now).min(now.plus(self.settings.pass_interval()));
        self.arm(next, out);
        if let Some(end) = self.reconciliation.as_ref().map(Reconciliation::earliest_end)
            && now < end
        {
            self.arm(end, out);
        }
    }

    /// Makes sure that leases are checked, and a pass runs, by `at`.
    fn arm(&mut self, at: Tick, out: &mut Vec<Effect>) {
        self.due = self.due.min(at);
        self.set_timer(at, out);
    }

    /// Makes sure that the timer fires by `at`. Unlike [`Self::arm`], this asks for no pass.
    fn set_timer(&mut self, at: Tick, out: &mut Vec<Effect>) {
        let earliest = at.min(self.armed);
        if earliest != self.armed {
            self.armed = earliest;
            out.push(Effect::Arm(earliest));
        }
    }

    /// Asks the shell to write `commands`. The outcome comes back to [`Self::on_commit_ended`].
    fn commit(&mut self, purpose: Purpose, mut commands: Vec<Command>, out: &mut Vec<Effect>) {
        commands.extend(self.reconciliation.as_ref().and_then(Reconciliation::fork).map(Command::SetFork));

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
        if let Purpose::Register(_, registration) = &purpose {
            self.registrations.written(registration);
        }

        match result {
            Ok(committed) => {
                self.pass.refused = None;
                self.adopt(now, &committed, out);
                self.after_commit(now, purpose, &committed.results, out);
            }
            Err(CommitFailure::Unavailable(why)) => self.after_failure(now, purpose, why, out),
            Err(CommitFailure::Lost(why)) => {
                // Put the batch back, so that its caller is told that the outcome is unknown.
                self.batches.insert(batch, purpose);
                self.end(why, out);
            }
        }
    }

    /// Handles a successful write according to its `purpose`. Single commands in it may still have been refused, as
    /// `results` shows.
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
                Purpose::Register(request, ..)
                | Purpose::Answer(request)
                | Purpose::Steer(request, _)
                | Purpose::Gateway(request, _)
                | Purpose::Reservation(request, ..),
                Some(refusal),
            ) => {
                Self::refuse(request, refusal, out);
            }
            (Purpose::Register(request, registration), None) => {
                let id = registration.executor;
                if results.contains(&Ok(Outcome::Changed)) && self.state.executor(id).is_some_and(|row| row.draining) {
                    out.push(Effect::Note(Note::StaysDrained(id)));
                }
                self.registered(now, request, *registration, out);
            }
            (Purpose::Steer(request, asked), None) => {
                out.push(Effect::Reply(request, Reply::Done));
                self.steered(now, *asked, out);
            }
            (Purpose::Answer(request), None) => {
                out.push(Effect::Reply(request, Reply::Done));
                self.want_pass(now, out);
            }
            (Purpose::Gateway(request, answer), None) => {
                self.answer_gateway(now, request, answer, out);
                self.want_pass(now, out);
            }
            (Purpose::Expiry(reaped), refusal) => {
                self.expired(refusal.map_or(Ok(reaped), Err), out);
                self.want_pass(now, out);
            }
            (Purpose::Quota(name), refusal) => {
                if let Some(refusal) = refusal {
                    out.push(Effect::Note(Note::QuotaRefused(name.clone(), refusal)));
                }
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

    /// Handles a failed write according to its `purpose`. It is certain that nothing was stored.
    fn after_failure(&mut self, now: Tick, purpose: Purpose, why: String, out: &mut Vec<Effect>) {
        match purpose {
            Purpose::Register(request, ..)
            | Purpose::Answer(request)
            | Purpose::Steer(request, _)
            | Purpose::Gateway(request, _)
            | Purpose::Reservation(request, ..) => {
                // The caller is told that nothing was done, so only the caller may repeat the request.
                self.pass.refused = Some((now, why.clone()));
                Self::refuse(request, Refusal::StoreUnavailable { why }, out);
            }
            Purpose::Expiry(_) => {
                self.pass.refused = Some((now, why.clone()));
                self.expired(Err(Refusal::StoreUnavailable { why }), out);
            }
            Purpose::Quota(name) => {
                self.quota_written(now, name, Some(&why), out);
                self.pass.refused = Some((now, why));
            }
            Purpose::Reap(ids) => {
                self.leases.cancel_reaping(now, &ids, out);
                self.retry_pass(now, why, out);
            }
            Purpose::Pass { .. } => self.retry_pass(now, why, out),
        }
    }

    /// Moves to a newer committed state, and tells the executors whose sets it has changed.
    ///
    /// A changed set is announced only from here, so no executor hears of an assignment that is not stored (S4).
    fn adopt(&mut self, now: Tick, committed: &Committed, out: &mut Vec<Effect>) {
        if committed.state.revision <= self.state.revision {
            return;
        }

        // These parts compare the new state with the old one.
        self.track_missing(now, &committed.state, &committed.changes);
        self.failures.record(&self.records, committed.state.revision, &committed.changes);
        self.handovers.record(now, &self.state, &committed.changes.moves);
        self.quotas.adopt(now, &self.state, &committed.state, &committed.changes.removed);
        self.with_planner(now, None, |planner, input| planner.committed(input, &committed.state, &committed.changes));

        let before = std::mem::replace(&mut self.state, Arc::clone(&committed.state));
        let changes = &committed.changes;
        self.pass.observe(changes);
        if self.reconciliation.as_ref().is_some_and(|it| self.state.has_stored(it.timeline())) {
            self.reconciliation = None;
            out.push(Effect::Note(Note::Reconciled));
            self.want_pass(now, out);
        }
        self.note_moving(out);

        for (id, ..) in self.state.members().tunnels.changes_since(&before.members().tunnels) {
            self.planner.touch(*id);
            if !self.state.lacks_tunnel(*id) {
                self.records.gone.remove(id);
            }
        }
        for id in changes.removed.iter() {
            self.leave(*id, out);
        }
        for (id, row) in changes.executors.iter() {
            self.enter(*id, row, now, out);
        }
        self.observe_gateways(now);

        out.push(Effect::Publish(Arc::clone(&self.state), Arc::clone(changes)));
        if !changes.shards.is_empty() {
            for id in changes.touched.iter() {
                self.push_set(*id, now, out);
            }
        }
    }

    /// Gives a stored executor a record, a lease and, if it is dialled, a session. Does nothing if it has them.
    fn enter(&mut self, id: ExecutorId, row: &Executor, now: Tick, out: &mut Vec<Effect>) {
        if self.records.get(id).is_some() {
            return;
        }
        self.records.reachability.enter(&self.state, id);
        let kind = kind_of(id);
        if kind == ExecutorKind::Dialled {
            out.push(Effect::OpenSession(id, row.address.clone()));
        }
        self.records.add(id, kind);
        let deadline = self.leases.add(now, &self.state, id);
        self.arm(deadline, out);
    }

    /// Forgets an executor that has been removed from the store, and refuses its waiting renewals.
    fn leave(&mut self, id: ExecutorId, out: &mut Vec<Effect>) {
        if self.records.remove(id).is_some() {
            out.push(Effect::CloseSession(id));
            for Waiting { request, .. } in self.leases.remove(id) {
                Self::refuse(request, Refusal::UnknownExecutor, out);
            }
        }

        self.search.forget(id);
        self.records.reachability.leave(id);
        self.registrations.depart(id);
    }

    /// Ends the leadership, and answers every request that still waits.
    fn end(&mut self, why: String, out: &mut Vec<Effect>) {
        self.over = true;

        // A write that is under way may yet be stored.
        let unknown = Reply::Unknown(format!("the leadership ended in the middle of the write: {why}"));
        let writing: Vec<RequestId> = std::mem::take(&mut self.batches)
            .into_values()
            .filter_map(|purpose| purpose.request())
            .chain(self.quotas.abandon_opening())
            .collect();
        quotas::reply_to_all(self.quotas.dismiss_waiting(), out);
        out.extend(writing.into_iter().map(|request| Effect::Reply(request, unknown.clone())));

        // Nothing was done for the other requests.
        let requests = self.leases.abandon().into_iter().chain(self.registrations.take_probing());
        let not_leader = Reply::Refused(Refusal::NotLeader { leader: None });
        out.extend(requests.map(|request| Effect::Reply(request, not_leader.clone())));

        out.push(Effect::EndLeadership(why));
    }
}
