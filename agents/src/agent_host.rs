//! `AgentHost` decides which agents are in memory on this executor, and runs one [`Agent`] actor for each.
//!
//! An executor has one host. It sends `Ask`, [`Stop`] and `Leave` to agents, and [`Fenced`] and `Cleared` to the
//! `LeaseHolder`. It never decides ownership: it obeys the fence, and the `LeaseHolder`'s `Sweep` and `Recover`.
//!
//! Each agent in memory has a *slot*, and each actor that runs in a slot is an *incarnation* with its own instance number.
//! [`HostLimits`] bounds the slots. When all are taken, the agent that has been idle longest is suspended. When none is
//! idle, the caller is refused with `OVERLOADED`. An agent that is idle for [`HostLimits::idle_after`] is suspended too.
//!
//! An agent ends only when it is told to, or by a panic. After a panic, the next call starts a fresh one from the oplog.
//! The host itself is never restarted: if it stops, the `LeaseHolder` notices that and ends the executor.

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

/// How soon after its start an executor first sweeps the archive, so that one which is restarted often sweeps too.
const FIRST_SWEEP_AFTER: Duration = Duration::from_secs(300);

/// Runs an invocation that the fence has admitted.
///
/// The host checks the fence again, because the lease may have lapsed, or a
/// [`Sweep`](leasehold_actors::holder::message::Sweep) may have come, while this message was queued.
#[derive(Debug, Message)]
#[rtype(result = "Result<InvocationAnswer, CallError>")]
pub struct Invoke {
    /// The call.
    pub invocation: Invocation,
    /// The shard and the epoch under which it was admitted.
    pub admitted: Admitted,
    /// When the caller stops waiting. The call does not begin after that.
    pub until: Tick,
    /// Its place in the [`HostQueue`].
    pub place: OwnedSemaphorePermit,
}

/// Opens an agent for a recovery. The answer comes when its oplog is replayed, or says why that failed.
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
    /// This executor's name, for refusals and answers.
    pub name: ExecutorName,
    /// The id of the executor's present registration, under which agents write.
    pub life: CurrentLife,
    /// Fence, clock, store, counters and pulse, as every agent sees them.
    pub around: Surroundings,
    /// The agent types hosted.
    pub types: AgentTypes,
    /// The `LeaseHolder`.
    pub fenced: Recipient<Fenced>,
    /// The limits of the host and of each agent.
    pub limits: HostLimits,
}

/// Whether an agent in memory takes calls or is ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    Live,
    /// It marks itself as not running and ends.
    Leaving,
    /// It is ending, because it was swept or fenced, or runs under an older epoch.
    Stopping,
}

struct Slot {
    addr: Addr<Agent>,
    instance: u64,
    admitted: Admitted,
    state: SlotState,
    /// How many jobs the agent was given and has not answered.
    outstanding: usize,
    /// When the agent began its present job.
    began: Option<Tick>,
    /// While the agent is idle: its key in [`AgentHost::idle`], and since when it has been idle.
    idle: Option<(u64, Tick)>,
    /// The jobs that wait for this incarnation to end, and go to the next one.
    parked: Vec<Ask>,
}

