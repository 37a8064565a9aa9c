//! `Agent` is the actor of one running agent. Only the `AgentHost` starts and stops it.
//!
//! [`AgentCore`] makes all decisions. The actor performs the core's effects: it calls the store, one call at a time and each
//! under a deadline, and gives the outcome back to the core as an event.
//!
//! Its queue is bounded by [`super::agent_core::AgentLimits`]. Its mailbox is bounded too, because a call that waits there
//! keeps its place in the `HostQueue`. It stops only when it is told to, so that no message to it is lost unnoticed.
//!
//! After a panic, for example in an agent type's code, the actor is dropped with its state. The call that was under way is
//! answered `Unknown`, and calls that had not begun are refused. For the next call, the `AgentHost` starts a fresh `Agent`
//! from the oplog.

mod quotas;

use super::agent_core::{AgentCore, Effect, Event, Identity, JobId, Moment, Reply, Work};
use super::agent_type::{Admission, Durability, Question, Undecided};
use super::archiver::Archiver;
use super::ask::{Ask, never_began};
use super::message::{AgentFenced, Pulse};
use super::metrics::ExecutorMetrics;
use super::oplog_health::{Line, StoreCall};
use super::quotas::Reserver;
use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle, WrapFuture,
};
use leasehold_actors::clock::SharedClock;
use leasehold_model::error::CallError;
use leasehold_model::fence::{Admitted, Closed, Fence};
use leasehold_model::{AgentId, ShardEpoch, ShardId};
use leasehold_persistence::OplogStore;
use leasehold_persistence::oplog::layers::Upto;
use leasehold_persistence::oplog::{Append, EntryIndex, Error};
use quotas::CallQuotas;
use std::cell::Cell;
use std::collections::HashMap;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Where an answer goes. If it is dropped without an answer, the call's outcome is unknown.
pub type ReplyTo = oneshot::Sender<Result<Reply, CallError>>;

/// The `AgentHost` tells an `Agent` to end.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Stop {
    /// How long the running invocation may take; zero ends it at once.
    pub grace: Duration,
}

/// The `AgentHost` tells an idle `Agent` to mark itself as not running, and to end.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Leave;

/// What every agent of an executor shares.
#[derive(Clone)]
pub struct Surroundings {
    /// The admission fence, which says which shards this executor may serve.
    pub fence: Fence,
    /// The clock on which this executor measures its lease.
    pub clock: SharedClock,
    /// Where oplogs live.
    pub store: Arc<dyn OplogStore>,
    /// Moves old entries of the oplogs to the archive layer, if there is one.
    pub archiver: Option<Archiver>,
    /// The deadline of one store call.
    pub store_timeout: Duration,
    /// The executor's metrics.
    pub metrics: ExecutorMetrics,
    /// Where the executor shows how it is doing.
    pub pulse: Arc<Pulse>,
    /// Reserves quotas for calls.
    pub quotas: Reserver,
}

impl Surroundings {
    /// Records how a store call ended. Failures, and the store's recovery, are counted, logged and shown in the pulse.
    ///
    /// `agent` is `None` for a call about a whole shard.
    pub(super) fn note(&self, call: StoreCall, shard: ShardId, agent: Option<&AgentId>, ended: Result<(), &Error>) {
        let oplogs = &self.pulse.oplogs;
        let now = self.clock.now();

        let error = match ended {
            Ok(()) => {
                if let Some(Line::Works { failing, failures }) = oplogs.worked(now, call) {
                    let failing_ms = u64::try_from(failing.as_millis()).unwrap_or(u64::MAX);
                    tracing::info!(failing_ms, failures, "the oplog store works again");
                }
                return;
            }
            Err(error @ (Error::Unavailable(_) | Error::Unknown(_))) => error,
            // These errors concern one oplog. The store itself works.
            Err(Error::Fenced { .. } | Error::IndexConflict { .. } | Error::Corrupt { .. } | Error::Invalid(_)) => {
                return;
            }
        };

        self.metrics.count_oplog_failure(call.name());
        if let Some(Line::Fails { suppressed }) = oplogs.failed(now, call) {
            let call = call.name();
            let agent = agent.map(tracing::field::display);
            tracing::warn!(
                call, shard = shard.0, agent, %error, suppressed,
                "the oplog store fails: calls are refused or end unknown until it works; look at the store (full, read-only, away?)"
            );
        }
    }

