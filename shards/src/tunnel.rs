//! Serves a service's HTTP routes through a tunnel, for a process that nobody can dial.
//!
//! A tunnel is a connection that this process opens to a gateway, and over which the gateway sends it requests.
//! `leasehold_rpc::tunnel` runs it. This module starts it, and waits for it to open and to close.

use crate::member::Member;
use crate::{Error, lock};
use leasehold_actors::holder::tunnel::register_metrics;
use leasehold_rpc::tunnel::{TunnelClient, TunnelLife, TunnelService};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Runs `client` on the service's runtime, so that no request delays a renewal, and waits for its first tunnel.
pub(crate) async fn open(
    member: &Member,
    client: TunnelClient,
    lives: watch::Receiver<Option<TunnelLife>>,
    service: TunnelService,
    within: Duration,
) -> Result<(), Error> {
    let mut status = member.tunnel.get_or_init(|| client.status()).clone();
    register_metrics(&mut lock(&member.metrics), status.clone());
    tokio::spawn(client.run(lives, service));

    let opened = timeout(within, async { status.wait_for(|status| status.opened > 0).await.is_ok() }).await;
    match opened {
        Ok(true) => Ok(()),
        // The client has ended without a tunnel, because the process is leaving the cluster.
        Ok(false) => member.left.wait().await.clone(),
        Err(_) => {
            let why = status.borrow().last_error.clone().unwrap_or_else(|| "none answered".to_owned());
            Err(Error::Unreachable(format!("no gateway accepted a tunnel within {within:?}: {why}")))
        }
    }
}

/// Waits until the last answers are sent and the tunnel is closed, if there is one.
pub(crate) async fn closed(member: &Member) {
    if let Some(mut status) = member.tunnel.get().cloned() {
        // The channel closes when the tunnel's client has ended.
        while status.changed().await.is_ok() {}
    }
}
