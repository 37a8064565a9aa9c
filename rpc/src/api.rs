//! An executor's gRPC service as a trait over the model's values.
//!
//! A client implements the trait by calling over the network, and a server is given something that implements it. So a
//! test can replace an executor by a struct with a few methods.

use async_trait::async_trait;
use leasehold_model::agents::{ShardsPage, ShardsQuery};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{Inspection, Push, PushAnswer};

/// An executor, as its manager sees it.
#[async_trait]
pub trait ExecutorApi: Send + Sync + 'static {
    /// `AssignShards`: pushes the whole set of shards that the executor is to hold. With `renew_now`, the executor
    /// also renews at once.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn assign(&self, push: Push, renew_now: bool) -> Result<PushAnswer, CallError>;

    /// `Inspect`: what this process holds. Never refused.
    ///
    /// # Errors
    /// Only if the call did not get through.
    async fn inspect(&self) -> Result<Inspection, CallError>;

    /// `ListAgents`: the agents of some shards, page by page.
    ///
    /// # Errors
    /// A refusal with its reason. The default refuses with `UNKNOWN_METHOD`.
    async fn list_agents(&self, _: ShardsQuery) -> Result<ShardsPage, CallError> {
        Err(Refusal::UnknownMethod { what: "listing agents".to_owned() }.into())
    }
}
