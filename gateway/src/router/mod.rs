//! Sends each call to the executor that owns its agent's shard, and repeats the call while that shard moves.
//!
//! ```text
//! call ─▶ table: agent ─▶ shard ─▶ owner ─▶ attempt ─▶ answer
//!           ▲                                  │ refusal, connection error, time-out
//!           └── refreshed ◀── policy::decide ◀─┘ (with the same idempotency key)
//! ```
//!
//! The routing table is only advice: the executor decides what it admits. So a stale table costs time and never
//! correctness. Every call carries an idempotency key, the caller's or one made here, which makes it safe to repeat a
//! call that may have run.
//!
//! An attempt through a tunnel is different: it gets all the time that is left, and is not repeated if the tunnel
//! breaks.

mod call;
mod connections;
mod error;
mod hosts;
mod keys;
mod metrics;
pub mod policy;
mod request;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod tunnels;

pub use call::{MayHaveRun, set_may_have_run};
pub use connections::ExecutorDialer;
pub(crate) use error::gateway_refused;
pub use error::{Attempts, MAX_OWNERS_LISTED, RouterError, Tried};
pub(crate) use hosts::{Host, HostState};
pub use leasehold_model::routing::{Heard, judge};
pub use metrics::RouterMetrics;
pub use request::{Request, deleted};
pub use table::Located;

use crate::retry::Retrier;
use async_trait::async_trait;
use call::AgentCall;
use connections::Connections;
use keys::GeneratedKeys;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::Routing;
use leasehold_model::message::{Invocation, InvocationAnswer, RoutingTable};
use leasehold_model::refusal::Class;
use leasehold_model::{AgentId, ClusterName, ExecutorId};
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::managers::Managers;
use std::sync::Arc;
use std::time::Duration;
use tunnels::Registry;

use tokio::sync::watch;
use tokio::time::Instant;

/// The router's bounds. All have defaults that suit every lease profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterSettings {
    /// The only cluster whose executors are called. With `None`, it is the cluster of the first table that arrives.
    pub cluster: Option<ClusterName>,
    /// The time limit of one attempt (2 s). A first attempt also gets no more than a third of the call's remaining
    /// time. The limit doubles with each time-out in a row at the same owner, so that slow methods can finish.
    pub attempt_timeout: Duration,
    /// The first back-off between attempts (10 ms). It doubles each time.
    pub back_off_first: Duration,
    /// The longest back-off between attempts (500 ms).
    pub back_off_most: Duration,
    /// How long one manager may take to answer a refresh (2 s); several are asked in turn.
    pub refresh_timeout: Duration,
    /// The least time between two refreshes (10 ms), however many calls wait. While refreshes bring nothing new, this
    /// time doubles, up to `back_off_most`.
    pub refresh_pace: Duration,
    /// The first back-off before a watch is begun again (100 ms). It doubles each time.
    pub watch_first: Duration,
    /// The longest back-off before a watch is begun again (5 s).
    pub watch_most: Duration,
    /// If another manager process sends an older table, the router keeps its own table for this long (5 s). The sender
    /// may be a replaced leader, which stops believing that it leads within this time.
    pub doubt: Duration,
    /// The most calls under way (4,096); further ones are refused as `OVERLOADED`.
    pub calls_most: usize,
    /// How many calls may be waiting for an owner that does not answer (3,072), so that a dead owner cannot keep out
    /// the calls of other shards. Further calls that have surely not run are refused as `OVERLOADED` too.
    pub waiting_most: usize,
    /// The most executors to which connections are kept (1,024).
    pub connections_most: usize,
}

impl RouterSettings {
    /// The default settings with a limit of `calls_most` calls under way, of which three quarters may be waiting.
    #[must_use]
    pub fn with_calls(calls_most: usize) -> Self {
        Self { calls_most, waiting_most: calls_most - calls_most / 4, ..Self::default() }
    }
}

impl Default for RouterSettings {
    fn default() -> Self {
        Self {
            cluster: None,
            attempt_timeout: Duration::from_secs(2),
            back_off_first: Duration::from_millis(10),
            back_off_most: Duration::from_millis(500),
            refresh_timeout: Duration::from_secs(2),
            refresh_pace: Duration::from_millis(10),
            watch_first: Duration::from_millis(100),
            watch_most: Duration::from_secs(5),
            doubt: Duration::from_secs(5),
            calls_most: 4096,
            waiting_most: 3072,
            connections_most: 1024,
        }
    }
}

