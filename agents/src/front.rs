//! The executor as its callers see it: [`Invoker`] and [`ExecutorApi`] in front of the actors.
//!
//! The front checks each call, admits it at the fence, and passes it to an actor.

mod late;

use super::agent_host::{Delete, HostQueue, Invoke, ListAgents};
use super::agent_type::AgentTypes;
use super::metrics::ExecutorMetrics;
use crate::message::Pulse;
use actix::{MailboxError, Recipient};
use async_trait::async_trait;
use futures::FutureExt;
use late::{CallId, LateAnswers};
use leasehold_actors::clock::SharedClock;
use leasehold_actors::holder::message::{Assign, CurrentLife, Inspect, RenewNow};
use leasehold_model::agents::{DeletionAnswer, ShardsPage, ShardsQuery};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::{Admitted, Closed, Fence};
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer, Push, PushAnswer};
use leasehold_model::routing::shard_of;
use leasehold_model::{AgentId, ExecutorId, ExecutorName, InvalidValue, ShardId};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::invoker::Invoker;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// The longest payload of an invocation, in bytes.
pub const MAX_PAYLOAD: usize = 1024 * 1024;
/// The longest method name and idempotency key, in bytes.
pub const MAX_NAME: usize = 128;
/// No invocation waits longer, whatever its caller asks for.
pub const MAX_WAIT: Duration = Duration::from_secs(300);
/// How long the `LeaseHolder` may take to answer a push or an inspection, and the `AgentHost` to list agents.
const HOLDER_WAIT: Duration = Duration::from_secs(5);

/// How far the executor's stop has come. Clones share the state.
///
/// Once it is *asked* to stop, the executor serves on while the leader drains it. Once the stop has *begun*, it admits
/// nothing new.
#[derive(Debug, Clone, Default)]
pub struct Draining {
    asked: Arc<AtomicBool>,
    begun: Arc<AtomicBool>,
    late: LateAnswers,
}

impl Draining {
    /// Notes that the executor was asked to stop. Returns whether that is new.
    pub fn ask(&self) -> bool {
        !self.asked.swap(true, Ordering::AcqRel)
    }

    /// Whether the executor was asked to stop.
    #[must_use]
    pub fn asked(&self) -> bool {
        self.asked.load(Ordering::Acquire)
    }

    /// Admits nothing new from now on. Returns whether that is new.
    pub fn begin(&self) -> bool {
        !self.begun.swap(true, Ordering::AcqRel)
    }

    /// Whether the executor has stopped admitting calls.
    #[must_use]
    pub fn begun(&self) -> bool {
        self.begun.load(Ordering::Acquire)
    }

    /// Once the stop has begun, gives callers that are between two attempts a moment to collect their answers.
    pub(crate) async fn answers_collected(&self) {
        if self.begun() {
            self.late.collected().await;
        }
    }
}

/// The executor's side of the services.
pub struct ExecutorFront {
    /// This executor's name.
    pub name: ExecutorName,
    /// The id of the executor's present registration.
    pub life: CurrentLife,
    /// The admission fence.
    pub fence: Fence,
    /// The clock on which the lease is measured.
    pub clock: SharedClock,
    /// The types hosted: an invocation of another is refused before it reaches an actor.
    pub types: AgentTypes,
    /// The `AgentHost`, for invocations.
    pub host: Recipient<Invoke>,
    /// The `AgentHost`, for deletions.
    pub delete: Recipient<Delete>,
    /// Bounds the invocations, deletions and lists that wait for the `AgentHost`.
    pub queue: HostQueue,
    /// The `AgentHost`, for lists.
    pub list: Recipient<ListAgents>,
    /// The `LeaseHolder`, for pushes.
    pub assign: Recipient<Assign>,
    /// The `LeaseHolder`, for hints to renew.
    pub renew: Recipient<RenewNow>,
    /// The `LeaseHolder`, for inspections.
    pub inspect: Recipient<Inspect>,
    /// Whether this executor is leaving.
    pub draining: Draining,
    /// Counts the calls of each shard.
    pub pulse: Arc<Pulse>,
    /// The executor's metrics.
    pub metrics: ExecutorMetrics,
}

impl ExecutorFront {
    /// Admits a call to `agent`, and counts it as a call of its shard or as a refusal.
    fn admit(&self, agent: &AgentId) -> Result<Admitted, Refusal> {
        let admitted = self.admitted(agent).inspect_err(|it| self.metrics.count_admission_refusal(it.reason()))?;
        if let Some(count) = self.fence.shard_count() {
            self.pulse.calls.add(count, admitted.shard, 1);
        }
        Ok(admitted)
    }

    fn shard_of(&self, agent: &AgentId) -> Result<ShardId, Refusal> {
        Ok(shard_of(agent, self.fence.shard_count().ok_or_else(|| self.not_ready())?))
    }

    fn owns(&self, agent: &AgentId) -> Result<Admitted, Refusal> {
        if self.draining.begun() {
            return Err(Refusal::Draining { executor: self.name.to_string() });
        }
        self.holds(self.shard_of(agent)?)
    }

