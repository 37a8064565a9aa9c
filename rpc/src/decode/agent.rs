//! Decodes the calls to agents, their answers, and an executor's answers to `ListAgents` and `Inspect`.

use super::{Decoded, Path, any_shard, at_most, condition, executor_id, holdings, millis, required, text};
use crate::bounds::{MAX_IDEMPOTENCY_KEY, MAX_METHOD, MAX_PAYLOAD};
use crate::wire::invoke_batch_response::Outcome;
use crate::{status, wire};
use leasehold_model::agents::{AgentStanding, DeletionAnswer, ListedAgent, MAX_PAGE, ShardsPage, ShardsQuery};
use leasehold_model::error::CallError;
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ExecutorName, InvalidValue, ManagerId, Revision, ShardCount, ShardEpoch};
use std::time::Duration;
use tonic::Status;

/// `Invoke`.
pub(crate) fn invocation(wire: wire::InvokeRequest) -> Decoded<Invocation> {
    if wire.payload.len() > MAX_PAYLOAD {
        let found = format!("{} bytes", wire.payload.len());
        return Err(InvalidValue::new("payload", found, format!("at most {MAX_PAYLOAD} bytes")));
    }

    let key = wire.idempotency_key.map(|key| text("idempotency_key", key, MAX_IDEMPOTENCY_KEY)).transpose()?;
    let agent = AgentId::new(wire.agent)?;
    Ok(Invocation { agent, method: method(wire.method)?, payload: wire.payload, idempotency_key: key })
}

fn method(method: String) -> Decoded<String> {
    let plain = method.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if plain && (1..=MAX_METHOD).contains(&method.len()) {
        Ok(method)
    } else {
        Err(InvalidValue::new("method", method, "1 to 128 of letters, digits, '.', '_', '-'"))
    }
}

/// The answer to `Invoke`. Its payload is bounded by the message alone.
pub(crate) fn answer(wire: wire::InvokeResponse) -> Decoded<InvocationAnswer> {
    Ok(InvocationAnswer {
        shard: any_shard(wire.shard)?,
        epoch: ShardEpoch::owned(wire.epoch)?,
        executor: ExecutorName::new(wire.executor).called("executor")?,
        payload: wire.payload,
        replayed: wire.replayed,
    })
}

/// One call of `InvokeBatch`, and how long its caller waits.
pub(crate) fn batched_call(call: wire::BatchedCall) -> Result<(Invocation, Duration), InvalidValue> {
    if call.timeout_ms == 0 {
        return Err(InvalidValue::new("timeout_ms", 0, "at least 1"));
    }
    let request = call.request.ok_or_else(|| InvalidValue::new("request", "nothing", "a call"))?;
    Ok((invocation(request)?, Duration::from_millis(call.timeout_ms)))
}

/// How one call of a batch ended.
pub(crate) fn batched_outcome(
    response: wire::InvokeBatchResponse,
) -> Result<Result<InvocationAnswer, CallError>, InvalidValue> {
    match response.outcome.ok_or_else(|| InvalidValue::new("outcome", "nothing", "an answer or a failure"))? {
        Outcome::Answer(answered) => answer(answered).map(Ok),
        Outcome::Failure(wire::CallFailure { code, message, details }) => {
            let status = Status::with_details(code.cast_signed().into(), message, details.into());
            Ok(Err(status::call_error(&status, true)))
        }
    }
}

/// `Delete`.
pub(crate) fn deletion(wire: wire::DeleteRequest) -> Decoded<AgentId> {
    AgentId::new(wire.agent)
}

/// The answer to `Delete`.
pub(crate) fn deletion_answer(wire: wire::DeleteResponse) -> Decoded<DeletionAnswer> {
    Ok(DeletionAnswer {
        shard: any_shard(wire.shard)?,
        epoch: ShardEpoch::owned(wire.epoch)?,
        executor: ExecutorName::new(wire.executor).called("executor")?,
    })
}

fn listed_agent(wire: wire::ListedAgent) -> Decoded<ListedAgent> {
    let standing = match wire::AgentStanding::try_from(wire.standing) {
        Ok(wire::AgentStanding::Working) => AgentStanding::Working,
        Ok(wire::AgentStanding::Idle) => AgentStanding::Idle,
        Ok(wire::AgentStanding::Unloaded) => AgentStanding::Unloaded,
        Ok(wire::AgentStanding::Suspended) => AgentStanding::Suspended,
        Ok(wire::AgentStanding::Unspecified) | Err(_) => {
            return Err(InvalidValue::new("standing", wire.standing, "1 to 4"));
        }
    };
    Ok(ListedAgent { agent: AgentId::new(wire.agent)?, standing })
}

/// `ListAgents`. Without `shards`, it asks for `shard` alone.
pub(crate) fn shards_query(wire: wire::ListAgentsRequest) -> Decoded<ShardsQuery> {
    if !(1..=MAX_PAGE).contains(&wire.limit) {
        return Err(InvalidValue::new("limit", wire.limit, format!("1 to {MAX_PAGE}")));
    }
    if wire.shards.first().is_some_and(|first| *first != wire.shard) || !wire.shards.is_sorted_by(|a, b| a < b) {
        let found = format!("{} shards", wire.shards.len());
        return Err(InvalidValue::new("shards", found, "ascending, each once, beginning with `shard`"));
    }

    let mut shards = vec![any_shard(wire.shard)?];
    for shard in wire.shards.into_iter().skip(1) {
        shards.push(any_shard(shard).called("shards")?);
    }
    Ok(ShardsQuery { shards, after: wire.after.map(AgentId::new).transpose().called("after")?, limit: wire.limit })
}

/// The answer to `ListAgents`.
pub(crate) fn shards_page(wire: wire::ListAgentsResponse) -> Decoded<ShardsPage> {
    at_most("agents", wire.agents.len(), MAX_PAGE as usize)?;
    if wire.agent_shards.len() != wire.agents.len() {
        return Err(InvalidValue::new("agent_shards", wire.agent_shards.len(), "one for each agent"));
    }

    let mut agents = Vec::new();
    for (at, (shard, agent)) in wire.agent_shards.into_iter().zip(wire.agents).enumerate() {
        agents.push((any_shard(shard).called("agent_shards")?, listed_agent(agent).within(&format!("agents[{at}]"))?));
    }
    Ok(ShardsPage { agents, finished: required("finished_shards", wire.finished_shards)? })
}

/// The answer to `Inspect`.
pub(crate) fn inspection(wire: wire::InspectResponse) -> Decoded<Inspection> {
    Ok(Inspection {
        executor: executor_id(&wire.executor_id)?,
        name: ExecutorName::new(wire.name)?,
        manager: wire.manager_id.map(|id| ManagerId::from_slice("manager_id", &id)).transpose()?,
        applied: Revision::new(wire.applied_revision).called("applied_revision")?,
        lease_remaining_ms: millis("lease_remaining_ms", wire.lease_remaining_ms)?,
        held: holdings(&wire.held_shards, &wire.held_epochs, ShardCount::MAX).within("held")?,
        draining: holdings(&wire.draining_shards, &wire.draining_epochs, ShardCount::MAX).within("draining")?,
        condition: condition(wire.condition)?,
    })
}
