//! `Leader` is the actor around `leasehold_model::leader`, which decides who owns which shard.
//!
//! Each leadership has one. It owns the timer for rebalancing and for the leases' deadlines. It turns each message into
//! an event, calls the core's `step`, and performs the effects: commits and confirmations go to `Persistence`, sets of
//! shards go to the executors' sessions, and replies go to the callers that wait.
//!
//! It never waits for I/O. When its core ends the leadership, it publishes the reason and stops. When it panics, its
//! leadership is replaced.

pub(super) mod departures;
mod manager_lists;
pub(super) mod membership;
mod notes;
pub(super) mod objects;
pub(super) mod placement;
pub(super) mod polling;
pub(super) mod quotas;
mod sessions;
mod unproven;
pub(super) mod vouching;

use super::Settings;
use super::current_leader::LeaderAccess;
use super::executor_session::PushAnswered;
use super::followers::Followers;
use super::handle::ExecutorLinks;
use super::members::MembersReader;
use super::metrics::ManagerMetrics;
use super::persistence::{Commit, CommitEnded, ConfirmLeadership, Confirmed, Persistence, Quiesce, Record};
use super::registration_queue::Place;
use super::renewal_queue::Renewals;
use super::timelines::Leading;
use crate::clock::SharedClock;
use crate::lease_key::key_hash;
use crate::throttle::Throttle;
use actix::prelude::*;
use leasehold_model::command::Changes;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::{ExecutorKind, Subscription};
use leasehold_model::leader::{self, Effect, Event, Published, Reply, RequestId, View};
use leasehold_model::membership::{BeatAnswer, Calendar, Joined};
use leasehold_model::message::ShardExplanation;
use leasehold_model::protocol::{Deregistration, Grant, Registration};
use leasehold_model::reachability::ReportAnswer;
use leasehold_model::state::ClusterState;
use leasehold_model::{Address, ExecutorId, ExecutorName, InvalidValue, ManagerId, ShardId, StoreMark, Tick};
use leasehold_rpc::manager::Pushes;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use unproven::Unproven;

/// How long the process at an executor's address may take to say which executor it is.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

/// The outcome of a request that was dropped unread, because its caller had given up while it was queued.
const CALLER_LEFT: &str = "caller_left";

/// Where the answer to a registration or a renewal goes.
pub type GrantReply = oneshot::Sender<Result<Grant, CallError>>;
/// Where the answer to another request goes.
pub type DoneReply = oneshot::Sender<Result<(), CallError>>;

/// An executor registers.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Register(pub Box<Registration>, pub Place, pub GrantReply);

/// A follower opens the stream of its sets.
#[derive(Debug, Message)]
#[rtype(result = "Result<Pushes, Refusal>")]
pub struct Follow(pub Subscription);

/// An executor leaves.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Deregister(pub Deregistration, pub DoneReply);

/// An operator asks an executor to leave, or to stay.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SetDraining {
    /// Which executor.
    pub name: ExecutorName,
    /// Whether it is to leave.
    pub draining: bool,
    /// The operator who asked. This is recorded in the history.
    pub by: Option<String>,
    /// Where the answer goes.
    pub reply: DoneReply,
}

/// Asks for a snapshot. The caller builds the status from it on its own thread, so that the leader is not delayed.
#[derive(Debug, Message)]
#[rtype(result = "Snapshot")]
pub struct AskSnapshot;

/// The leader at one moment.
pub struct Snapshot {
    /// Executors, gateways and shards.
    pub view: View,
    /// The time of the snapshot, in Unix milliseconds.
    pub wall_ms: i64,
}

/// An operator moves the cluster to another oplog store.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SetOplogStore(pub StoreMark, pub DoneReply);

/// Asks why a shard is placed as it is.
#[derive(Debug, Message)]
#[rtype(result = "Result<ShardExplanation, Refusal>")]
pub struct Explain(pub ShardId);

/// Checks that the leader reads its mailbox. The answer comes after all earlier messages.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AreYouThere;

/// Stops granting, because the process is going to exit. The answer comes when no write is in flight.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Stop;

/// Ends the leadership at once, for the given reason, without waiting for a write in flight.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Abandon(pub String);

