//! `AgentHost`: owns which agents run on this executor; one [`Agent`] each. Spawned by the executor process, one per process.
//!
//! It sends `Ask`, [`Stop`] and `Leave` to agents, [`Fenced`] and `Cleared` to the `LeaseHolder`. It never decides ownership: the fence
//! and the `LeaseHolder`'s `Sweep` and `Recover` do.
//!
//! *Limits*: [`HostLimits`]. When all places are taken the agent that was idle longest is suspended; when none is idle the
//! caller is refused with `OVERLOADED`. Who is idle for [`HostLimits::idle_after`] is suspended, too.
//! *Agent ends*: only when told, or by a panic. The host is its parent: after a panic, the next call starts a fresh one
//! from the oplog.
//! *Stop or panic of the host*: agents are useless without it; the `LeaseHolder` notices the closed address and ends the
//! process part. It is never restarted.

use super::agent::{Agent, Stop, Surroundings};
use super::agent_core::{Job, JobId, Reply, Work};
use super::agent_type::AgentTypes;
use super::ask::{Answered, Ask};
use super::message::AgentFenced;
use super::recovery;
use actix::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, Recipient, ResponseActFuture, ResponseFuture,
    WrapFuture,
};
use leasehold_actors::holder::message::{CurrentLife, Fenced, Recover};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::{Admitted, Closed};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ExecutorName, ShardEpoch, ShardId, Tick};
use lifecycle::{Aging, MAX_LEAVING};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

mod lifecycle;
mod limits;
mod restarts;
mod sweeping;

pub use lifecycle::{Delete, ListAgents};
use limits::MAILBOX;
pub use limits::{HostLimits, HostQueue};
use restarts::FailedAgents;
use sweeping::Sweeping;

/// rpc to `AgentHost`: run this; the fence admitted it. Checked against the fence again when it is handled, so that what was
/// queued behind a lapse or a [`Sweep`](leasehold_actors::holder::message::Sweep) is refused.
#[derive(Debug, Message)]
#[rtype(result = "Result<InvocationAnswer, CallError>")]
pub struct Invoke {
    /// What.
    pub invocation: Invocation,
    /// Under which admission.
    pub admitted: Admitted,
    /// The caller waits until then (holder's clock): later it is not begun.
    pub until: Tick,
    /// Its place in the [`HostQueue`].
    pub place: OwnedSemaphorePermit,
}

/// `recovery` to `AgentHost`: have this agent open. Answered when it is, or why not.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), CallError>")]
pub struct Open {
    /// Which agent.
    pub agent: AgentId,
    /// Its shard and the epoch that the `Recover` named.
    pub held: Admitted,
}

/// What a host is made of.
pub struct HostParts {
    /// Who this process is, for refusals and answers.
    pub name: ExecutorName,
    /// The executor life that writes.
    pub life: CurrentLife,
    /// Fence, clock, store, counters and pulse, as every agent sees them.
    pub around: Surroundings,
    /// The agent types hosted.
    pub types: AgentTypes,
    /// The `LeaseHolder`.
    pub fenced: Recipient<Fenced>,
    /// Bounds.
    pub limits: HostLimits,
}

/// Whether an agent in memory takes calls or is ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    Live,
    /// It marks itself as not running and ends.
    Leaving,
    /// It ends: swept, fenced or of an older epoch.
    Stopping,
}

struct Slot {
    addr: Addr<Agent>,
    instance: u64,
    admitted: Admitted,
    state: SlotState,
    /// Asked and not answered yet.
    outstanding: usize,
    /// When the present one of these began.
    began: Option<Tick>,
    /// Its place in the order of idleness, and since when, while idle.
    idle: Option<(u64, Tick)>,
    /// What waits for it to end, to be given to the next incarnation.
    parked: Vec<Ask>,
}

/// The host.
pub struct AgentHost {
    parts: HostParts,
    slots: HashMap<AgentId, Slot>,
    /// What the `LeaseHolder` said is held, by `Recover` and `Sweep`.
    held: BTreeMap<ShardId, ShardEpoch>,
    /// Agents that storage refused at this admission: not tried again under it (no hot error loop, case 8).
    latched: BTreeMap<AgentId, (Admitted, ShardEpoch)>,
    failed: FailedAgents,
    sweeps: Vec<Sweeping>,
    /// Whether [`AgentHost::tell_cleared`] is about to run.
    telling: bool,
    /// How long it waits next.
    gather: Duration,
    /// Recoveries under way.
    recoveries: usize,
    /// Places for the agents that all of them open at a time.
    opening: Arc<Semaphore>,
    /// Agents that were deleted during one, which may have found them running before: it is not to begin them anew.
    deleted: BTreeMap<AgentId, Admitted>,
    /// Agents at work, by when they began.
    busy: BTreeSet<(Tick, u64)>,
    /// Idle agents, the longest idle first.
    idle: BTreeMap<u64, AgentId>,
    /// What is to be archived once it is old, the oldest first.
    aging: VecDeque<Aging>,
    leaving: usize,
    last_instance: u64,
    last_idle: u64,
    last_job: JobId,
}

