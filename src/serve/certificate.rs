//! Checks that a process's certificate suits its role, at a start and for `config check`. Also exports the metric that
//! says when certificates expire.

use crate::cli::Failure;
use leasehold_actors::expiry::register_metric;
use leasehold_config::{ExecutorConfig, Leadership, StandbyGrpc, Tunnels};
use leasehold_credentials::{File, expiry};
use leasehold_rpc::security::{DialledBy, Security};
use prometheus_client::registry::Registry;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How often a store's certificate is read for the metric.
const READ_EVERY: Duration = Duration::from_secs(10);

/// Replaces the port, which may be 0, so that an `Address` can be made. Any port will do: a certificate names none.
fn with_any_port(listen: SocketAddr) -> SocketAddr {
    SocketAddr::new(listen.ip(), 1)
}

/// Checks a manager's certificate. It is checked against the manager's own address only with `standby_grpc = redirect`,
/// because standbys then send members to that address. Otherwise it is not known which address members dial.
pub(crate) fn check_manager(
    security: &Security,
    leadership: Option<&Leadership>,
    listen: SocketAddr,
) -> Result<(), Failure> {
    let redirecting = leadership.filter(|leadership| leadership.standby_grpc == StandbyGrpc::Redirect);
    let address = redirecting.and_then(|leadership| leadership.reached_at(with_any_port(listen)).ok());
    Ok(security.require(DialledBy::Members(address))?)
}

/// Checks an executor's certificate. An executor behind a tunnel needs none, because nobody dials it.
pub(crate) fn check_executor(security: &Security, config: &ExecutorConfig) -> Result<(), Failure> {
    if config.uplink.is_some() {
        return Ok(());
    }
    let address = config.executor.resolve(with_any_port(config.listen.grpc)).ok().map(|(_, address)| address);
    Ok(security.require(DialledBy::Members(address))?)
}

/// Checks a gateway's certificate. Members dial a gateway only if it accepts tunnels.
pub(crate) fn check_gateway(security: &Security, tunnels: Option<&Tunnels>) -> Result<(), Failure> {
    let dialled_by = match tunnels {
        Some(tunnels) => DialledBy::Members(Some(tunnels.address.clone())),
        None => DialledBy::Callers,
    };
    Ok(security.require(dialled_by)?)
}

/// Registers the metric of when the process's certificates expire. `for_store` is its client certificate for its store.
pub(super) fn register_expiry(registry: &mut Registry, security: &Security, for_store: Option<File>) {
    let security = security.clone();
    let (sender, store_expiry) = watch::channel(None);
    register_metric(registry, move || security.expiries().into_iter().chain(*store_expiry.borrow()).collect());

    let Some(file) = for_store else { return };
    tokio::spawn(async move {
        loop {
            let file = file.clone();
            let read = tokio::task::spawn_blocking(move || Some((file.key, expiry(&file.read().ok()?)?)));
            // If the file is invalid, the metric keeps the last expiry date. The store's client reports the invalid
            // file.
            if let Ok(found @ Some(_)) = read.await {
                sender.send_replace(found);
            }
            if timeout(READ_EVERY, sender.closed()).await.is_ok() {
                return;
            }
        }
    });
}
