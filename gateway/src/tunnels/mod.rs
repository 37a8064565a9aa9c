//! A gateway that holds tunnels for executors that nobody can dial.
//! `docs/ownership/tunnels.md` describes it for operators.
//!
//! Such an executor connects to the gateway's tunnel port, and calls then travel the other way over that connection.
//! The gateway joins the cluster and reports its tunnels to the leader, so that other gateways relay their calls here.
//!
//! ```text
//! executor ─▶ listener ─▶ session ─▶ registry ◀── this gateway's router, and other routers through the listener
//!                            └─ "opened", "ended" ─▶ driver (member) ─▶ manager
//! ```
//!
//! The network and the random identity are arguments, and the only clock is tokio's, so a simulation can run all of it.

mod address;
mod driver;
mod listener;
mod member;
mod metrics;
mod session;
#[cfg(test)]
mod tests;

use crate::forward::Forwarder;
use crate::router::Router;
use crate::router::tunnels::Registry;
use driver::Driver;
use futures::Stream;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_model::membership::{GatewayId, Join, MAX_NOTICES, Members, Notice, Secret};
use leasehold_model::message::LeaseKey;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::security::peer::PeerCredential;
use leasehold_rpc::server::Access;
use leasehold_rpc::tunnel::{Carrier, Rejection, Timing};
use member::Status;
use metrics::Metrics;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::warn;

/// The bounds of a gateway's tunnels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The most tunnels at once: 10,000 by default.
    pub tunnels: u32,
    /// The most connections at once that were not upgraded: 4,096 by default.
    pub connections: u32,
    /// How long the first join may take: 30 s by default.
    pub join_deadline: Duration,
    /// How long a stop may take, not counting the waits for running calls: 5 s by default. Four fifths of it are for
    /// the executors to move to other gateways. The rest is for deregistering, and for sending the last answers.
    pub stop_deadline: Duration,
    /// How long a stop also waits for running calls: 15 s by default.
    pub grace: Duration,
    /// The pings of each tunnel.
    pub timing: Timing,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tunnels: 10_000,
            connections: 4096,
            join_deadline: Duration::from_secs(30),
            stop_deadline: Duration::from_secs(5),
            grace: Duration::from_secs(15),
            timing: Timing::default(),
        }
    }
}

/// The identity of one gateway process.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The address at which other gateways reach its tunnel port.
    pub address: Address,
    /// Its id.
    pub gateway: GatewayId,
    /// The secret by which managers recognize it.
    pub key: Secret,
    /// The credential by which other gateways recognize it.
    pub credential: PeerCredential,
}

impl Identity {
    /// Creates the identity of a new gateway process at `address`, with a random id and random secrets.
    #[must_use]
    pub fn random(address: Address) -> Self {
        let key = LeaseKey(rand::random());
        let credential = PeerCredential::new(&LeaseKey(rand::random()));
        Self { address, gateway: GatewayId(uuid::Uuid::new_v4()), key, credential }
    }
}

/// What [`Tunnels`] is made of.
pub struct Parts {
    /// The gateway's identity.
    pub identity: Identity,
    /// The bounds of its tunnels.
    pub settings: Settings,
    /// The gateway's router. It supplies the table, and calls through these tunnels from now on.
    pub router: Router,
    /// The client for joins and heartbeats. Its deadline must be well below `membership.liveness`.
    pub managers: Managers,
    /// Carries executors' connections to the managers.
    pub carrier: Carrier,
    /// The gateway's TLS and tokens.
    pub access: Access,
}

/// The steps of a gateway's life, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Serving,
    /// The port is closed, and the executors are asked to move.
    Leaving,
    /// No call is accepted. Each tunnel closes after its last call.
    Draining,
    /// The gateway ends its membership.
    Deregistering,
    /// Every task ends.
    Stopped,
}

struct Shared {
    gateway: GatewayId,
    settings: Settings,
    router: Router,
    registry: Arc<Registry>,
    carrier: Carrier,
    access: Access,
    /// One permit for each tunnel that may be open.
    slots: Arc<Semaphore>,
    /// One permit for each connection that may be open without an upgrade.
    connections: Arc<Semaphore>,
    notices: mpsc::Sender<Notice>,
    status: watch::Sender<Status>,
    stage: watch::Sender<Stage>,
    metrics: Metrics,
    forwarder: OnceLock<Arc<Forwarder>>,
}

impl Shared {
    fn members(&self) -> Arc<Members> {
        self.router.routing().map(|(routing, _)| routing.members).unwrap_or_default()
    }

    /// Whether another gateway could take this one's tunnels.
    fn has_peer(&self) -> bool {
        self.members().gateways.iter().any(|(id, gateway)| *id != self.gateway && !gateway.leaving)
    }

    fn check_serving(&self) -> Result<(), Rejection> {
        if *self.stage.borrow() == Stage::Serving { Ok(()) } else { Err(Rejection::Leaving) }
    }

    /// Resolves once the gateway is at `stage` or past it.
    fn reached(&self, stage: Stage) -> impl Future<Output = ()> + Send + use<> {
        let mut stages = self.stage.subscribe();
        // An error means that the gateway is gone, which is past every stage.
        async move { drop(stages.wait_for(|current| *current >= stage).await) }
    }

    /// Runs `task` until the gateway has stopped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let task = Box::pin(task);
        let stopped = self.reached(Stage::Stopped);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stopped => {}
                () = task => {}
            }
        })
    }
}

