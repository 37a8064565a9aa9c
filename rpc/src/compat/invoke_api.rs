//! The released trait of what runs invocations. It differs from [`Invoker`] in its error type.

use crate::invoker::Invoker;
use crate::security::peer::PeerCredential;
use async_trait::async_trait;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::compat::error::{CallError, Refusal};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ExecutorId, error};
use std::sync::Arc;
use std::time::Duration;

/// Something that runs invocations: an executor, or a gateway in front of all of them. Every [`Invoker`] is one.
///
/// Kept for released programs. Its successor is [`Invoker`].
#[async_trait]
pub trait InvokeApi: Send + Sync + 'static {
    /// Whether this is the executor of this life. An address outlives who had it, and the next one there may be of another cluster: so
    /// whoever means one executor says which. A gateway is none.
    fn is(&self, _: ExecutorId) -> bool {
        false
    }

    /// Over a network: the same for the executor of this life alone, which shares the connection. `None`: it is nobody's address.
    fn only(&self, _: ExecutorId) -> Option<Arc<dyn InvokeApi>> {
        None
    }

    /// As [`InvokeApi::only`], where the other end is the gateway that holds the executor's tunnel. Calls also carry the caller
    /// token, and the credential of the gateway that makes them.
    fn relayed(&self, executor: ExecutorId, _: Option<&PeerCredential>) -> Option<Arc<dyn InvokeApi>> {
        self.only(executor)
    }

    /// `Invoke`, answered within `within`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError>;

    /// `Delete`, answered within `within`. An agent that is not there is as good as deleted, so repeating it is harmless
    /// until somebody calls the agent again, which begins a new one.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn delete(&self, _: AgentId, _: Duration) -> Result<DeletionAnswer, CallError> {
        Err(Refusal::UnknownMethod { what: "deleting agents".to_owned() }.into())
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<T: Invoker + ?Sized> InvokeApi for T {
    fn is(&self, executor: ExecutorId) -> bool {
        Invoker::is(self, executor)
    }

    fn only(&self, executor: ExecutorId) -> Option<Arc<dyn InvokeApi>> {
        Invoker::only(self, executor).map(released)
    }

    fn relayed(&self, executor: ExecutorId, peer: Option<&PeerCredential>) -> Option<Arc<dyn InvokeApi>> {
        Invoker::relayed(self, executor, peer).map(released)
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        Ok(Invoker::invoke(self, invocation, within).await?)
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        Ok(Invoker::delete(self, agent, within).await?)
    }
}

/// `api` as an [`Invoker`].
#[must_use]
pub fn invoker(api: Arc<dyn InvokeApi>) -> Arc<dyn Invoker> {
    Arc::new(Forward(api))
}

fn released(invoker: Arc<dyn Invoker>) -> Arc<dyn InvokeApi> {
    Arc::new(Forward(invoker))
}

struct Forward<T: ?Sized>(Arc<T>);

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<T: InvokeApi + ?Sized> Invoker for Forward<T> {
    fn is(&self, executor: ExecutorId) -> bool {
        self.0.is(executor)
    }

    fn only(&self, executor: ExecutorId) -> Option<Arc<dyn Invoker>> {
        self.0.only(executor).map(invoker)
    }

    fn relayed(&self, executor: ExecutorId, peer: Option<&PeerCredential>) -> Option<Arc<dyn Invoker>> {
        self.0.relayed(executor, peer).map(invoker)
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, error::CallError> {
        Ok(self.0.invoke(invocation, within).await?)
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, error::CallError> {
        Ok(self.0.delete(agent, within).await?)
    }
}
