//! The router: from an agent to the executor that owns its shard, riding out moves within the caller's deadline.
//!
//! This is the released shape of [`crate::router`]. It differs in its error types, which programs match exhaustively.

mod error;
pub mod policy;

pub use crate::router::{
    Heard, Located, MAX_OWNERS_LISTED, MayHaveRun as Doubt, RouterMetrics, RouterSettings, Tried, WITHIN_MOST, judge,
};
pub use error::{Attempts, RouterError};

use crate::router;
use async_trait::async_trait;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::compat::error::{CallError, Refusal};
use leasehold_model::membership::Routing;
use leasehold_model::message::{Invocation, InvocationAnswer, RoutingTable};
use leasehold_model::{Address, AgentId};
use leasehold_rpc::compat::{InvokeApi, invoker};
use leasehold_rpc::managers::Managers;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Makes connections to executors.
///
/// Kept for released programs. Its successor is [`crate::router::ExecutorDialer`].
pub trait ExecutorDialer: Send + Sync + 'static {
    /// A connection to the executor at `address`. Does not block and does not fail because nobody is there: the first call
    /// does. It reconnects by itself.
    ///
    /// # Errors
    /// When no connection to such an address can ever be made.
    fn dial(&self, address: &Address) -> Result<Arc<dyn InvokeApi>, CallError>;
}

impl<F> ExecutorDialer for F
where
    F: Fn(&Address) -> Result<Arc<dyn InvokeApi>, CallError> + Send + Sync + 'static,
{
    fn dial(&self, address: &Address) -> Result<Arc<dyn InvokeApi>, CallError> {
        self(address)
    }
}

/// Routes calls to the owners of their agents' shards. Clones share everything; the last one ends the background tasks.
///
/// Kept for released programs. Its successor is [`crate::router::Router`].
#[derive(Debug, Clone)]
pub struct Router(router::Router);

impl From<router::Router> for Router {
    fn from(router: router::Router) -> Self {
        Self(router)
    }
}

/// Released in 0.1.1. A path such as `Router::route` does not follow it, so each public method is also defined below.
impl std::ops::Deref for Router {
    type Target = router::Router;

    fn deref(&self) -> &router::Router {
        &self.0
    }
}

impl Router {
    /// A router that learns from `managers` (whichever of them leads) and calls executors over `dialer`.
    /// It begins to fetch the table at once, on the tokio runtime it is made on.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(managers: Managers, dialer: Arc<dyn ExecutorDialer>, settings: RouterSettings) -> Self {
        let dial = move |address: &Address| Ok(invoker(dialer.dial(address)?));
        Self(router::Router::new(managers, Arc::new(dial), settings))
    }

    /// Where calls of `agent` go by the table in use; `None` while no table was ever heard.
    #[must_use]
    pub fn route(&self, agent: &AgentId) -> Option<Located> {
        self.0.route(agent)
    }

    /// The table in use, now and after each change; `None` until the first is heard.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<RoutingTable>>> {
        self.0.subscribe()
    }

    /// The table in use with its gateways and tunnel records, and how long ago a manager last sent it.
    #[must_use]
    pub fn routing(&self) -> Option<(Routing, Duration)> {
        self.0.routing()
    }

    /// Why no call can be routed yet; `None` once one can.
    #[must_use]
    pub fn not_ready(&self) -> Option<&'static str> {
        self.0.not_ready()
    }

    /// What this router counted.
    #[must_use]
    pub fn metrics(&self) -> &RouterMetrics {
        self.0.metrics()
    }

    /// Resolves when the managers keep refusing this router's join token or certificate.
    pub async fn rejected(&self) -> Refusal {
        self.0.rejected().await.into()
    }

    /// Resolves, with the cause, when a refused certificate keeps it from getting its first routing table.
    pub async fn certificate_refused(&self) -> CallError {
        self.0.certificate_refused().await.into()
    }

    /// Runs `invocation` on its agent, wherever that lives and however often the shard moves meanwhile, within `within` (at most
    /// [`WITHIN_MOST`]). It is run at most once: a call without an idempotency key is given one.
    ///
    /// # Errors
    /// [`RouterError::Refused`] as soon as an executor refuses for good, [`RouterError::DeadlineExceeded`] when the time is up;
    /// both say who was tried, how often, and what each answered.
    pub async fn call(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, RouterError> {
        Ok(self.0.call(invocation, within).await?)
    }

    /// As [`Router::call`], for a caller that may stop waiting: `doubt` then says whether the call may have run.
    ///
    /// # Errors
    /// As [`Router::call`].
    pub async fn call_in_doubt(
        &self,
        invocation: Invocation,
        within: Duration,
        doubt: &Doubt,
    ) -> Result<InvocationAnswer, RouterError> {
        Ok(self.0.call_in_doubt(invocation, within, doubt).await?)
    }

    /// Deletes `agent`, wherever it lives. What is not there is as good as deleted, so the deletion may be repeated, here and by the
    /// caller; but one that is repeated after somebody has called the agent again deletes what was begun since.
    ///
    /// # Errors
    /// As [`Router::call`].
    pub async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, RouterError> {
        Ok(self.0.delete(agent, within).await?)
    }
}

#[async_trait]
impl InvokeApi for Router {
    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        InvokeApi::invoke(&self.0, invocation, within).await
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        InvokeApi::delete(&self.0, agent, within).await
    }
}
