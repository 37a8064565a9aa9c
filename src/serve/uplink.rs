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
    /// The addresses that the lease holder dials to find the leader.
    pub(super) addresses: Vec<Address>,
    /// The executor's current registration, which a tunnel must follow.
    pub(super) life: CurrentLife,
    /// Makes the identity for each new registration.
    pub(super) mint: fn() -> Life,
}

/// A tunnel client that has nothing to serve yet.
pub(super) struct PendingTunnel {
    client: TunnelClient,
    lives: watch::Receiver<Option<TunnelLife>>,
}

/// The name and the address under which the executor registers.
///
/// Behind a tunnel, the default name comes from the host's name, because behind NAT many executors have the same
/// address.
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
    let name = match &identity.name {
        Some(name) => name.clone(),
        None => of_host()?,
    };
    Ok((name, uplink.gateways[0].clone()))
}

/// Prepares the executor's connection to the managers, and its tunnel if it has an `uplink`. Nothing is dialled yet.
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
    // The shuffle spreads executors with the same configuration over the gateways.
    gateways.shuffle(&mut rand::rng());
    let client = TunnelClient::new(dialer.clone(), gateways.clone(), rand::random());

    let (dialer, addresses) = if !uplink.via {
        (dialer, managers)
    } else if uplink.managers_named {
        // The gateways carry the connection, and it may go only to the managers that the configuration names.
        (dialer.via(gateways, managers.clone()), managers)
    } else {
        (dialer.via(gateways.clone(), []), gateways)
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
        let status = self.client.status();
        let shutdown = servers.shutdown();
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