/// Why a leadership is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeadershipEnd {
    /// It was asked to stop.
    Stopped,
    /// The leadership could not go on: for example, another leader has taken over the store, or the outcome of a write
    /// could not be learnt.
    Lost(String),
}

impl LeadershipEnd {
    pub(super) fn log(&self) {
        match self {
            Self::Stopped => tracing::info!("the leadership was given up"),
            Self::Lost(why) => tracing::error!(why, "the leadership is over"),
        }
    }
}

/// Where the core's reply to a request goes.
enum ReplyTo {
    Register(Place, GrantReply),
    Renew(GrantReply),
    Done(DoneReply),
    Join(membership::Answer<Joined>),
    Reachability(membership::Answer<ReportAnswer>),
    Beat(membership::Answer<BeatAnswer>),
    Reservation(oneshot::Sender<Reply>),
}

/// The actor that grants leases and places shards.
pub struct Leader {
    core: leader::Leader,
    /// The effects of taking over the state, which are performed when the actor starts.
    takeover: Vec<Effect>,
    persistence: Addr<Persistence>,
    links: Arc<dyn ExecutorLinks>,
    clock: SharedClock,
    push_deadline: Duration,
    sessions: sessions::Sessions,
    followers: Followers,
    unproven: Unproven,
    polling: polling::Polling,
    leading: Option<Leading>,
    members: MembersReader,
    replies: HashMap<RequestId, ReplyTo>,
    next_request: u64,
    published: watch::Sender<Arc<Published>>,
    ended: watch::Sender<Option<LeadershipEnd>>,
    timer: Option<SpawnHandle>,
    quota_gauges: Option<SpawnHandle>,
    metrics: ManagerMetrics,
    /// Limits the warnings about failed passes. A pass is one round of placing shards, and a failed one is tried again
    /// every half second.
    failed_passes: Throttle,
}

/// A [`Leader`]'s links to the rest of its leadership.
pub(super) struct Links {
    pub persistence: Addr<Persistence>,
    /// Where the leader publishes why it has ended.
    pub ended: watch::Sender<Option<LeadershipEnd>>,
}

impl Leader {
    /// Takes over `state` in the name of `manager`; effects are performed once it is started.
    pub(super) fn new(
        settings: Settings,
        manager: ManagerId,
        state: Arc<ClusterState>,
        links: Links,
        with: super::ManagerContext,
    ) -> Self {
        let now = with.clock.now();
        let wall_ms = with.clock.wall_ms();
        let calendar = Calendar { origin: now, origin_ms: wall_ms };
        let grace = settings.leader.membership.reconnect_grace;
        let members = MembersReader::new(Arc::clone(&with.clock), calendar, grace);

        let (leading, known) = with.timelines.map(|timelines| timelines.begin_leading(manager, &state)).unzip();
        let known = known.unwrap_or_default();

        let mut takeover = Vec::new();
        let mut core =
            leader::Leader::take_over(settings.leader, manager, Arc::clone(&state), known, now, &mut takeover);
        core.step(now, Event::Utc(wall_ms), &mut takeover);
        core.step(now, Event::ConfigureQuotas(settings.quotas), &mut takeover);

        let unproven = with.proven.as_ref().map(|proven| Unproven::of(&state, proven)).unwrap_or_default();
        let published = watch::Sender::new(unproven.restrict(core.published(state)));

        Self {
            core,
            takeover,
            persistence: links.persistence,
            links: with.links,
            clock: with.clock,
            push_deadline: settings.push_deadline,
            sessions: sessions::Sessions::default(),
            followers: Followers::default(),
            unproven,
            polling: polling::Polling::new(with.witnesses),
            leading,
            members,
            replies: HashMap::new(),
            next_request: 0,
            published,
            ended: links.ended,
            timer: None,
            quota_gauges: None,
            metrics: with.metrics,
            failed_passes: Throttle::default(),
        }
    }

    /// What a handle needs to use this leader, which runs at `address`.
    pub(super) fn access(&self, address: Addr<Self>) -> LeaderAccess {
        LeaderAccess::new(address, self.published.subscribe(), self.members.clone())
    }