    /// Awaits a store call. If `timeout` passes first, the outcome is unknown.
    pub(super) async fn timed<T>(timeout: Duration, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let unknown = |_| Err(Error::Unknown(format!("no answer within {} ms", timeout.as_millis())));
        tokio::time::timeout(timeout, call).await.unwrap_or_else(unknown)
    }
}

/// An agent's link to its `AgentHost`.
pub struct Parent {
    /// Where it reports that storage has fenced it.
    pub fenced: Recipient<AgentFenced>,
    /// Which of the agent's incarnations in this process it is.
    pub instance: u64,
    /// Set once a call has succeeded. It outlasts a panic.
    pub has_succeeded: Rc<Cell<bool>>,
}

/// The caller that waits for the answer to a job.
struct Caller {
    reply: ReplyTo,
    /// Whether the job is a recovery. A recovery only opens the agent, so its success does not show that the agent's
    /// methods work.
    is_recovery: bool,
}

/// One running agent.
pub struct Agent {
    core: AgentCore,
    identity: Identity,
    durability: Durability,
    admitted: Admitted,
    around: Surroundings,
    parent: Parent,
    replies: HashMap<JobId, Caller>,
    /// The call to the type's decider that is under way, if there is one.
    consultation: Option<SpawnHandle>,
    quotas: CallQuotas,
}

impl Agent {
    /// An agent that is yet to start.
    #[must_use]
    pub fn new(core: AgentCore, identity: Identity, around: Surroundings, parent: Parent) -> Self {
        Self {
            admitted: Admitted { shard: identity.shard, epoch: identity.writer.epoch },
            core,
            identity,
            durability: Durability::Durable,
            around,
            parent,
            replies: HashMap::new(),
            consultation: None,
            quotas: CallQuotas::default(),
        }
    }