/// A gateway's membership, its listener and its tunnels. Dropping it cuts them all at once.
pub struct Tunnels {
    shared: Arc<Shared>,
    started: Instant,
    /// The task that keeps the membership. `None` once a stop has begun.
    driver: Option<JoinHandle<()>>,
}

impl Tunnels {
    /// Joins the cluster in the background and serves `incoming`: connections, each with its remote address if known.
    ///
    /// # Panics
    /// Outside a tokio runtime, or if the router has tunnels already.
    #[must_use]
    pub fn start<T>(parts: Parts, incoming: impl Stream<Item = (T, Option<SocketAddr>)> + Send + 'static) -> Self
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let Parts { identity, settings, router, managers, carrier, access } = parts;
        let Identity { address, gateway, key, credential } = identity;
        let join = Join { cluster: None, gateway, address: address.clone(), key, peer_hash: credential.hash() };

        let registry = Arc::new(Registry::new(address, credential));
        router.use_tunnels(Arc::clone(&registry));

        let (notices, noticed) = mpsc::channel(MAX_NOTICES);
        let shared = Arc::new(Shared {
            gateway,
            settings,
            router,
            registry,
            carrier,
            access,
            slots: Arc::new(Semaphore::new(settings.tunnels as usize)),
            connections: Arc::new(Semaphore::new(settings.connections as usize)),
            notices,
            status: watch::Sender::new(Status::Joining(None)),
            stage: watch::Sender::new(Stage::Serving),
            metrics: Metrics::default(),
            forwarder: OnceLock::new(),
        });

        let driver = shared.spawn(Driver { shared: Arc::clone(&shared), managers, join }.run(noticed));
        shared.spawn(listener::accept(Arc::clone(&shared), incoming));
        Self { shared, started: Instant::now(), driver: Some(driver) }
    }

    /// Lets the tunnel port forward requests with `Leasehold-Key`, from callers and other gateways.
    /// Later calls do nothing.
    pub fn set_forwarder(&self, forwarder: Arc<Forwarder>) {
        self.shared.forwarder.get_or_init(|| forwarder);
    }

    /// Waits until the gateway has first joined the cluster.
    ///
    /// It also succeeds if no leader answers but a manager has supplied its last routing table. The gateway then uses
    /// that table, and joins later.
    ///
    /// # Errors
    /// The last attempt's error, once [`Settings::join_deadline`] has passed.
    pub async fn joined(&self) -> Result<(), CallError> {
        let mut status = self.shared.status.subscribe();
        let joined = status.wait_for(|status| !matches!(status, Status::Joining(_)));
        // The status is read again below, whether or not the wait timed out.
        drop(timeout_at(self.started + self.shared.settings.join_deadline, joined).await);
        let Status::Joining(error) = status.borrow().clone() else { return Ok(()) };
        Err(error.unwrap_or_else(|| CallError::unreachable("no manager has answered")))
    }

    /// Resolves with an error message if another gateway answers at this gateway's address. This gateway must then
    /// stop.
    pub async fn address_taken(&self, dialer: &Dialer) -> String {
        let other = address::taken(&self.shared, dialer).await;
        let address = &self.shared.registry.address;
        format!(
            "tunnels.address: {address} leads to another gateway ({other}); give each its own address, not a load balancer's"
        )
    }

    /// A probe that says why the gateway is not ready, if it is not.
    pub fn readiness(&self) -> impl Fn() -> Option<&'static str> + Send + Sync + use<> {
        let status = self.shared.status.subscribe();
        move || matches!(*status.borrow(), Status::Joining(_)).then_some("the gateway has not joined the cluster yet")
    }

    /// Adds the metrics named `tunnels_…`.
    pub fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry) {
        self.shared.metrics.register(registry, Arc::clone(&self.shared.registry));
    }

    /// Moves the executors to other gateways, lets running calls end, and deregisters. A second stop
    /// only awaits `callers`.
    ///
    /// The future `callers` closes the gateway's other ports, and must limit its own time. The tunnels
    /// serve until it resolves.
    pub async fn stop(&mut self, callers: impl Future<Output = ()>) {
        let Some(driver) = self.driver.take() else { return callers.await };
        let shared = &self.shared;
        let Settings { tunnels, connections, stop_deadline, grace, .. } = shared.settings;
        let last_step = stop_deadline / 5;
        let moved_by = Instant::now() + (stop_deadline - last_step);

        shared.stage.send_replace(Stage::Leaving);
        // A tunnel leaves the registry when the routing table shows a newer tunnel of its executor.
        let moved = async {
            if shared.has_peer() && timeout_at(moved_by, shared.registry.emptied()).await.is_err() {
                warn!(executors = shared.registry.count(), "some executors found no other gateway in time");
            }
        };
        tokio::join!(moved, callers);

        shared.stage.send_replace(Stage::Draining);
        // All permits are free once every tunnel has closed.
        if timeout_at(moved_by + grace, shared.slots.acquire_many(tunnels)).await.is_err() {
            warn!(?grace, "calls outlasted tunnels.grace; their tunnels are cut");
        }

        shared.stage.send_replace(Stage::Deregistering);
        // The last answers may still be on their way to other routers.
        let flushed = timeout(last_step, shared.connections.acquire_many(connections));
        let (deregistered, _) = tokio::join!(timeout(last_step, driver), flushed);
        if deregistered.is_err() {
            warn!("the gateway could not deregister in time; the manager will reap it");
        }
        shared.stage.send_replace(Stage::Stopped);
    }
}

impl Drop for Tunnels {
    fn drop(&mut self) {
        self.shared.stage.send_replace(Stage::Stopped);
    }
}
