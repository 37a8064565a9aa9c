//! An executor's gRPC service as a trait over the model's values.
//!
//! A client implements the trait by calling over the network, and a server is given something that implements it. So a
//! test can replace an executor by a struct with a few methods.

use async_trait::async_trait;
use leasehold_model::agents::{AgentPage, AgentQuery, ShardsPage, ShardsQuery};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{Inspection, Push, PushAnswer};

/// An executor, as its manager sees it.
#[async_trait]
pub trait ExecutorApi: Send + Sync + 'static {
    /// `AssignShards`: pushes the whole set of shards that the executor is to hold.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn assign(&self, push: Push) -> Result<PushAnswer, CallError>;

    /// `AssignShards` with the hint to renew at once. The default drops the hint. An executor that gets its shards from
    /// `FollowShards` needs no such call, because it renews after every set on that stream.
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
    /// A refusal with its reason. The default refuses with `UNKNOWN_METHOD`.
    async fn list_agents(&self, _: AgentQuery) -> Result<AgentPage, CallError> {
        Err(Refusal::UnknownMethod { what: "listing agents".to_owned() }.into())
    }

    /// `ListAgents` for several shards, page by page. The default implementation lists only the first of the shards in
    /// each page.
    ///
    /// # Errors
    /// As [`ExecutorApi::list_agents`].
    async fn list_agents_of(&self, query: ShardsQuery) -> Result<ShardsPage, CallError> {
        let Some(&shard) = query.shards.first() else { return Ok(ShardsPage::default()) };
        let page = self.list_agents(AgentQuery { shard, after: query.after, limit: query.limit }).await?;
        Ok(ShardsPage::of_first(shard, page))
    }
}