    /// Sets the layer that the agent's entries are written to. The default is the primary layer.
    #[must_use]
    pub const fn with_durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    fn moment(&self) -> Moment {
        let now = self.around.clock.now();
        let gate = match self.around.fence.admit(now, self.admitted.shard) {
            Ok(admitted) if admitted == self.admitted => Ok(()),
            Ok(_) => Err(Closed::NotHeld),
            Err(closed) => Err(closed),
        };
        Moment { now, gate }
    }

    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        let mut effects = Vec::new();
        self.core.step(self.moment(), event, &mut effects);
        for effect in effects {
            self.perform(effect, ctx);
        }
        self.update_quotas();
    }

    fn perform(&mut self, effect: Effect, ctx: &mut Context<Self>) {
        let store = self.around.store.clone();
        let Identity { agent, shard, writer, .. } = self.identity.clone();

        match effect {
            Effect::Claim => {
                self.call(
                    StoreCall::Claim,
                    async move { store.claim(&agent, shard, writer).await },
                    Event::Claimed,
                    ctx,
                );
            }
            Effect::Read(from, limit) => {
                self.call(
                    StoreCall::Read,
                    async move { store.read(&agent, writer, from, limit).await },
                    Event::Page,
                    ctx,
                );
            }
            Effect::Find(key) => {
                self.call(StoreCall::Find, async move { store.find(&agent, writer, &key).await }, Event::Found, ctx);
            }
            Effect::Append(append) => {
                self.call(StoreCall::Append, self.append(append), Event::Appended, ctx);
            }
            Effect::Suspend => {
                self.call(
                    StoreCall::Suspend,
                    async move { store.suspend(&agent, writer).await },
                    Event::Suspended,
                    ctx,
                );
            }
            Effect::Delete(expected) => {
                self.call(
                    StoreCall::Delete,
                    async move { store.delete(&agent, writer, expected).await },
                    Event::Deleted,
                    ctx,
                );
            }
            Effect::Archive(upto) => self.archive(upto, ctx),
            Effect::ArchiveLater(span) => Self::later(span, Event::ArchiveDue, ctx),
            Effect::Reserve(job, costs) => self.reserve(job, costs, ctx),
            Effect::Consult(question) => self.consult(question, ctx),
            Effect::DropConsultation => self.drop_consultation(ctx),
            Effect::Wait(span) => Self::later(span, Event::Woke, ctx),
            Effect::Answer(job, answer) => self.answer(job, answer),
            Effect::TellFenced(recorded) => self.tell_fenced(recorded),
            Effect::Replayed(entries) => {
                self.around.metrics.replays.inc();
                self.around.metrics.replayed_entries.inc_by(entries);
            }
            Effect::EntriesLost { known, found } => self.tell_lost(known, found),
            Effect::SnapshotTooBig(bytes) => {
                tracing::warn!(%agent, bytes, "the agent's state is too big for a snapshot; recovery replays more");
            }
            Effect::Stop => ctx.stop(),
        }
    }

    fn later(span: Duration, event: Event, ctx: &mut Context<Self>) {
        ctx.run_later(span, move |agent, ctx| agent.step(event, ctx));
    }

    fn answer(&mut self, job: JobId, answer: Result<Reply, CallError>) {
        if !matches!(answer, Err(CallError::Refused(_))) {
            self.quotas.spend(job);
        }
        let Some(caller) = self.replies.remove(&job) else { return };

        if answer.is_ok() && !caller.is_recovery {
            self.parent.has_succeeded.set(true);
        }
        // The caller may have gone away.
        let _ = caller.reply.send(answer);
    }

    fn tell_fenced(&self, recorded: Option<ShardEpoch>) {
        self.around.metrics.fenced.inc();
        let agent = self.identity.agent.clone();
        self.parent.fenced.do_send(AgentFenced { agent, instance: self.parent.instance, recorded });
    }

    fn tell_lost(&self, EntryIndex(known): EntryIndex, EntryIndex(found): EntryIndex) {
        let Identity { agent, shard, .. } = &self.identity;
        tracing::warn!(
            %agent, shard = shard.0, known, found,
            "the oplog store lost acknowledged entries, from index `found` to before `known` (a failover to a replica that \
             lagged, a restore?): the agent goes on from what is left"
        );
    }

    /// Asks the agent type's decider. Cancelling the spawned future breaks the call off.
    fn consult(&mut self, question: Question, ctx: &mut Context<Self>) {
        let decider = self.core.decider();
        let admitted = self.admitted;
        let fence = self.around.fence.clone();
        let clock = self.around.clock.clone();
        let attempt = self.begin_attempt();
        let mut admission = Admission::new(move || fence.admit(clock.now(), admitted.shard) == Ok(admitted));
        admission.attempt = Some(Arc::clone(&attempt));

        let asked = async move {
            match decider {
                Some(decider) => decider.decide(question, admission).await,
                None => Err(Undecided::Unusable("it decides outside and names nobody to ask".to_owned())),
            }
        };
        let asked = async move { (attempt.run(asked).await, attempt.take_used()) };

        let handle = ctx.spawn(asked.into_actor(self).map(|(answer, used), agent, ctx| {
            agent.consultation = None;
            agent.count_charges(used, ctx);

            let event = match answer {
                Ok(answer) => {
                    agent.around.metrics.count_consultation(&answer);
                    Event::Decided(answer)
                }
                Err(failed) => Event::Reserved(Err(failed.refusal(&agent.identity.executor))),
            };
            agent.step(event, ctx);
        }));
        self.consultation = Some(handle);
    }

    fn drop_consultation(&mut self, ctx: &mut Context<Self>) {
        if let Some(consultation) = self.consultation.take() {
            ctx.cancel_future(consultation);
        }
    }

    /// The archiver, if this agent's entries are written straight to the archive layer.
    fn straight_archiver(&self) -> Option<&Archiver> {
        if self.durability == Durability::Ephemeral { self.around.archiver.as_ref() } else { None }
    }

    /// Appends to the layer that the agent's type asks for, or to the primary layer if there is no archive.
    fn append(&self, append: Append) -> impl Future<Output = Result<EntryIndex, Error>> + Send + 'static {
        let store = Arc::clone(&self.around.store);
        let shard = self.identity.shard;
        let archiver = self.straight_archiver().cloned();
        async move {
            match archiver {
                Some(archiver) => archiver.append(shard, append).await,
                None => store.append(append).await,
            }
        }
    }

    /// Moves entries to the archive in the background. If the move is cancelled, each entry is still in one of the layers.
    fn archive(&self, upto: Upto, ctx: &mut Context<Self>) {
        let Some(archiver) = self.around.archiver.clone() else { return };
        let Identity { agent, shard, writer, .. } = self.identity.clone();
        let moved = async move { archiver.archive(&agent, shard, writer, upto).await };
        ctx.spawn(moved.into_actor(self).map(|moved, agent, ctx| {
            agent.around.count_move(agent.identity.shard, &agent.identity.agent, &moved);
            agent.step(Event::Archived(moved), ctx);
        }));
    }

    /// Makes a store call under its deadline, and takes a step with its outcome.
    fn call<T: 'static>(
        &self,
        kind: StoreCall,
        call: impl Future<Output = Result<T, Error>> + 'static,
        event: fn(Result<T, Error>) -> Event,
        ctx: &mut Context<Self>,
    ) {
        let bounded = Surroundings::timed(self.around.store_timeout, call);
        let noted = if self.straight_archiver().is_some() { kind.of_ephemeral() } else { kind };
        ctx.spawn(bounded.into_actor(self).map(move |outcome, agent, ctx| {
            let Identity { agent: whose, shard, .. } = &agent.identity;
            agent.around.note(noted, *shard, Some(whose), outcome.as_ref().map(drop));
            agent.step(event(outcome), ctx);
        }));
    }
}

