//! The `Leader`'s part in gateway membership: joins, beats, leaves, and the timer that reaps and purges.
//!
//! `membership::Tracker` decides. Its changes are committed like any other request.

use super::{DoneReply, Leader, ReplyTo};
use crate::clock::SharedClock;
use crate::lease_key::key_hash;
use actix::prelude::*;
use leasehold_model::CallError;
use leasehold_model::leader::{Event, Published};
use leasehold_model::membership::{
    Beat, BeatAnswer, Calendar, Change, GatewayId, Join, Joined, Member, Members, PresenceReport, Routing, Settings,
    Tracker,
};
use leasehold_model::routing::Difference;
use leasehold_model::{Address, ExecutorName};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

type Answer<T> = oneshot::Sender<Result<T, CallError>>;

/// A gateway joins.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct JoinGateway(pub Join, pub Answer<Joined>);

/// A gateway beats.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct BeatGateway(pub Beat, pub Answer<BeatAnswer>);

/// A gateway leaves.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct LeaveGateway(pub Member, pub DoneReply);

/// Who waits for a change of the members.
pub(super) enum Waiter {
    Join(GatewayId, Answer<Joined>),
    Beat(BeatAnswer, Answer<BeatAnswer>),
    Leave(DoneReply),
    /// A sweep, with the gateways that it reaps.
    Sweep(Vec<(GatewayId, Address)>),
}

/// Reads members from a published state, on any thread.
#[derive(Clone)]
pub struct MembersReader {
    clock: SharedClock,
    calendar: Calendar,
    grace: Duration,
}

impl MembersReader {
    pub fn routing(&self, published: &Published) -> Routing {
        let members = Arc::new(published.state.members().clone());
        Routing { table: published.table(), members, reconnect_grace: self.grace, sent_at_ms: self.now_ms() }
    }

    pub fn difference(&self, before: &Published, after: &Published) -> Difference {
        Difference::between(&before.state, &after.state, self.grace, self.now_ms())
    }

    pub fn presence(&self, published: &Published, name: ExecutorName) -> PresenceReport {
        published.state.members().presence(name, self.now_ms(), self.grace)
    }

    fn now_ms(&self) -> i64 {
        self.calendar.unix_ms(self.clock.now())
    }
}

/// The actor's state for membership.
pub(super) struct Membership {
    pub tracker: Tracker,
    reader: MembersReader,
    /// The members as last logged.
    logged: Members,
    timer: Option<SpawnHandle>,
    /// Whether a sweep's commit is under way.
    sweeping: bool,
}

impl Membership {
    pub fn new(settings: Settings, clock: &SharedClock, stored: &Members) -> Self {
        let calendar = Calendar { origin: clock.now(), origin_ms: clock.wall_ms() };
        let reader = MembersReader { clock: Arc::clone(clock), calendar, grace: settings.reconnect_grace };
        Self {
            tracker: Tracker::new(settings, calendar, key_hash),
            reader,
            logged: stored.clone(),
            timer: None,
            sweeping: false,
        }
    }
}

impl Handler<JoinGateway> for Leader {
    type Result = ();
    fn handle(&mut self, JoinGateway(join, reply): JoinGateway, ctx: &mut Self::Context) {
        let gateway = join.gateway;
        match self.membership.tracker.join(self.core.state(), join) {
            Ok(change) => self.change_members(vec![change], Waiter::Join(gateway, reply), ctx),
            Err(refusal) => drop(reply.send(Err(refusal.into()))),
        }
    }
}

impl Handler<BeatGateway> for Leader {
    type Result = ();
    fn handle(&mut self, BeatGateway(beat, reply): BeatGateway, ctx: &mut Self::Context) {
        match self.membership.tracker.beat(self.clock.now(), self.core.state(), &beat) {
            Ok((change, answer)) => self.change_members(Vec::from_iter(change), Waiter::Beat(answer, reply), ctx),
            Err(refusal) => drop(reply.send(Err(refusal.into()))),
        }
    }
}