    fn admitted(&self, agent: &AgentId) -> Result<Admitted, Refusal> {
        let admitted = self.owns(agent)?;
        // Check the type only after the ownership. Callers do not retry this refusal, so it must come from the owner:
        // during a rollout, other executors may not know the type yet.
        let kind = agent.kind();
        match self.types.find(kind) {
            Some(_) => Ok(admitted),
            None => Err(Refusal::UnknownMethod { what: format!("agent type {kind}") }),
        }
    }

    /// A place among the calls that wait for the host; a refusal is counted.
    fn enter(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        self.queue.enter().inspect_err(|refusal| self.metrics.count_admission_refusal(refusal.reason()))
    }

    fn holds(&self, shard: ShardId) -> Result<Admitted, Refusal> {
        self.fence.admit(self.clock.now(), shard).map_err(|closed| match closed {
            Closed::NotReady => self.not_ready(),
            // An executor knows only its own shards, so the router must find the owner.
            Closed::NotHeld => Refusal::WrongOwner { shard, owner: None, revision: self.fence.revision() },
        })
    }

    fn not_ready(&self) -> Refusal {
        Refusal::ShardingNotReady { executor: self.name.to_string() }
    }
}

fn check(invocation: &Invocation) -> Result<(), InvalidValue> {
    let Invocation { method, payload, idempotency_key, .. } = invocation;
    let is_name = |text: &str| text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    if method.is_empty() || method.len() > MAX_NAME || !is_name(method) {
        return Err(InvalidValue::new("method", method, "1 to 128 of letters, digits, '.', '_', '-'"));
    }
    if payload.len() > MAX_PAYLOAD {
        return Err(InvalidValue::new("payload", format!("{} bytes", payload.len()), "at most 1048576 bytes"));
    }
    match idempotency_key {
        Some(key) if key.is_empty() || key.len() > MAX_NAME || key.contains(char::is_control) => {
            Err(InvalidValue::new("idempotency_key", key, "1 to 128 bytes without control characters"))
        }
        Some(_) | None => Ok(()),
    }
}

/// The error for a message that got no answer. The outcome is unknown, because the actor may have acted on it.
fn lost(who: &str, error: &MailboxError, within: Duration) -> CallError {
    CallError::Unknown(match error {
        MailboxError::Closed => format!("the {who} ended"),
        MailboxError::Timeout => format!("the {who} did not answer within {} ms", within.as_millis()),
    })
}

#[async_trait]
impl Invoker for ExecutorFront {
    fn is(&self, executor: ExecutorId) -> bool {
        self.life.read() == executor
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        check(&invocation).map_err(Refusal::InvalidField).inspect_err(|refusal| {
            self.metrics.count_admission_refusal(refusal.reason());
        })?;

        let id = CallId::of(&invocation);
        let within = within.min(MAX_WAIT);
        let timed_out = |_| lost("agent", &MailboxError::Timeout, within);
        if self.draining.begun()
            && let Some(answer) = timeout(within, self.draining.late.collect(id)).await.map_err(timed_out)?
        {
            return answer;
        }

        let admitted = self.admit(&invocation.agent)?;
        if !self.host.connected() {
            return Err(self.not_ready().into());
        }
        let place = self.enter()?;

        let until = self.clock.now().plus(within);
        let answer = self.host.send(Invoke { invocation, admitted, until, place });
        let answer = answer.map(move |answer| answer.unwrap_or_else(|error| Err(lost("agent", &error, within))));
        timeout(within, self.draining.late.wait(id, Box::pin(answer))).await.map_err(timed_out)?
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        let admitted = self.admit(&agent)?;
        if !self.delete.connected() {
            return Err(self.not_ready().into());
        }

        let place = self.enter()?;
        let within = within.min(MAX_WAIT);
        let until = self.clock.now().plus(within);
        let answer = self.delete.send(Delete { agent, admitted, until, place }).timeout(within).await;
        answer.unwrap_or_else(|error| Err(lost("agent", &error, within)))
    }
}

#[async_trait]
impl ExecutorApi for ExecutorFront {
    async fn assign(&self, push: Push, renew_now: bool) -> Result<PushAnswer, CallError> {
        let lost_holder = |error| lost("LeaseHolder", &error, HOLDER_WAIT);
        let answer = self.assign.send(Assign(push)).timeout(HOLDER_WAIT).await.map_err(lost_holder)??;
        // The hint is passed on only after the `LeaseHolder` has authenticated the push.
        if renew_now {
            self.renew.send(RenewNow).timeout(HOLDER_WAIT).await.map_err(lost_holder)?;
        }
        Ok(answer)
    }

    async fn inspect(&self) -> Result<Inspection, CallError> {
        let answer = self.inspect.send(Inspect).timeout(HOLDER_WAIT).await;
        answer.map_err(|error| lost("LeaseHolder", &error, HOLDER_WAIT))
    }

    /// The store is shared, so shards that are not held here are listed too.
    async fn list_agents(&self, query: ShardsQuery) -> Result<ShardsPage, CallError> {
        let place = self.enter()?;
        let answer = self.list.send(ListAgents { query, place }).timeout(HOLDER_WAIT).await;
        answer.unwrap_or_else(|error| Err(lost("AgentHost", &error, HOLDER_WAIT)))
    }
}