    /// Remembers where a reply goes, and returns the id under which the core will give it.
    fn request(&mut self, reply: ReplyTo) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.replies.insert(request, reply);
        request
    }

    /// Gives the core `event`, and performs its effects. Does nothing once `Persistence` has failed, because this
    /// leader is then about to be stopped.
    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        if !self.persistence.connected() {
            return;
        }
        let mut out = Vec::new();
        self.core.step(self.clock.now(), event, &mut out);
        self.perform(out, ctx);
    }

    fn perform(&mut self, effects: Vec<Effect>, ctx: &mut Context<Self>) {
        for effect in effects {
            match effect {
                Effect::Commit { batch, commands } => {
                    self.persistence.do_send(Record::LastWords(self.core.last_words(&commands)));
                    self.persistence.do_send(Commit { batch, commands, to: ctx.address().recipient() });
                }
                Effect::Confirm => self.persistence.do_send(ConfirmLeadership { to: ctx.address().recipient() }),
                Effect::Poll { id, poll, within } => self.poll_witness(id, poll, within, ctx),
                Effect::Yield(why) => self.polling.give_way(&why),
                Effect::Reply(request, reply) => self.reply(request, reply),
                Effect::Probe { request, address } => {
                    self.inspect(&address, ctx, move |answered_by| Event::Probed { request, answered_by });
                }
                Effect::Look(executor, address) => self.inspect(&address, ctx, move |answered_by| Event::Looked {
                    executor,
                    found: answered_by == Some(executor),
                }),
                Effect::OpenSession(executor, _) if self.unproven.contains(executor) => {}
                Effect::OpenSession(executor, address) => self.open_session(executor, address, ctx),
                Effect::CloseSession(executor) => {
                    self.followers.close(executor);
                    self.sessions.close(executor);
                }
                Effect::Push(push) if self.core.kind_of(push.executor) == Some(ExecutorKind::Follower) => {
                    let outcome = if self.stream(push) { "streamed" } else { "no_stream" };
                    self.metrics.pushed(outcome);
                }
                Effect::Push(push) => self.sessions.deliver(push),
                Effect::Hint(push) => {
                    self.metrics.quotas().hinted();
                    self.prompt(push, ctx);
                }
                Effect::Prompt(push) => self.prompt(push, ctx),
                Effect::Served { executor, applied, loading } => {
                    self.persistence.do_send(Record::Served { executor, applied, loading, at: self.clock.now() });
                }
                Effect::Delivered(executor, revision) => self.sessions.delivered(executor, revision),
                Effect::Arm(at) => self.arm(at, ctx),
                Effect::Publish(state, changes) => {
                    self.watch_quotas(ctx);
                    self.publish(state, &changes);
                }
                Effect::Note(note) => self.note(&note),
                Effect::EndLeadership(why) => self.end(LeadershipEnd::Lost(why), ctx),
            }
        }
    }

    fn reply(&mut self, request: RequestId, reply: Reply) {
        // A caller may have given up. That is harmless: it treats the outcome as unknown, and its retry is safe.
        match (self.replies.remove(&request), reply) {
            (Some(ReplyTo::Register(place, to)), reply) => {
                drop(place);
                let answer = granted(reply);
                self.metrics.registered(outcome(&answer));
                let _ = to.send(answer);
            }
            (Some(ReplyTo::Renew(to)), reply) => {
                let answer = granted(reply);
                self.metrics.renewed(outcome(&answer));
                let _ = to.send(answer);
            }
            (Some(ReplyTo::Done(to)), Reply::Done) => drop(to.send(Ok(()))),
            (Some(ReplyTo::Done(to)), reply) => drop(to.send(Err(failure(reply)))),
            (Some(ReplyTo::Join(to)), Reply::Joined(joined)) => drop(to.send(Ok(joined))),
            (Some(ReplyTo::Join(to)), reply) => drop(to.send(Err(failure(reply)))),
            (Some(ReplyTo::Beat(to)), Reply::Beat(answer)) => drop(to.send(Ok(answer))),
            (Some(ReplyTo::Beat(to)), reply) => drop(to.send(Err(failure(reply)))),
            (Some(ReplyTo::Reachability(to)), Reply::Reachability(answer)) => drop(to.send(Ok(answer))),
            (Some(ReplyTo::Reachability(to)), reply) => drop(to.send(Err(failure(reply)))),
            (Some(ReplyTo::Reservation(to)), reply) => drop(to.send(reply)),
            (None, _) => {}
        }
    }

    /// Asks which executor is at `address`, and steps the core with the event that `answer` builds from the result.
    fn inspect(
        &self,
        address: &Address,
        ctx: &mut Context<Self>,
        answer: impl FnOnce(Option<ExecutorId>) -> Event + 'static,
    ) {
        let link = self.links.link(address);
        let inspected = async move { timeout(PROBE_DEADLINE, link.inspect()).await };
        ctx.spawn(inspected.into_actor(self).map(move |inspected, actor, ctx| {
            let answered_by = inspected.ok().and_then(Result::ok).map(|inspection| inspection.executor);
            actor.step(answer(answered_by), ctx);
        }));
    }

    fn arm(&mut self, at: Tick, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        let after = at.since(self.clock.now());
        self.timer = Some(ctx.run_later(after, |actor, ctx| {
            actor.timer = None;
            actor.step(Event::Utc(actor.clock.wall_ms()), ctx);
            actor.step(Event::Timer, ctx);
        }));
    }

    fn publish(&mut self, state: Arc<ClusterState>, changes: &Changes) {
        if let Some(leading) = &self.leading {
            leading.follow(&self.core);
        }

        self.metrics.published(&state, changes);
        self.metrics.members().published(state.members());
        membership::log_tunnels(self.published.borrow().state.members(), state.members());
        super::move_log::log_moves(&state, &changes.moves);

        self.unproven.follow(&self.published.borrow().state, &state, changes);
        self.published.send_replace(self.unproven.restrict(self.core.published(state)));
    }

    fn end(&mut self, end: LeadershipEnd, ctx: &mut Context<Self>) {
        end.log();
        self.metrics.leads(false);
        self.ended.send_if_modified(|known| {
            if known.is_some() {
                return false;
            }
            *known = Some(end);
            true
        });
        ctx.stop();
    }
}

