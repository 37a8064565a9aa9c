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
mod settings;
mod standstill;
mod timelines;
mod views;
mod writes;

pub use crate::health::Finding;
pub use event::{BatchId, CommitFailure, Committed, Confirmation, Effect, Event, Reply, RequestId};
pub use failures::Failures;
pub use gateways::GatewayCall;
pub use leases::PollId;
pub use note::Note;
pub use settings::Settings;
pub use views::{ClusterOverview, Previewer, Published, View, routing_table};
pub(crate) use views::{millis, ranges};

use crate::command::Command;
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::follower_mark::kind_of;
use crate::health::Reachability;
use crate::ids::{ExecutorId, LeaseKeyHash, ManagerId};
use crate::membership::Calendar;
use crate::plan::Planner;
use crate::protocol::Ending;
use crate::quota::QuotaReport;
use crate::quota::allocator::Allocator;
use crate::state::{ClusterState, Executor};
use crate::time::Tick;
use crate::timeline::memory::KnownTimelines;
use leases::{Leases, Waiting};
use reconciliation::Reconciliation;
use records::Records;
use std::collections::BTreeMap;
use std::sync::Arc;
use timelines::TimelineGuard;
use writes::Purpose;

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