impl Handler<LeaveGateway> for Leader {
    type Result = ();
    fn handle(&mut self, LeaveGateway(member, reply): LeaveGateway, ctx: &mut Self::Context) {
        match self.membership.tracker.leave(self.clock.now(), self.core.state().members(), &member) {
            Ok(change) => self.change_members(Vec::from_iter(change), Waiter::Leave(reply), ctx),
            Err(refusal) => drop(reply.send(Err(refusal.into()))),
        }
    }
}

impl Leader {
    pub(in crate::manager) fn members_reader(&self) -> MembersReader {
        self.membership.reader.clone()
    }

    fn change_members(&mut self, changes: Vec<Change>, waiter: Waiter, ctx: &mut Context<Self>) {
        if changes.is_empty() {
            return self.answer_member(waiter, Ok(()));
        }
        let request = self.request(ReplyTo::Member(waiter));
        self.step(Event::ChangeMembers(request, changes), ctx);
    }

    /// A gateway that has stopped waiting repeats its call, so an answer that cannot be sent is harmless.
    pub(super) fn answer_member(&mut self, waiter: Waiter, outcome: Result<(), CallError>) {
        let (now, state, tracker) = (self.clock.now(), self.core.state(), &mut self.membership.tracker);
        match waiter {
            Waiter::Join(id, to) => drop(to.send(outcome.and_then(|()| Ok(tracker.joined(now, state.members(), id)?)))),
            Waiter::Beat(answer, to) => {
                drop(to.send(outcome.map(|()| BeatAnswer { revision: state.revision, ..answer })))
            }
            Waiter::Leave(to) => drop(to.send(outcome)),
            Waiter::Sweep(reaped) => {
                self.membership.sweeping = false;
                if let Err(error) = outcome {
                    return tracing::warn!(%error, "silent gateways or old departures could not be removed; the next sweep tries again");
                }
                for (gateway, address) in reaped {
                    self.metrics.members().reaped.inc();
                    tracing::warn!(%gateway, %address, "a silent gateway was removed; check that it runs and reaches the managers");
                }
            }
        }
    }

    /// Called for each committed state.
    pub(super) fn observe_members(&mut self, ctx: &mut Context<Self>) {
        let members = self.core.state().members();
        self.membership.tracker.observe(self.clock.now(), members);
        self.metrics.members().published(members);
        for (executor, before, after) in members.tunnels.changes_since(&self.membership.logged.tunnels) {
            if let Some(record) = after.filter(|it| it.holder() != before.and_then(|it| it.holder())) {
                let gateway = record.holder().and(record.address.as_ref()).map_or("none", Address::as_str);
                tracing::info!(%executor, name = %record.name, tunnel = record.number.0, gateway, "an executor's gateway changed");
            }
        }
        self.membership.logged = members.clone();
        self.arm_sweep(ctx);
    }

    fn arm_sweep(&mut self, ctx: &mut Context<Self>) {
        if let (None, Some(at)) = (self.membership.timer, self.membership.tracker.next_sweep()) {
            self.membership.timer = Some(ctx.run_later(at.since(self.clock.now()), Self::sweep));
        }
    }

    fn sweep(&mut self, ctx: &mut Context<Self>) {
        self.membership.timer = None;
        let changes = self.membership.tracker.sweep(self.clock.now(), self.core.state());
        self.arm_sweep(ctx);
        self.step(Event::Gone(self.membership.tracker.gone(self.clock.now(), self.core.state())), ctx);
        if std::mem::replace(&mut self.membership.sweeping, true) {
            return;
        }
        let reaped = changes.iter().filter_map(|change| {
            let Change::Remove((id, _), _) = change else { return None };
            Some((*id, self.core.state().members().gateways.get(id)?.address.clone()))
        });
        let waiter = Waiter::Sweep(reaped.collect());
        self.change_members(changes, waiter, ctx);
    }
}
