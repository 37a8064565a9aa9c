//! Sends HTTP requests to the Leasehold middleware of a key's owner.
//!
//! The submodules choose the owner, connect to it and interpret its answer. A gateway forwards requests with them.
//! [`Direct`] offers the same to any other process, so that it can reach owners without a gateway.

pub(crate) mod hop;
pub(crate) mod owners;
mod probe;
pub(crate) mod services;
pub(crate) mod verdict;

pub use services::{KeptConnection, Reuse};

use crate::retry::{Deadline, Target};
use crate::router::policy::Outcome;
use crate::router::{Router, RouterSettings};
use futures::FutureExt;
use hop::{Destination, FAILURE, Hops};
use http::{Request, Response};
use leasehold_model::error::CallError;
use leasehold_model::message::{Owner, Route};
use leasehold_model::{Address, ClusterName, ExecutorId};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::middleware::MEMBER;
use leasehold_rpc::tunnel::Body;
use owners::Owners;
use services::Services;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// The routing table of one process, and its connections to owners.
pub struct Direct {
    router: Router,
    hops: Hops,
}

/// The routing of one request across its attempts: whom it was last sent to, and whom it must avoid.
pub struct Course<'a> {
    direct: &'a Direct,
    key: &'a str,
    /// Whether an attempt may go to the executor that is handing the shard over.
    takes_leaving: bool,
    /// The executor that was chosen for the last attempt.
    owner: Option<ExecutorId>,
    /// The last executor that lapsed or crashed during an attempt, and when that was noticed.
    failed: Option<(ExecutorId, Instant)>,
}

/// The executor that an attempt is for.
#[derive(Clone)]
pub struct Chosen(Destination);

impl Chosen {
    /// The executor's id.
    #[must_use]
    pub const fn executor(&self) -> ExecutorId {
        self.0.owner.executor
    }

    /// Where the executor is reached.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.0.owner.address
    }
}

impl Direct {
    /// Creates a client that gets its routing table from `managers`. The dialer `gateways` reaches the gateways that
    /// hold tunnels. The dialer `services` reaches the executors that have no tunnel.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(cluster: ClusterName, managers: Managers, gateways: Dialer, services: Dialer) -> Self {
        let no_agents = |_: &Address| Err(CallError::unreachable("this process calls no agents"));
        let settings = RouterSettings { cluster: Some(cluster), ..RouterSettings::default() };
        let router = Router::new(managers, Arc::new(no_agents), settings);
        let callers = gateways.security().clone();

        let hops = Hops::new(router.clone(), gateways, callers, Some(Services::new(services, false)));
        Self { router, hops }
    }

    /// Sends one attempt, and returns the executor's answer whatever its status. It has no deadline.
    ///
    /// `request` builds the request. It is not called if connecting to the executor fails.
    ///
    /// # Errors
    /// The outcome of an attempt that the chosen executor did not answer.
    pub async fn send(
        &self,
        Chosen(to): &Chosen,
        reuse: Reuse<'_>,
        request: impl Fn() -> Result<Request<Body>, Outcome>,
    ) -> Result<Response<Body>, Outcome> {
        let is_kept = matches!(reuse, Reuse::Kept(kept) if kept.leads_to(to.owner.executor));
        let mut answer = self.exchange(to, reuse, &request).await;
        // A server may close a connection at any time, so the loss of a kept one says nothing about the executor.
        if is_kept && answer.is_err() {
            answer = self.exchange(to, reuse, &request).await;
        }
        let response = answer?;

        if response.headers().contains_key(FAILURE) {
            return Err(Outcome::unreachable(format!(
                "the gateway of {} answered {}",
                to.owner.name,
                response.status()
            )));
        }
        if verdict::of(&response, to, None) == Some(verdict::Verdict::Stranger) {
            let Owner { name, address, .. } = &to.owner;
            return Err(Outcome::unreachable(format!("another process than {name} answers at {address}")));
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        to: &Destination,
        reuse: Reuse<'_>,
        request: impl Fn() -> Result<Request<Body>, Outcome>,
    ) -> Result<Response<Body>, Outcome> {
        let way = self.hops.open(to, reuse).await?;
        let mut request = request()?;
        request.headers_mut().insert(MEMBER, to.host.member.clone());
        Ok(self.hops.send(to, way, request).await?)
    }

    /// Begins a request for `key`. During a hand-over of the key's shard, `takes_leaving` sends the request to the old
    /// owner. Without it, the request must wait for the new owner.
    #[must_use]
    pub const fn course<'a>(&'a self, key: &'a str, takes_leaving: bool) -> Course<'a> {
        Course { direct: self, key, takes_leaving, owner: None, failed: None }
    }
}