/// The actor that hosts an executor's agents.
pub struct AgentHost {
    parts: HostParts,
    slots: HashMap<AgentId, Slot>,
    /// The shards that this executor holds, according to the `LeaseHolder`'s `Recover` and `Sweep` messages.
    held: BTreeMap<ShardId, ShardEpoch>,
    /// The agents that the store has fenced, each with the shard and epoch that it ran under, and the epoch that the
    /// store has recorded. They are not started again under the same epoch, because they would only be fenced again.
    latched: BTreeMap<AgentId, (Admitted, ShardEpoch)>,
    failed: FailedAgents,
    sweeps: Vec<Sweeping>,
    /// Whether [`AgentHost::tell_cleared`] is scheduled.
    telling: bool,
    /// The delay before the next `tell_cleared` that is scheduled.
    gather: Duration,
    /// Recoveries under way.
    recoveries: usize,
    /// Limits how many agents all recoveries together open at a time.
    opening: Arc<Semaphore>,
    /// The agents that were deleted during a recovery. The recovery may have listed them before their deletion, and
    /// must not create them again.
    deleted: BTreeMap<AgentId, Admitted>,
    /// The instances that are at work, ordered by when they began.
    busy: BTreeSet<(Tick, u64)>,
    /// Idle agents, the longest idle first.
    idle: BTreeMap<u64, AgentId>,
    /// The suspended agents and gained shards whose entries are to be archived once they are old, the oldest first.
    aging: VecDeque<Aging>,
    /// How many slots are in the state `Leaving`.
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
            // The agent has ended, and the message that says why is still on the way.
            Some(slot) if !slot.addr.connected() => self.park(agent, ask),
            Some(slot) if slot.state == SlotState::Live && slot.admitted == ask.admitted => self.give(agent, ask),
            Some(_) => self.park(agent, ask),
        }
    }

    /// Keeps `ask` for the incarnation after the present one.
    fn park(&mut self, agent: &AgentId, ask: Ask) {
        let limit = self.parts.limits.agent.queue;
        let slot = self.slots.get_mut(agent).expect("the caller has just seen the slot");

        // A live incarnation here runs under another epoch: the shard has come back before its sweep arrived. Stop it.
        if slot.state == SlotState::Live {
            slot.addr.do_send(Stop { grace: Duration::ZERO });
            slot.state = SlotState::Stopping;
        }
        if slot.parked.len() >= limit {
            return ask.refuse(overloaded(format!("agent {agent}, which is ending"), limit, limit));
        }

        slot.parked.push(Ask { place: None, ..ask });
        self.update_activity(agent);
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
        self.update_activity(agent);
    }

    /// Updates an agent's slot after one of its jobs was answered.
    fn answered(&mut self, answered: &Answered) {
        let Answered { agent, instance, given, deleted } = answered;
        let instance = *instance;
        let Some(slot) = self.slots.get_mut(agent).filter(|slot| slot.instance == instance) else { return };
        slot.outstanding = slot.outstanding.saturating_sub(1);

        // The answer to a job that came later, such as a refusal, does not show that the present job makes progress.
        if let Some(began) = slot.began.take_if(|began| *given <= *began || slot.outstanding == 0) {
            self.busy.remove(&(began, instance));
        }
        self.update_activity(agent);

        if !*deleted {
            return;
        }
        let Some(slot) = self.slots.get(agent) else { return };
        let idle = slot.idle.is_some();
        // A deleted agent that is not idle may have been created again by the next job.
        if idle && self.recoveries > 0 && self.deleted.len() < self.parts.limits.agents {
            self.deleted.insert(agent.clone(), slot.admitted);
        }
        if idle && self.leaving < MAX_LEAVING {
            self.let_go(agent);
        }
    }

    /// Updates the lists of busy and idle agents, and the pulse, after a change of `agent`'s slot.
    fn update_activity(&mut self, agent: &AgentId) {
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
    fn remove_slot(&mut self, agent: &AgentId, ctx: &mut Context<Self>) {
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

        self.update_activity(agent);

        for ask in slot.parked {
            match self.check_parked(&ask) {
                Ok(()) => self.ask(agent, ask, ctx),
                Err(refusal) => ask.refuse(refusal),
            }
        }
    }

    /// Checks that a parked job may still be given to an agent.
    fn check_parked(&self, ask: &Ask) -> Result<(), Refusal> {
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
            self.sweep_archive_later(self.parts.limits.sweep_archive_every.min(FIRST_SWEEP_AFTER), ctx);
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

        let host = ctx.address();
        let executor = self.parts.name.clone();
        let metrics = self.parts.around.metrics.clone();
        metrics.busiest.count(admitted.shard);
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
        for (shard, epoch) in &recover.shards {
            self.let_age(Admitted { shard: *shard, epoch: *epoch }, None);
        }

        let around = self.parts.around.clone();
        let opening = Arc::clone(&self.opening);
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

        // Keep the agent stopped only if the store has recorded this epoch or a later one. If the store has no writer
        // recorded, or an older one because it lost data, this writer may claim the oplog again.
        if let Some(recorded) = recorded.filter(|recorded| *recorded >= admitted.epoch) {
            if self.latched.len() >= self.parts.limits.agents {
                self.latched.pop_first();
            }
            self.latched.insert(agent.clone(), (admitted, recorded));
        }

        let Admitted { shard, epoch: held } = admitted;
        tracing::warn!(%agent, shard = shard.0, held = held.get(), recorded = recorded.map(|epoch| epoch.get()), "storage fenced the agent");
        // The message is lost only if the `LeaseHolder` is gone, and then the fence is closed.
        self.parts.fenced.do_send(Fenced { shard, held, recorded });
        self.update_activity(&agent);
    }
}

#[cfg(test)]
#[path = "agent_host_tests.rs"]
mod tests;
