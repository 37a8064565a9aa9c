//! An executor's services as traits over plain values. A client implements the trait by calling over the network; a server
//! is given something that implements it. So an actor's neighbour in a test is a struct with a few methods.

pub use crate::compat::{InvokeApi, ManagerApi, Pushes, Routings};

use crate::security::peer::PeerCredential;
use async_trait::async_trait;
use leasehold_model::agents::{AgentPage, AgentQuery, DeletionAnswer, ShardsPage, ShardsQuery};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer, Push, PushAnswer};
use leasehold_model::{AgentId, ExecutorId};
use std::sync::Arc;
use std::time::Duration;

/// An executor, as its manager sees it.
#[async_trait]
pub trait ExecutorApi: Send + Sync + 'static {
    /// `AssignShards`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn assign(&self, push: Push) -> Result<PushAnswer, CallError>;

    /// `AssignShards` with the hint to renew at once. The default drops the hint. A follower needs no such call: it renews
    /// after every set on its stream.
    ///
    /// # Errors
    /// As [`ExecutorApi::assign`].
    async fn assign_and_renew(&self, push: Push) -> Result<PushAnswer, CallError> {
        self.assign(push).await
    }

    /// `Inspect`: what this process holds. Never refused.
    ///
    /// # Errors
    /// Only if the call did not get through.
    async fn inspect(&self) -> Result<Inspection, CallError>;

    /// `ListAgents`: the agents of a shard that this process holds, page by page.
    ///
    /// # Errors
    /// A refusal with its reason; unless it is implemented, `UNKNOWN_METHOD`.
    async fn list_agents(&self, _: AgentQuery) -> Result<AgentPage, CallError> {
        Err(Refusal::UnknownMethod { what: "listing agents".to_owned() }.into())
    }

    /// `ListAgents` for several shards, page by page. By default a page ends with the first shard.
    ///
    /// # Errors
    /// As [`ExecutorApi::list_agents`].
    async fn list_agents_of(&self, query: ShardsQuery) -> Result<ShardsPage, CallError> {
        let Some(&shard) = query.shards.first() else { return Ok(ShardsPage::default()) };
        let page = self.list_agents(AgentQuery { shard, after: query.after, limit: query.limit }).await?;
        Ok(ShardsPage::of_first(shard, page))
    }
}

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