fn granted(reply: Reply) -> Result<Grant, CallError> {
    if let Reply::Granted(grant) = reply { Ok(grant) } else { Err(failure(reply)) }
}

fn outcome(answer: &Result<Grant, CallError>) -> &'static str {
    match answer {
        Ok(_) => "granted",
        Err(error) => error.reason(),
    }
}

/// The error for a reply that is not a success of the request.
fn failure(reply: Reply) -> CallError {
    match reply {
        Reply::Refused(refusal) => refusal.into(),
        Reply::Unknown(why) => CallError::Unknown(why),
        Reply::Done
        | Reply::Granted(_)
        | Reply::Reservation(_)
        | Reply::Joined(_)
        | Reply::Beat(_)
        | Reply::Reachability(_) => {
            unreachable!("the core gave the answer to another kind of request: {reply:?}")
        }
    }
}

impl Actor for Leader {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.metrics.leads(true);
        if let Some(leading) = &self.leading {
            manager_lists::follow(leading.lists(), ctx);
        }
        let takeover = std::mem::take(&mut self.takeover);
        self.perform(takeover, ctx);
    }
}

impl Handler<Register> for Leader {
    type Result = ();
    fn handle(&mut self, Register(registration, place, reply): Register, ctx: &mut Self::Context) {
        if reply.is_closed() {
            return self.metrics.registered(CALLER_LEFT);
        }

        self.prove_executor(registration.executor, ctx);
        let request = self.request(ReplyTo::Register(place, reply));
        let key_hash = key_hash(&registration.lease_key);
        let at_ms = self.clock.wall_ms();
        self.step(Event::Register { request, registration, key_hash, at_ms }, ctx);
    }
}

