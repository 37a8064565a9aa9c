//! A gateway process that holds tunnels, and the executors' ends of them.

use super::{Machine, Site, callers, told};
use crate::cluster::GATEWAYS;
use crate::net::{self, address, dialer};
use crate::world::lock;
use futures::StreamExt;
use leasehold_agents::front::ExecutorFront;
use leasehold_gateway::router::Router;
use leasehold_gateway::tunnels::{Identity, Parts, Settings, Tunnels};
use leasehold_model::{Address, membership};
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, ExecutorServer};
use leasehold_rpc::tunnel::{Carrier, Timing, TunnelClient, TunnelLife};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const HALF: Duration = Duration::from_millis(500);

/// No departure is purged within a run, so a cluster at rest writes nothing.
pub const MEMBERSHIP: membership::Settings = membership::Settings {
    heartbeat: HALF,
    liveness: Duration::from_secs(3),
    reconnect_grace: Duration::from_secs(60),
};

const TIMING: Timing = Timing {
    ping_interval: HALF,
    check_deadline: Duration::from_millis(250),
    step_deadline: HALF,
    first_pause: Duration::from_millis(100),
    longest_pause: Duration::from_secs(1),
    stable_after: Duration::from_secs(2),
};

/// Serves until it is told to stop; then it waits for its machine to take it away.
pub async fn run(site: Site, machine: Arc<Machine>) {
    let dial = |address: &Address| Ok(Arc::new(ExecutorClient::new(dialer().dial(address))) as Arc<dyn Invoker>);
    let parts = Parts {
        identity: Identity::random(address(&machine.host)),
        settings: Settings { timing: TIMING, stop_deadline: 4 * HALF, grace: HALF, ..Settings::default() },
        router: Router::new(callers::managers(&site), Arc::new(dial), callers::settings()),
        managers: callers::managers(&site),
        carrier: Carrier::new(dialer(), site.managers.iter().map(|host| address(host)).collect::<Vec<_>>()),
        access: Access::new(Role::Gateway, &Security::default()),
    };
    let incoming = net::listen().await.expect("nobody else listens on this machine");
    let mut tunnels = Tunnels::start(parts, incoming.map(|io| (io.expect("a simulated listener accepts"), None)));
    told(machine.orders.subscribe(), |orders| orders.stop).await;
    tunnels.stop(async {}).await;
    site.world.says_ended(&machine.host, "stopped".to_owned());
    std::future::pending::<()>().await;
}

/// Serves the executor on `host` through a tunnel.
pub fn dial_out(
    site: &Site,
    host: &str,
    lives: watch::Receiver<Option<TunnelLife>>,
    front: &Arc<ExecutorFront>,
) -> impl Future<Output = ()> + use<> {
    let client = TunnelClient::new(dialer(), GATEWAYS.map(address), rand::random()).timing(TIMING);
    lock(&site.world.tunnels).insert(host.to_owned(), client.status());
    client.run(lives, ExecutorServer::new(front.clone(), front.clone()).limits(net::limits()).tunnel_service())
}
