//! The requests that the router carries. Invocations and deletions are routed and repeated in the same way.

use leasehold_model::AgentId;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::CallError;
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_rpc::invoker::Invoker;
use std::time::Duration;

/// A request to an agent. Each kind is safe to send twice.
#[derive(Debug, Clone)]
pub enum Request {
    /// Runs a method. The invocation carries an idempotency key.
    Invoke(Invocation),
    /// Deletes the agent. That also succeeds if the agent does not exist.
    Delete(AgentId),
}

impl Request {
    /// Makes a request of `invocation`. Gives it an idempotency key if it has none, so that it is safe to repeat.
    pub fn invoke(mut invocation: Invocation) -> Self {
        invocation.idempotency_key.get_or_insert_with(fresh_key);
        Self::Invoke(invocation)
    }

    /// The agent that the request is for.
    pub const fn agent(&self) -> &AgentId {
        match self {
            Self::Invoke(invocation) => &invocation.agent,
            Self::Delete(agent) => agent,
        }
    }

    /// Sends the request to `api`. A deletion is answered like an invocation, with an empty payload.
    pub async fn send(self, api: &dyn Invoker, within: Duration) -> Result<InvocationAnswer, CallError> {
        match self {
            Self::Invoke(invocation) => api.invoke(invocation, within).await,
            Self::Delete(agent) => api.delete(agent, within).await.map(|DeletionAnswer { shard, epoch, executor }| {
                InvocationAnswer { payload: Vec::new(), shard, epoch, executor, replayed: false }
            }),
        }
    }
}

/// A random idempotency key. This avoids `Uuid::new_v4`, which would make a system call for each key.
fn fresh_key() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

/// Converts what [`Request::send`] returned for a deletion back into a [`DeletionAnswer`].
pub fn deleted(answer: InvocationAnswer) -> DeletionAnswer {
    let InvocationAnswer { shard, epoch, executor, .. } = answer;
    DeletionAnswer { shard, epoch, executor }
}
