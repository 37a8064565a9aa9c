//! What agents tell their host, and what the host shows to the `LeaseHolder`.

use super::oplog_health::OplogHealth;
use actix::Message;
use leasehold_actors::holder::meter::LoadMeter;
use leasehold_actors::supervision::Failure;
use leasehold_model::message::Condition;
use leasehold_model::{AgentId, ShardEpoch};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// How the `AgentHost` is doing. The `LeaseHolder` reads this without sending a message, so a stuck host cannot delay a
/// renewal.
#[derive(Debug, Default)]
pub struct Pulse {
    /// Agents in memory.
    pub agents: AtomicU32,
    /// Agents at work: running an invocation or being recovered.
    pub running: AtomicU32,
    /// When the oldest of those began, in nanoseconds of the lease's clock, or 0 if none is at work.
    pub oldest_began: AtomicU64,
    /// Whether the agents' oplog store works.
    pub oplogs: OplogHealth,
    /// The calls that were admitted, by shard.
    pub calls: LoadMeter,
    /// Identifies the oplog store. See [`Condition::oplog_store`].
    pub store: u64,
}

impl Pulse {
    /// The condition to report at `now`.
    #[must_use]
    pub fn condition(&self, now: leasehold_model::Tick) -> Condition {
        let began = self.oldest_began.load(Ordering::Relaxed);
        let oldest = if began == 0 { Duration::ZERO } else { now.since(leasehold_model::Tick(began)) };
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Condition {
            agents: self.agents.load(Ordering::Relaxed),
            running: self.running.load(Ordering::Relaxed),
            oldest_running_ms: millis(oldest),
            oplog_failing_ms: millis(self.oplogs.failing(now)),
            oplog_store: self.store,
        }
    }
}

/// To the `AgentHost`: an agent has ended, and its actor has been dropped.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct AgentStopped {
    /// Which agent.
    pub agent: AgentId,
    /// Which of its incarnations in this process.
    pub instance: u64,
    /// Set if a panic ended it.
    pub failure: Option<Failure>,
    /// Whether a call of this incarnation has succeeded.
    pub has_succeeded: bool,
}

/// Tells the `AgentHost` that the store has fenced an agent, which begins no more jobs.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct AgentFenced {
    /// Which agent.
    pub agent: AgentId,
    /// Which of its incarnations in this process.
    pub instance: u64,
    /// The epoch that storage has recorded, if a record exists.
    pub recorded: Option<ShardEpoch>,
}