/// The longest time that a call may be given; longer ones are cut to it.
pub const WITHIN_MOST: Duration = Duration::from_secs(60 * 60);

struct Shared {
    settings: RouterSettings,
    tables: Arc<table::Tables>,
    connections: Connections,
    metrics: Arc<RouterMetrics>,
    retrier: Retrier,
    keys: GeneratedKeys,
    _tasks: table::Tasks,
}

/// Routes calls to the owners of their agents' shards. Clones share everything. Dropping the last one ends the
/// background tasks.
#[derive(Clone)]
pub struct Router(Arc<Shared>);

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("settings", &self.0.settings).finish_non_exhaustive()
    }
}

impl Router {
    /// Creates a router that gets its table from the leader among `managers`, and calls executors through `dialer`. It
    /// begins to fetch the table at once, on the tokio runtime it is made on.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(managers: Managers, dialer: Arc<dyn ExecutorDialer>, settings: RouterSettings) -> Self {
        let metrics = Arc::new(RouterMetrics::default());
        let (tables, tasks) = table::start(managers, &settings, Arc::clone(&metrics));
        tables.refresh();
        let connections = Connections::new(dialer, settings.connections_most);
        let retrier = Retrier::new("calls under way in the router", &settings);
        let keys = GeneratedKeys::default();
        Self(Arc::new(Shared { settings, tables, connections, metrics, retrier, keys, _tasks: tasks }))
    }

    /// Where the table in use sends the calls of `agent`. `None` until the first table arrives.
    #[must_use]
    pub fn route(&self, agent: &AgentId) -> Option<Located> {
        self.0.tables.locate(agent)
    }

    /// The table in use, now and after each change. It is `None` until the first table arrives.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<RoutingTable>>> {
        self.0.tables.subscribe()
    }

    /// The table in use with its gateways and tunnel records, and how long ago a manager last sent it.
    #[must_use]
    pub fn routing(&self) -> Option<(Routing, Duration)> {
        self.0.tables.routing().map(|(routing, received)| (routing, received.elapsed()))
    }

    /// Asks for the table, and resolves when a manager has sent it, changed or not.
    pub(crate) async fn refreshed(&self) {
        let received = self.0.tables.received.notified();
        self.0.tables.refresh();
        received.await;
    }

    pub(crate) fn host(&self, id: ExecutorId) -> Arc<Host> {
        self.0.tables.hosts.get(id)
    }

    pub(crate) fn managers(&self) -> &Managers {
        &self.0.tables.managers
    }

    /// Whether the last request for a table found no leader.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.0.tables.lacks_leader()
    }

    /// Whether the table in use is a stale one, which a manager gave out before any leader had answered.
    pub(crate) fn has_stale_table(&self) -> bool {
        self.0.tables.is_stale()
    }

    pub(crate) fn cluster(&self) -> Option<ClusterName> {
        self.0.tables.cluster()
    }

    /// Makes this the router of the gateway that holds `tunnels`.
    pub(crate) fn use_tunnels(&self, tunnels: Arc<Registry>) {
        assert!(self.0.connections.tunnels.set(tunnels).is_ok(), "a router belongs to one gateway");
    }

    pub(crate) fn tunnels(&self) -> Option<&Arc<Registry>> {
        self.0.connections.tunnels.get()
    }

    /// Asks a manager for the table, and does not wait for it.
    pub(crate) fn refresh(&self) {
        self.0.tables.refresh();
    }

    /// Why no call can be routed yet; `None` once one can.
    #[must_use]
    pub fn not_ready(&self) -> Option<&'static str> {
        self.0.tables.not_ready()
    }

    /// Resolves when the managers keep refusing this router's join token or certificate.
    pub async fn rejected(&self) -> Refusal {
        let mut rejected = self.0.tables.rejected.subscribe();
        let refusal = rejected.wait_for(Option::is_some).await.ok().and_then(|refusal| refusal.clone());
        refusal.expect("the sender lives as long as the router")
    }

    /// Resolves, with the cause, when a refused certificate keeps the router from getting its first routing table.
    pub async fn certificate_refused(&self) -> CallError {
        let mut refused = self.0.tables.certificate_refused.subscribe();
        let error = refused.wait_for(|error| error.is_some() && self.routing().is_none()).await;
        error.ok().and_then(|error| error.clone()).expect("the sender lives as long as the router")
    }

    /// What this router counted.
    #[must_use]
    pub fn metrics(&self) -> &RouterMetrics {
        &self.0.metrics
    }

    /// Runs `invocation` on its agent, however often the shard moves meanwhile. `within` is the time limit, at most
    /// [`WITHIN_MOST`]. The invocation runs at most once: if it has no idempotency key, it is given one.
    ///
    /// # Errors
    /// [`RouterError::Refused`] as soon as an executor refuses for good, and [`RouterError::DeadlineExceeded`] when the
    /// time is up. Both say who was tried, how often, and what each answered.
    pub async fn call(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, RouterError> {
        self.call_with_key(invocation, within, &MayHaveRun::default()).await.outcome
    }

    /// As [`Router::call`], and also returns the idempotency key that was used. `doubt` tells a caller that stops waiting
    /// whether the call may have run.
    pub(crate) async fn call_with_key(
        &self,
        mut invocation: Invocation,
        within: Duration,
        doubt: &MayHaveRun,
    ) -> KeyedOutcome {
        let mut generated = None;
        let key = invocation.idempotency_key.get_or_insert_with(|| {
            let key = generated.insert(self.0.keys.take());
            key.text(&invocation.agent)
        });
        let key = key.clone();

        let mut call = AgentCall::new(&self.0, Request::Invoke(invocation), doubt);
        let outcome = run_counted(&self.0.metrics, &mut call, within).await;

        // An attempt without an answer may still arrive. The error of a call that ran out of time shows its key.
        let may_be_repeated =
            call.has_unanswered_attempt() || matches!(outcome, Err(RouterError::DeadlineExceeded { .. }));
        if !may_be_repeated && let Some(generated) = generated {
            self.0.keys.spend(generated);
        }
        KeyedOutcome { key, outcome }
    }

    /// Deletes `agent`, wherever it lives. Deleting an agent that does not exist succeeds, so the router and the caller
    /// may repeat a deletion. But if somebody has called the agent in between, the repeat deletes its new state too.
    ///
    /// # Errors
    /// As [`Router::call`].
    pub async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, RouterError> {
        send(self, Request::Delete(agent), within, &MayHaveRun::default()).await.map(deleted)
    }
}