impl Course<'_> {
    fn owners(&self) -> Option<Owners> {
        let (routing, _) = self.direct.router.routing()?;
        Owners::new(routing, true)
    }

    /// Where the next attempt goes, or why none can be made now.
    pub fn locate(&mut self) -> (Target, Result<Chosen, Outcome>) {
        let router = &self.direct.router;
        let Some(owners) = self.owners() else {
            let why = router.not_ready().unwrap_or("this process has no routing table yet");
            return (Target::default(), Err(Outcome::unreachable(why)));
        };

        let shard = owners.shard_of(self.key);
        let owner = match owners.leaving(shard) {
            Some(leaving) if self.takes_leaving => Ok(leaving),
            Some(_) | None => owners.of(shard),
        };
        self.owner = owner.as_ref().ok().map(|owner| owner.executor);
        let to = owner.and_then(|owner| owners.destination(router, owner, self.failed));

        let owner = to.as_ref().ok().map(|to| to.owner.clone());
        let target = Target { shard: Some(shard), owner, may_burst: owners.routing.table.owners.len() == 1 };
        (target, to.map(Chosen).map_err(Into::into))
    }

    /// Awaits `exchange`, which sends the request and reads the answer. Gives up if the deadline passes or the executor
    /// fails. While the request is still unsent, it also gives up if the shard gets another owner.
    ///
    /// `is_sent` decides the race between sending and giving up. `exchange` must set it to `true` before it sends, and
    /// must not send if this function has set it to `false` first.
    ///
    /// # Errors
    /// The outcome of an attempt that got no answer.
    pub async fn attempt<T>(
        &mut self,
        (Chosen(to), deadline): (&Chosen, &Deadline),
        is_sent: &OnceLock<bool>,
        exchange: impl Future<Output = Result<T, Outcome>>,
    ) -> Result<T, Outcome> {
        let name = &to.owner.name;
        let was_sent = || *is_sent.get_or_init(|| false);
        let exchange = pin!(exchange);

        let ended = tokio::select! {
            biased;
            ended = deadline.limit(exchange) => ended,
            () = to.failed() => None,
            false = self.rerouted().map(|()| was_sent()) => {
                Some(Err(Outcome::unreachable(format!("{name} lost the shard before it was reached"))))
            }
        };
        if let Some(ended) = ended {
            return ended;
        }

        let why = if to.has_failed() {
            self.failed = Some((to.owner.executor, Instant::now()));
            format!("{name} lapsed or crashed before it answered")
        } else {
            format!("{name} did not answer within {:?}", deadline.within())
        };
        Err(if was_sent() { Outcome::Unknown(why) } else { Outcome::unreachable(why) })
    }

    /// Whether the table names no executor at all.
    #[must_use]
    pub fn finds_nobody(&self) -> bool {
        self.owners().is_some_and(|owners| owners.routing.table.owners.is_empty())
    }

    /// Whether the table gives no shard to any executor.
    #[must_use]
    pub fn finds_no_routes(&self) -> bool {
        self.owners().is_some_and(|owners| owners.routing.table.routes.iter().all(|it| *it == Route::Unassigned))
    }

    /// Asks a manager for the table, and does not wait for it.
    pub fn refresh(&self) {
        self.direct.router.refresh();
    }

    /// Resolves once the table names an owner of the key other than the one that was chosen last.
    pub async fn rerouted(&self) {
        let mut tables = self.direct.router.subscribe();
        let has_new_owner =
            |owners: Owners| owners.of(owners.shard_of(self.key)).is_ok_and(|it| Some(it.executor) != self.owner);
        while !self.owners().is_some_and(has_new_owner) {
            tables.changed().await.expect("the sender lives as long as the router");
        }
    }
}
