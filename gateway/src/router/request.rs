//! What is routed: all kinds go the same way and are repeated alike.

use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::CallError;
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ExecutorId};
use leasehold_rpc::invoker::Invoker;
use std::time::Duration;

/// Something asked of an agent that may safely be asked twice.
#[derive(Debug, Clone)]
pub enum Request {
    /// To run a method. Carries an idempotency key.
    Invoke(Invocation),
    /// The same at this executor, whichever shards it holds. Once it has left the cluster, at the agent's owner.
    InvokeAt(ExecutorId, Invocation),
    /// To be deleted: what is not there is as good as deleted.
    Delete(AgentId),
}

impl Request {
    /// Gives the invocation a key if it has none: without one a repetition would not be safe.
    pub fn invoke(mut invocation: Invocation) -> Self {
        invocation.idempotency_key.get_or_insert_with(fresh_key);
        Self::Invoke(invocation)
    }

    /// Whom it is for.
    pub const fn agent(&self) -> &AgentId {
        match self {
            Self::Invoke(invocation) | Self::InvokeAt(_, invocation) => &invocation.agent,
            Self::Delete(agent) => agent,
        }
    }

    /// Asks `api`. A deletion's answer has no payload.
    pub async fn send(self, api: &dyn Invoker, within: Duration) -> Result<InvocationAnswer, CallError> {
        match self {
            Self::Invoke(invocation) | Self::InvokeAt(_, invocation) => api.invoke(invocation, within).await,
            Self::Delete(agent) => api.delete(agent, within).await.map(|DeletionAnswer { shard, epoch, executor }| {
                InvocationAnswer { payload: Vec::new(), shard, epoch, executor, replayed: false }
            }),
        }
    }
}

/// A random idempotency key. `Uuid::new_v4` would make a system call for each.
pub(crate) fn fresh_key() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

/// The answer to a deletion, as [`Request::send`] gave it.
pub fn deleted(answer: InvocationAnswer) -> DeletionAnswer {
    let InvocationAnswer { shard, epoch, executor, .. } = answer;
    DeletionAnswer { shard, epoch, executor }
}
