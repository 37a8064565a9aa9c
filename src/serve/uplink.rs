//! How an executor process reaches the managers, and how callers reach it: directly, or through gateways.

use super::servers::Servers;
use crate::cli::{Exit, Failure};
use leasehold_actors::holder::message::CurrentLife;
use leasehold_actors::holder::tunnel::register_metrics;
use leasehold_actors::lease_key::{fresh_follower, fresh_life};
use leasehold_config::{Identity, Uplink};
use leasehold_model::holder::Life;
use leasehold_model::{Address, ExecutorName, InvalidValue};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::tunnel::{Proxy, TunnelClient, TunnelLife, TunnelService, TunnelStatus};
use prometheus_client::registry::Registry;
use rand::seq::SliceRandom;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

/// How long a tunnel may stay open after the servers were told to stop.
const GRACE: Duration = Duration::from_secs(5);

/// How the lease holder registers.
pub(super) struct ManagerLink {
    pub(super) dialer: Dialer,
    /// What it dials to find the leader.
    pub(super) addresses: Vec<Address>,
    pub(super) life: CurrentLife,
    pub(super) mint: fn() -> Life,
}

/// A tunnel client that has nothing to serve yet.
pub(super) struct PendingTunnel {
    client: TunnelClient,
    lives: watch::Receiver<Option<TunnelLife>>,
}

/// The name and address to register. Behind NAT many executors are bound to the same address, so it cannot name them.
pub(super) fn resolve(
    identity: &Identity,
    uplink: Option<&Uplink>,
    grpc: SocketAddr,
) -> Result<(ExecutorName, Address), InvalidValue> {
    let Some(uplink) = uplink else { return identity.resolve(grpc) };
    let of_host = || {
        let name = format!("{}-{}", rustix::system::uname().nodename().to_string_lossy(), grpc.port());
        ExecutorName::new(name).map_err(|error| error.within("executor"))
    };
    Ok((identity.name.clone().map_or_else(of_host, Ok)?, uplink.gateways[0].clone()))
}

/// The executor's connections. Nothing is dialled yet.
pub(super) fn prepare(
    identity: &Identity,
    uplink: Option<&Uplink>,
    dialer: Dialer,
) -> Result<(ManagerLink, Option<PendingTunnel>), Failure> {
    let managers = identity.managers.clone();
    let Some(uplink) = uplink else {
        return Ok((ManagerLink { dialer, addresses: managers, life: CurrentLife::default(), mint: fresh_life }, None));
    };
    let proxy = if uplink.proxy_from_env { Proxy::from_env() } else { Ok(None) };
    let dialer = dialer.proxy(proxy.map_err(|error| Failure::new(Exit::BadConfiguration, error.to_string()))?);
    let mut gateways = uplink.gateways.clone();
    // Executors with the same configuration spread over the gateways.
    gateways.shuffle(&mut rand::rng());
    let client = TunnelClient::new(dialer.clone(), gateways.clone(), rand::random());
    let (dialer, addresses) = match (uplink.via, uplink.managers_named) {
        (false, _) => (dialer, managers),
        (true, true) => (dialer.via(gateways, managers.clone()), managers),
        (true, false) => (dialer.via(gateways.clone(), []), gateways),
    };
    let (life, lives) = CurrentLife::tunnelled();
    Ok((ManagerLink { dialer, addresses, life, mint: fresh_follower }, Some(PendingTunnel { client, lives })))
}

impl PendingTunnel {
    /// Serves `service` as one of `servers`, until the lease holder ends.
    pub(super) fn serve(
        self,
        service: TunnelService,
        servers: &mut Servers,
        registry: &mut Registry,
    ) -> watch::Receiver<TunnelStatus> {
        let (status, shutdown) = (self.client.status(), servers.shutdown());
        register_metrics(registry, status.clone());
        servers.spawn(async move {
            tokio::select! {
                () = self.client.run(self.lives, service) => {}
                () = async { shutdown.await; tokio::time::sleep(GRACE).await } => {}
            }
        });
        status
    }
}
