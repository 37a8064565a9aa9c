//! Calls to agents as a trait over plain values.

use crate::security::peer::PeerCredential;
use async_trait::async_trait;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{AgentId, ExecutorId};
use std::sync::Arc;
use std::time::Duration;

/// Something that runs invocations: an executor, or a gateway in front of all of them.
#[async_trait]
pub trait Invoker: Send + Sync + 'static {
    /// Whether this is the executor with this id. A gateway always returns `false`.
    ///
    /// Calls name their executor because addresses are reused, even by executors of another cluster.
    fn is(&self, _: ExecutorId) -> bool {
        false
    }

    /// Returns a client that shares this connection, but whose calls name the given executor. Any other executor
    /// refuses those calls. Returns `None` if this invoker does not call over a network.
    fn only(&self, _: ExecutorId) -> Option<Arc<dyn Invoker>> {
        None
    }

    /// As [`Invoker::only`], for a connection whose other end is the gateway that holds the executor's tunnel. Calls
    /// also carry the caller token, and the credential of the gateway that makes them.
    fn relayed(&self, executor: ExecutorId, _: Option<&PeerCredential>) -> Option<Arc<dyn Invoker>> {
        self.only(executor)
    }

    /// `Invoke`, answered within `within`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError>;

    /// `Delete`, answered within `within`. Deleting an absent agent succeeds. So a repeat is harmless, unless somebody
    /// has called the agent meanwhile, which creates it anew.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome. The default refuses with `UNKNOWN_METHOD`.
    async fn delete(&self, _: AgentId, _: Duration) -> Result<DeletionAnswer, CallError> {
        Err(Refusal::UnknownMethod { what: "deleting agents".to_owned() }.into())
    }
}
