//! Calls to agents as a trait over plain values.
//!
//! [`crate::api`] must not export it: its methods have the names of [`crate::api::InvokeApi`]'s, so a glob import of
//! both would make each call ambiguous.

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
    /// Whether this is the executor of this life. An address outlives who had it, and the next one there may be of another cluster: so
    /// whoever means one executor says which. A gateway is none.
    fn is(&self, _: ExecutorId) -> bool {
        false
    }

    /// Over a network: the same for the executor of this life alone, which shares the connection. `None`: it is nobody's address.
    fn only(&self, _: ExecutorId) -> Option<Arc<dyn Invoker>> {
        None
    }

    /// As [`Invoker::only`], where the other end is the gateway that holds the executor's tunnel. Calls also carry the caller
    /// token, and the credential of the gateway that makes them.
    fn relayed(&self, executor: ExecutorId, _: Option<&PeerCredential>) -> Option<Arc<dyn Invoker>> {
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