impl AgentHost {
    /// A host without agents.
    #[must_use]
    pub fn new(parts: HostParts) -> Self {
        let opening = Arc::new(Semaphore::new(parts.limits.recoveries.max(1)));
        Self {
            parts,
            slots: HashMap::new(),
            held: BTreeMap::new(),
            latched: BTreeMap::new(),
            failed: FailedAgents::default(),
            sweeps: Vec::new(),
            telling: false,
            gather: sweeping::GATHER,
            recoveries: 0,
            opening,
            deleted: BTreeMap::new(),
            busy: BTreeSet::new(),
            idle: BTreeMap::new(),
            aging: VecDeque::new(),
            leaving: 0,
            last_instance: 0,
            last_idle: 0,
            last_job: 0,
        }
    }

    /// Whether work may begin under `admitted`.
    fn admits(&self, admitted: Admitted) -> Result<(), Refusal> {
        match self.parts.around.fence.admit(self.parts.around.clock.now(), admitted.shard) {
            Ok(present) if present == admitted => Ok(()),
            Err(Closed::NotReady) => Err(Refusal::ShardingNotReady { executor: self.parts.name.to_string() }),
            Ok(_) | Err(Closed::NotHeld) => Err(self.handoff(admitted.shard)),
        }
    }

    /// Whether the `LeaseHolder` said that `held` is to be served. It need not have opened the fence yet.
    fn holds(&self, held: Admitted) -> Result<(), Refusal> {
        if self.held.get(&held.shard) == Some(&held.epoch) { Ok(()) } else { Err(self.handoff(held.shard)) }
    }

    fn handoff(&self, shard: ShardId) -> Refusal {
        Refusal::HandoffInProgress { shard, why: format!("it leaves executor {}", self.parts.name) }
    }

    // --- Asking ---

    fn job(&mut self, work: Work, until: Tick) -> Job {
        self.last_job += 1;
        Job { id: self.last_job, work, until }
    }

    /// Hands `ask` to the agent, starting it if need be, or answers it with a refusal.
    fn ask(&mut self, agent: &AgentId, ask: Ask, ctx: &mut Context<Self>) {
        if let Some((admitted, recorded)) = self.latched.get(agent) {
            if *admitted == ask.admitted {
                let refusal = Refusal::EpochFenced { held: admitted.epoch, recorded: *recorded };
                return ask.refuse(refusal);
            }
            self.latched.remove(agent);
        }
        if self.deleted.get(agent) == Some(&ask.admitted) {
            match ask.job.work {
                Work::Open => {
                    return ask.done();
                }
                Work::Invoke { .. } => drop(self.deleted.remove(agent)),
                Work::Delete => {}
            }
        }
        match self.slots.get(agent) {
            None => self.start(agent, ask, ctx),
            // It has ended, and the message that says why is still on the way.
            Some(slot) if !slot.addr.connected() => self.park(agent, ask),
            Some(slot) if slot.state == SlotState::Live && slot.admitted == ask.admitted => self.give(agent, ask),
            Some(_) => self.park(agent, ask),
        }
    }

    /// Keeps `ask` for the incarnation after the present one.
    fn park(&mut self, agent: &AgentId, ask: Ask) {
        let limit = self.parts.limits.agent.queue;
        let slot = self.slots.get_mut(agent).expect("the caller has just seen the slot");
        // The shard came back under another epoch before this incarnation was told to go.
        if slot.state == SlotState::Live {
            slot.addr.do_send(Stop { grace: Duration::ZERO });
            slot.state = SlotState::Stopping;
        }
        if slot.parked.len() >= limit {
            return ask.refuse(overloaded(format!("agent {agent}, which is ending"), limit, limit));
        }
        slot.parked.push(Ask { place: None, ..ask });
        self.settle(agent);
    }

    fn start(&mut self, agent: &AgentId, ask: Ask, ctx: &mut Context<Self>) {
        let Some(kind) = self.parts.types.find(agent.kind()).cloned() else {
            return ask.refuse(Refusal::UnknownMethod { what: format!("agent type {}", agent.kind()) });
        };
        if let Err(paused) = self.failed.check_pause(agent, &ask.job.work, self.parts.around.clock.now()) {
            return ask.refuse(paused);
        }
        if let Err(full) = self.make_room(ask.job.work == Work::Open) {
            return ask.refuse(full);
        }
        let slot = self.spawn(agent, kind, ask.admitted, ctx);
        self.slots.insert(agent.clone(), slot);
        self.give(agent, ask);
    }

