//! What each role demands of its certificate, for a start and for `config check`, and the metric of its expiry.

use crate::cli::Failure;
use leasehold_actors::expiry::register_metric;
use leasehold_config::{ExecutorConfig, Leadership, StandbyGrpc, Tunnels, Uplink};
use leasehold_credentials::{File, expiry};
use leasehold_rpc::security::{DialledBy, Security};
use prometheus_client::registry::Registry;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How often a store's certificate is read for the metric.
const READ_EVERY: Duration = Duration::from_secs(10);

/// Port 0 makes no address, and a certificate names no port.
fn with_any_port(listen: SocketAddr) -> SocketAddr {
    SocketAddr::new(listen.ip(), 1)
}

/// A manager knows what members dial only if standbys redirect them to its address.
pub(crate) fn check_manager(
    security: &Security,
    leadership: Option<&Leadership>,
    listen: SocketAddr,
) -> Result<(), Failure> {
    let redirecting = leadership.filter(|leadership| leadership.standby_grpc == StandbyGrpc::Redirect);
    let address = redirecting.and_then(|leadership| leadership.reached_at(with_any_port(listen)).ok());
    Ok(security.require(DialledBy::Members(address))?)
}

/// Nobody dials an executor behind a tunnel.
pub(crate) fn check_executor(
    security: &Security,
    config: &ExecutorConfig,
    uplink: Option<&Uplink>,
) -> Result<(), Failure> {
    if uplink.is_some() {
        return Ok(());
    }
    let address = config.executor.resolve(with_any_port(config.listen.grpc)).ok().map(|(_, address)| address);
    Ok(security.require(DialledBy::Members(address))?)
}

/// Members dial a gateway only for its tunnels.
pub(crate) fn check_gateway(security: &Security, tunnels: Option<&Tunnels>) -> Result<(), Failure> {
    Ok(security.require(tunnels.map_or(DialledBy::Callers, |it| DialledBy::Members(Some(it.address.clone()))))?)
}

/// Shows when the process's certificates expire. `for_store` is the one that it shows to its store.
pub(super) fn register_expiry(registry: &mut Registry, security: &Security, for_store: Option<File>) {
    let (security, (sender, of_store)) = (security.clone(), watch::channel(None));
    register_metric(registry, move || security.expiries().into_iter().chain(*of_store.borrow()).collect());
    let Some(file) = for_store else { return };
    tokio::spawn(async move {
        loop {
            let file = file.clone();
            let read = tokio::task::spawn_blocking(move || Some((file.key, expiry(&file.read().ok()?)?)));
            // An invalid file keeps the last date. The store's client reports it.
            if let Ok(found @ Some(_)) = read.await {
                sender.send_replace(found);
            }
            if timeout(READ_EVERY, sender.closed()).await.is_ok() {
                return;
            }
        }
    });
}
