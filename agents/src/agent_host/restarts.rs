//! The `AgentHost` as the parent of its agents: it starts each one under supervision, and pauses one that keeps failing.
//!
//! An agent has no timers, so a failed one is restarted by its next call. Failures are counted for each agent
//! separately, so a failing agent never delays another, and never ends the host.

use super::{AgentHost, Slot, SlotState};
use crate::agent::{Agent, Parent};
use crate::agent_core::{AgentCore, Identity, Work};
use crate::agent_type::{AgentType, Durability};
use crate::message::AgentStopped;
use actix::{AsyncContext, Context, Handler};
use leasehold_actors::supervision::{self, Failure, Kind, Streak};
use leasehold_actors::throttle::Throttle;
use leasehold_model::error::Refusal;
use leasehold_model::fence::Admitted;
use leasehold_model::{AgentId, Tick};
use leasehold_persistence::oplog::Writer;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// The agents that have failed since their last successful call. At most `HostLimits::agents` are kept.
#[derive(Default)]
pub(super) struct FailedAgents {
    agents: BTreeMap<AgentId, FailedAgent>,
    log: Throttle,
}

struct FailedAgent {
    admitted: Admitted,
    streak: Streak,
    paused_until: Tick,
    /// The text of its last panic.
    cause: String,
}

impl FailedAgents {
    /// Refuses to start `agent` during its pause.
    ///
    /// A deletion is allowed even then. It replays nothing, so it is the way to remove an agent that panics in every
    /// replay.
    pub fn check_pause(&self, agent: &AgentId, work: &Work, now: Tick) -> Result<(), Refusal> {
        let Some(failed) = self.agents.get(agent) else { return Ok(()) };
        if now >= failed.paused_until || *work == Work::Delete {
            return Ok(());
        }

        let left_ms = failed.paused_until.since(now).as_millis();
        let why = format!("agent {agent} keeps failing, and is paused for {left_ms} ms more: {}", failed.cause);
        Err(Refusal::AppFault { kind: agent.kind().to_owned(), why })
    }

    /// Forgets the agents of shards that were lost.
    pub fn forget(&mut self, is_lost: impl Fn(Admitted) -> bool) {
        self.agents.retain(|_, failed| !is_lost(failed.admitted));
    }
}

impl AgentHost {
    /// Starts the next incarnation of `agent`. The host gets [`AgentStopped`] when it ends, in whatever way.
    pub(super) fn spawn(
        &mut self,
        agent: &AgentId,
        kind: Arc<dyn AgentType>,
        admitted: Admitted,
        ctx: &mut Context<Self>,
    ) -> Slot {
        self.last_instance += 1;
        let instance = self.last_instance;
        let has_succeeded = Rc::new(Cell::new(false));
        let parent = Parent { fenced: ctx.address().recipient(), instance, has_succeeded: Rc::clone(&has_succeeded) };
        let build = self.builder(self.identity(agent, admitted, instance), kind, parent);

        let context = Context::new();
        let addr = context.address();
        let host = ctx.address();
        let agent = agent.clone();
        supervision::spawn(Kind::Agent, context, build, move |outcome| {
            let failure = outcome.err();
            // This ignores the mailbox's capacity on purpose: a lost message would leave a sweep waiting.
            host.do_send(AgentStopped { agent, instance, failure, has_succeeded: has_succeeded.get() });
        });

        Slot {
            addr,
            instance,
            admitted,
            state: SlotState::Live,
            outstanding: 0,
            began: None,
            idle: None,
            parked: Vec::new(),
        }
    }

    fn identity(&self, agent: &AgentId, admitted: Admitted, instance: u64) -> Identity {
        let executor = self.parts.life.read();
        let (high, low) = executor.0.as_u64_pair();
        Identity {
            agent: agent.clone(),
            shard: admitted.shard,
            writer: Writer { epoch: admitted.epoch, executor },
            executor: self.parts.name.clone(),
            life: (high ^ low).wrapping_add(instance),
        }
    }

    /// Returns a function that builds the agent. That function calls code of the agent's type, which may panic. So it
    /// must run in the agent's task, and not in the host.
    fn builder(&self, identity: Identity, kind: Arc<dyn AgentType>, parent: Parent) -> impl FnOnce() -> Agent + use<> {
        let types = self.parts.types.clone();
        let around = self.parts.around.clone();
        let mut limits = self.parts.limits.agent;

        move || {
            let durability = types.durability(kind.as_ref());
            if durability == Durability::Ephemeral {
                limits.archive = None;
            }

            let core = AgentCore::new(identity.clone(), kind, limits).with_costs(types.costs(identity.agent.kind()));
            Agent::new(core, identity, around, parent).with_durability(durability)
        }
    }

    /// Counts and logs a failure, and sets the pause before the agent's next start.
    fn note_failure(&mut self, agent: &AgentId, admitted: Admitted, failure: Failure) {
        let now = self.parts.around.clock.now();
        let mut streak = self.failed.agents.remove(agent).map(|failed| failed.streak).unwrap_or_default();
        let pause = streak.count_failure();

        self.parts.around.metrics.agent_panics.inc();
        self.parts.around.metrics.restarts.of(Kind::Agent).inc();
        if let Some(suppressed) = self.failed.log.admit(now) {
            failure.log_restart(agent, pause, suppressed);
        }

        if self.failed.agents.len() >= self.parts.limits.agents {
            self.failed.agents.pop_first();
        }
        let failed = FailedAgent { admitted, streak, paused_until: now.plus(pause), cause: failure.cause };
        self.failed.agents.insert(agent.clone(), failed);
    }
}

impl Handler<AgentStopped> for AgentHost {
    type Result = ();

    fn handle(&mut self, stopped: AgentStopped, ctx: &mut Self::Context) {
        let AgentStopped { agent, instance, failure, has_succeeded } = stopped;
        let slot = self.slots.get(&agent).filter(|slot| slot.instance == instance);
        let admitted = slot.expect("an incarnation keeps its slot until it has stopped").admitted;

        if has_succeeded {
            self.failed.agents.remove(&agent);
        }
        if let Some(failure) = failure {
            self.note_failure(&agent, admitted, failure);
        }

        self.remove_slot(&agent, ctx);
    }
}