    /// Hands `ask` to the live agent, which refuses it if its queue is full.
    fn give(&mut self, agent: &AgentId, ask: Ask) {
        let slot = self.slots.get_mut(agent).expect("the caller has just seen or made the slot");
        ask.delivery.given.get_or_init(|| (slot.instance, self.parts.around.clock.now()));
        // `do_send` ignores the mailbox's capacity. The call's place in the `HostQueue` bounds it.
        slot.addr.do_send(ask);
        slot.outstanding += 1;
        self.settle(agent);
    }

    /// One thing asked of `instance` was answered.
    fn answered(&mut self, Answered { agent, instance, given, deleted }: &Answered) {
        let (agent, instance) = (agent, *instance);
        let Some(slot) = self.slots.get_mut(agent).filter(|slot| slot.instance == instance) else { return };
        slot.outstanding = slot.outstanding.saturating_sub(1);
        // Who came later and was turned away, say, is no sign that what it is at goes on.
        if let Some(began) = slot.began.take_if(|began| *given <= *began || slot.outstanding == 0) {
            self.busy.remove(&(began, instance));
        }
        self.settle(agent);
        let Some(slot) = self.slots.get(agent).filter(|_| *deleted) else { return };
        let idle = slot.idle.is_some();
        // What was asked of it behind the deletion may have begun it anew already.
        if idle && self.recoveries > 0 && self.deleted.len() < self.parts.limits.agents {
            self.deleted.insert(agent.clone(), slot.admitted);
        }
        if idle && self.leaving < MAX_LEAVING {
            self.let_go(agent);
        }
    }

    /// Brings the orders of busy and idle agents, and the pulse, in line with `agent`'s slot.
    fn settle(&mut self, agent: &AgentId) {
        if let Some(slot) = self.slots.get_mut(agent) {
            if slot.outstanding > 0 && slot.began.is_none() {
                let began = self.parts.around.clock.now();
                slot.began = Some(began);
                self.busy.insert((began, slot.instance));
            }
            let idle = slot.outstanding == 0 && slot.state == SlotState::Live;
            if idle && slot.idle.is_none() {
                self.last_idle += 1;
                slot.idle = Some((self.last_idle, self.parts.around.clock.now()));
                self.idle.insert(self.last_idle, agent.clone());
            } else if !idle && let Some((at, _)) = slot.idle.take() {
                self.idle.remove(&at);
            }
        }
        let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
        let pulse = &self.parts.around.pulse;
        pulse.agents.store(count(self.slots.len()), Ordering::Relaxed);
        pulse.running.store(count(self.busy.len()), Ordering::Relaxed);
        pulse.oldest_began.store(self.busy.first().map_or(0, |(began, _)| began.0), Ordering::Relaxed);
        self.parts.around.metrics.agents.set(i64::try_from(self.slots.len()).unwrap_or(i64::MAX));
    }

    // --- Ending ---

    /// Forgets the ended incarnation in `agent`'s slot, and starts the next one if something waits for it.
    fn bury(&mut self, agent: &AgentId, ctx: &mut Context<Self>) {
        let Some(slot) = self.slots.remove(agent) else { return };
        if slot.state == SlotState::Leaving {
            self.leaving -= 1;
            self.let_age(slot.admitted, Some(agent.clone()));
        }
        if let Some(began) = slot.began {
            self.busy.remove(&(began, slot.instance));
        }
        if let Some((at, _)) = slot.idle {
            self.idle.remove(&at);
        }
        self.gone(slot.instance, ctx);
        self.settle(agent);
        for ask in slot.parked {
            match self.still(&ask) {
                Ok(()) => self.ask(agent, ask, ctx),
                Err(refusal) => ask.refuse(refusal),
            }
        }
    }

    /// Whether what was parked may still be handed on.
    fn still(&self, ask: &Ask) -> Result<(), Refusal> {
        match ask.job.work {
            Work::Open => self.holds(ask.admitted),
            Work::Invoke { .. } | Work::Delete => self.admits(ask.admitted),
        }
    }
}

fn overloaded(resource: String, used: usize, limit: usize) -> Refusal {
    Refusal::Overloaded { resource, used: used as u64, limit: limit as u64 }
}