impl Actor for Agent {
    type Context = Context<Self>;
}

/// Answers the calls that are left after a panic.
impl Drop for Agent {
    fn drop(&mut self) {
        for job in self.core.waiting_jobs() {
            self.answer(job, Err(never_began(&self.identity.agent).into()));
        }

        // Any other call may have run. Dropping its reply answers it `Unknown`.
        for job in self.replies.keys() {
            self.quotas.spend(*job);
        }
    }
}

impl Handler<Ask> for Agent {
    type Result = ();

    fn handle(&mut self, Ask { job, reply, place, delivery, .. }: Ask, ctx: &mut Self::Context) {
        drop(place);
        delivery.is_received.store(true, Ordering::Release);
        self.replies.insert(job.id, Caller { reply, is_recovery: job.work == Work::Open });
        self.step(Event::Asked(job), ctx);
    }
}

impl Handler<Stop> for Agent {
    type Result = ();

    fn handle(&mut self, stop: Stop, ctx: &mut Self::Context) {
        self.step(Event::Stop, ctx);
        if stop.grace.is_zero() {
            self.step(Event::StopNow, ctx);
        } else {
            ctx.run_later(stop.grace, |agent, ctx| agent.step(Event::StopNow, ctx));
        }
    }
}

impl Handler<Leave> for Agent {
    type Result = ();

    fn handle(&mut self, _: Leave, ctx: &mut Self::Context) {
        self.step(Event::Leave, ctx);
    }
}
