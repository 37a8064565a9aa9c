//! Encodes the calls to agents, their answers, and an executor's answers to `ListAgents` and `Inspect`.

use super::{condition, holdings};
use crate::wire::invoke_batch_response::Outcome;
use crate::{status, wire};
use leasehold_model::agents::{AgentStanding, DeletionAnswer, ListedAgent, ShardsPage, ShardsQuery};
use leasehold_model::error::CallError;
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ShardId};
use std::time::Duration;

/// `Invoke`.
pub(crate) fn invocation(invocation: Invocation) -> wire::InvokeRequest {
    wire::InvokeRequest {
        agent: invocation.agent.into(),
        method: invocation.method,
        payload: invocation.payload,
        idempotency_key: invocation.idempotency_key,
    }
}

/// The answer to `Invoke`.
pub(crate) fn answer(answer: InvocationAnswer) -> wire::InvokeResponse {
    wire::InvokeResponse {
        payload: answer.payload,
        shard: answer.shard.0,
        epoch: answer.epoch.get(),
        executor: answer.executor.into(),
        replayed: answer.replayed,
    }
}

/// One call of `InvokeBatch`.
pub(crate) fn batched_call(call: Invocation, within: Duration) -> wire::BatchedCall {
    let timeout_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX).max(1);
    wire::BatchedCall { request: Some(invocation(call)), timeout_ms }
}

/// The answer to the call at `index` of a batch.
pub(crate) fn batched_outcome(index: u32, outcome: Result<InvocationAnswer, CallError>) -> wire::InvokeBatchResponse {
    let outcome = match outcome {
        Ok(answered) => Outcome::Answer(answer(answered)),
        Err(error) => {
            let status = status::status(&error);
            let message = status.message().to_owned();
            let details = status.details().to_vec();
            Outcome::Failure(wire::CallFailure { code: status.code() as u32, message, details })
        }
    };
    wire::InvokeBatchResponse { index, outcome: Some(outcome) }
}

/// `Delete`.
pub(crate) fn deletion(agent: AgentId) -> wire::DeleteRequest {
    wire::DeleteRequest { agent: agent.into() }
}

/// The answer to `Delete`.
pub(crate) fn deletion_answer(answer: DeletionAnswer) -> wire::DeleteResponse {
    let DeletionAnswer { shard, epoch, executor } = answer;
    wire::DeleteResponse { shard: shard.0, epoch: epoch.get(), executor: executor.into() }
}

/// `ListAgents`.
pub(crate) fn shards_query(ShardsQuery { shards, after, limit }: ShardsQuery) -> wire::ListAgentsRequest {
    let shards = Vec::from_iter(shards.iter().map(|shard| shard.0));
    let shard = shards.first().copied().unwrap_or_default();
    wire::ListAgentsRequest { shard, after: after.map(String::from), limit, shards }
}

/// The answer to `ListAgents`.
pub(crate) fn shards_page(page: ShardsPage) -> wire::ListAgentsResponse {
    let listed = |(shard, ListedAgent { agent, standing }): (ShardId, ListedAgent)| {
        let standing = match standing {
            AgentStanding::Working => wire::AgentStanding::Working,
            AgentStanding::Idle => wire::AgentStanding::Idle,
            AgentStanding::Unloaded => wire::AgentStanding::Unloaded,
            AgentStanding::Suspended => wire::AgentStanding::Suspended,
        };
        (shard.0, wire::ListedAgent { agent: agent.into(), standing: standing.into() })
    };
    let (agent_shards, agents) = page.agents.into_iter().map(listed).unzip();
    wire::ListAgentsResponse { agents, more: page.finished == 0, agent_shards, finished_shards: Some(page.finished) }
}

/// The answer to `Inspect`.
pub(crate) fn inspection(inspection: Inspection) -> wire::InspectResponse {
    let (held_shards, held_epochs) = holdings(&inspection.held);
    let (draining_shards, draining_epochs) = holdings(&inspection.draining);
    wire::InspectResponse {
        executor_id: inspection.executor.as_bytes().to_vec(),
        name: inspection.name.into(),
        manager_id: inspection.manager.map(|id| id.as_bytes().to_vec()),
        applied_revision: inspection.applied.0,
        lease_remaining_ms: inspection.lease_remaining_ms,
        held_shards,
        held_epochs,
        draining_shards,
        draining_epochs,
        condition: condition(inspection.condition),
    }
}