impl Actor for AgentHost {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX);
        if let Some(after) = self.parts.limits.idle_after {
            self.look_at_idle(after, ctx);
        }
        if self.parts.around.archiver.is_some() {
            self.sweep_archive_later(ctx);
        }
        if let Some(archive) = self.parts.limits.agent.archive {
            self.archive_aged(archive.after_age, ctx);
        }
    }
}

impl Handler<Invoke> for AgentHost {
    type Result = ResponseFuture<Result<InvocationAnswer, CallError>>;

    fn handle(&mut self, invoke: Invoke, ctx: &mut Self::Context) -> Self::Result {
        let Invoke { invocation, admitted, until, place } = invoke;
        let Invocation { agent, method, payload, idempotency_key: key } = invocation;
        let (ask, pending) = Ask::new(admitted, self.job(Work::Invoke { method, payload, key }, until), Some(place));
        match self.admits(admitted) {
            Ok(()) => self.ask(&agent, ask, ctx),
            Err(refusal) => ask.refuse(refusal),
        }
        let (host, executor, metrics) = (ctx.address(), self.parts.name.clone(), self.parts.around.metrics.clone());
        metrics.busiest.count(admitted.shard, &agent);
        metrics.running.inc();
        Box::pin(async move {
            let answer = pending.answer(&agent, &host).await;
            metrics.running.dec();
            metrics.count_invocation(outcome(&answer));
            let Admitted { shard, epoch } = admitted;
            answer.map(|Reply { payload, replayed }| InvocationAnswer { payload, shard, epoch, executor, replayed })
        })
    }
}

fn outcome(answer: &Result<Reply, CallError>) -> &'static str {
    match answer {
        Ok(Reply { replayed: false, .. }) => "answered",
        Ok(Reply { replayed: true, .. }) => "replayed",
        Err(error) => error.reason(),
    }
}

impl Handler<Open> for AgentHost {
    type Result = ResponseFuture<Result<(), CallError>>;

    fn handle(&mut self, Open { agent, held }: Open, ctx: &mut Self::Context) -> Self::Result {
        let (ask, pending) = Ask::new(held, self.job(Work::Open, Tick::NEVER), None);
        match self.holds(held) {
            Ok(()) => self.ask(&agent, ask, ctx),
            Err(refusal) => ask.refuse(refusal),
        }
        let host = ctx.address();
        Box::pin(async move { pending.answer(&agent, &host).await.map(|_| ()) })
    }
}

impl Handler<Answered> for AgentHost {
    type Result = ();

    fn handle(&mut self, answered: Answered, _: &mut Self::Context) {
        self.answered(&answered);
    }
}

impl Handler<Recover> for AgentHost {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, recover: Recover, ctx: &mut Self::Context) -> Self::Result {
        self.recoveries += 1;
        self.held.extend(recover.shards.iter().copied());
        recover.shards.iter().for_each(|(shard, epoch)| self.let_age(Admitted { shard: *shard, epoch: *epoch }, None));
        let (around, opening) = (self.parts.around.clone(), Arc::clone(&self.opening));
        let recovery = recovery::recover(ctx.address(), around, opening, recover.shards);
        Box::pin(recovery.into_actor(self).map(|(), host, _| {
            host.recoveries -= 1;
            if host.recoveries == 0 {
                host.deleted.clear();
            }
        }))
    }
}

impl Handler<AgentFenced> for AgentHost {
    type Result = ();

    fn handle(&mut self, AgentFenced { agent, instance, recorded }: AgentFenced, _: &mut Self::Context) {
        let Some(slot) = self.slots.get_mut(&agent).filter(|slot| slot.instance == instance) else { return };
        let admitted = slot.admitted;
        if slot.state == SlotState::Leaving {
            self.leaving -= 1;
        }
        slot.state = SlotState::Stopping;
        slot.addr.do_send(Stop { grace: Duration::ZERO });
        // F1: without a record, or under an older one (the store lost its newest), this writer may claim anew.
        if let Some(recorded) = recorded.filter(|recorded| *recorded >= admitted.epoch) {
            if self.latched.len() >= self.parts.limits.agents {
                self.latched.pop_first();
            }
            self.latched.insert(agent.clone(), (admitted, recorded));
        }
        let Admitted { shard, epoch: held } = admitted;
        tracing::warn!(%agent, shard = shard.0, held = held.get(), recorded = recorded.map(|epoch| epoch.get()), "storage fenced the agent");
        // Lost only if the LeaseHolder is gone, and then the fence is closed.
        self.parts.fenced.do_send(Fenced { shard, held, recorded });
        self.settle(&agent);
    }
}

#[cfg(test)]
#[path = "agent_host_tests.rs"]
mod tests;