/// Routes an invocation or a deletion, and counts it in the router's metrics.
///
/// # Errors
/// As [`Router::call`].
pub async fn send(
    router: &Router,
    request: Request,
    within: Duration,
    doubt: &MayHaveRun,
) -> Result<InvocationAnswer, RouterError> {
    run_counted(&router.0.metrics, &mut AgentCall::new(&router.0, request, doubt), within).await
}

/// How an invocation has ended, and its idempotency key.
pub(crate) struct KeyedOutcome {
    /// A generated key may be shown to the caller only if the call may have run, or ran out of time. In any other case,
    /// stores may forget it.
    pub key: String,
    pub outcome: Result<InvocationAnswer, RouterError>,
}

async fn run_counted(
    metrics: &RouterMetrics,
    call: &mut AgentCall<'_>,
    within: Duration,
) -> Result<InvocationAnswer, RouterError> {
    let mut counted = Counted { metrics, began: Instant::now(), outcome: "abandoned" };
    let ended = call.run(within.min(WITHIN_MOST)).await;
    counted.outcome = ended_as(&ended);
    ended
}

/// Records a call in the metrics on drop, so that a call whose caller has gone is counted too.
struct Counted<'a> {
    metrics: &'a RouterMetrics,
    began: Instant,
    outcome: &'static str,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.metrics.ended(self.outcome, self.began.elapsed().as_secs_f64());
    }
}

/// The `outcome` label of a finished call in the metrics.
fn ended_as(ended: &Result<InvocationAnswer, RouterError>) -> &'static str {
    match ended {
        Ok(answer) if answer.replayed => "replayed",
        Ok(_) => "answered",
        Err(error) if error.is_quota_exhausted() => "quota_exhausted",
        Err(RouterError::DeadlineExceeded { .. }) => "deadline",
        Err(RouterError::Refused { refusal, .. }) => match refusal.class() {
            Class::Rejected => "rejected",
            Class::Retry | Class::Fatal => "refused",
        },
    }
}

/// The router offers the interface of a single executor. A gateway serves that interface to its callers.
#[async_trait]
impl Invoker for Router {
    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        self.call(invocation, within).await.map_err(error::for_caller)
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        Router::delete(self, agent, within).await.map_err(error::for_caller)
    }
}
