//! Calls to the agents behind one tunnel.

use super::Tunnel;
use crate::batching::BatchingClient;
use crate::channel::Channel;
use crate::invoker::Invoker;
use async_trait::async_trait;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::CallError;
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ExecutorId};
use std::time::Duration;

/// Batches calls as a direct connection does. Each call counts against the tunnel's limit of calls, also in a batch.
#[derive(Debug)]
pub struct TunnelledAgents {
    tunnel: Tunnel,
    client: BatchingClient,
}

impl TunnelledAgents {
    /// Calls `executor`, which opened `tunnel`.
    #[must_use]
    pub fn new(tunnel: Tunnel, executor: ExecutorId) -> Self {
        Self { client: BatchingClient::new(Channel::through(tunnel.clone())).of(executor), tunnel }
    }
}

#[async_trait]
impl Invoker for TunnelledAgents {
    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        let _place = self.tunnel.admit()?;
        self.client.invoke(invocation, within).await
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        let _place = self.tunnel.admit()?;
        self.client.delete(agent, within).await
    }
}