impl Handler<Renewals> for Leader {
    type Result = ();
    fn handle(&mut self, mut renewals: Renewals, ctx: &mut Self::Context) {
        for (renewal, reply) in renewals.take() {
            if ctx.state().stopping() {
                return;
            }
            if reply.is_closed() {
                self.metrics.renewed(CALLER_LEFT);
                continue;
            }

            self.prove_executor(renewal.executor, ctx);
            let request = self.request(ReplyTo::Renew(reply));
            let key_hash = key_hash(&renewal.lease_key);
            self.step(Event::Renew { request, renewal: Box::new(renewal), key_hash }, ctx);
        }
    }
}

impl Handler<Follow> for Leader {
    type Result = Result<Pushes, Refusal>;
    fn handle(&mut self, Follow(subscription): Follow, _: &mut Self::Context) -> Self::Result {
        let first = self.core.first_push(subscription.executor, key_hash(&subscription.lease_key))?;
        self.core.note_streamed(first.executor, first.set.revision);
        Ok(self.followers.open(first))
    }
}

impl Handler<Deregister> for Leader {
    type Result = ();
    fn handle(
        &mut self,
        Deregister(Deregistration { executor, lease_key, quotas, ending }, reply): Deregister,
        ctx: &mut Self::Context,
    ) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::Deregister { request, id: executor, key_hash: key_hash(&lease_key), quotas, ending }, ctx);
    }
}

impl Handler<SetDraining> for Leader {
    type Result = ();
    fn handle(&mut self, SetDraining { name, draining, by, reply }: SetDraining, ctx: &mut Self::Context) {
        if draining && let Some((id, _)) = self.core.state().named(&name) {
            self.persistence.do_send(Record::DrainAsked(id, by));
        }
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::SetDraining { request, name, draining }, ctx);
    }
}

impl Handler<AskSnapshot> for Leader {
    type Result = MessageResult<AskSnapshot>;
    fn handle(&mut self, _: AskSnapshot, _: &mut Self::Context) -> Self::Result {
        MessageResult(Snapshot { view: self.core.view(self.clock.now()), wall_ms: self.clock.wall_ms() })
    }
}

impl Handler<SetOplogStore> for Leader {
    type Result = ();
    fn handle(&mut self, SetOplogStore(mark, reply): SetOplogStore, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::SetOplogStore(request, mark), ctx);
    }
}

impl Handler<Explain> for Leader {
    type Result = Result<ShardExplanation, Refusal>;
    fn handle(&mut self, Explain(shard): Explain, _: &mut Self::Context) -> Self::Result {
        let accepted = self.core.state().shard_count.numbers();
        let unknown = || Refusal::InvalidField(InvalidValue::new("shard", shard, accepted));
        self.core.explain(self.clock.now(), shard).ok_or_else(unknown)
    }
}

impl Handler<CommitEnded> for Leader {
    type Result = ();
    fn handle(&mut self, CommitEnded { batch, result }: CommitEnded, ctx: &mut Self::Context) {
        self.step(Event::CommitEnded { batch, result }, ctx);
    }
}

impl Handler<Confirmed> for Leader {
    type Result = ();
    fn handle(&mut self, Confirmed(confirmation): Confirmed, ctx: &mut Self::Context) {
        self.step(Event::Confirmed(confirmation), ctx);
    }
}

impl Handler<PushAnswered> for Leader {
    type Result = ();
    fn handle(&mut self, PushAnswered { executor, claim }: PushAnswered, ctx: &mut Self::Context) {
        self.sessions.succeeded(executor);
        self.step(Event::PushAnswered { executor, claim }, ctx);
    }
}

impl Handler<AreYouThere> for Leader {
    type Result = ();
    fn handle(&mut self, _: AreYouThere, _: &mut Self::Context) {}
}

impl Handler<Stop> for Leader {
    type Result = ResponseActFuture<Self, ()>;
    fn handle(&mut self, _: Stop, ctx: &mut Self::Context) -> Self::Result {
        self.step(Event::Stopping, ctx);
        let quiet = self.persistence.send(Quiesce);
        Box::pin(quiet.into_actor(self).map(|_, actor, ctx| actor.end(LeadershipEnd::Stopped, ctx)))
    }
}

impl Handler<Abandon> for Leader {
    type Result = ();
    fn handle(&mut self, Abandon(why): Abandon, ctx: &mut Self::Context) {
        self.end(LeadershipEnd::Lost(why), ctx);
    }
}
