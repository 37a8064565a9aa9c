//! Finds out whether this gateway's `tunnels.address` belongs to another gateway.
//!
//! Two members with one address are normal after a crash, until the dead one is reaped. So the gateway dials the
//! address and sees who answers.

use super::Shared;
use axum::http::Request;
use leasehold_model::membership::GatewayId;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::tunnel::Body;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The header in which the tunnel port gives its gateway's id, when it answers a request for an unknown path.
pub(super) const GATEWAY: &str = "leasehold-gateway";
const DEADLINE: Duration = Duration::from_secs(3);
/// The pause between checks. A load balancer leads to another gateway only some of the time.
const PAUSE: Duration = Duration::from_secs(1);

/// Resolves, with the other gateway's id, when this gateway's address leads to another one that has joined with the
/// same address and is not leaving.
pub(super) async fn taken(shared: &Shared, dialer: &Dialer) -> GatewayId {
    let others = || -> Vec<GatewayId> {
        let members = shared.members();
        let same = members.gateways.iter().filter(|(_, it)| it.address == shared.registry.address && !it.leaving);
        same.map(|(id, _)| *id).filter(|id| *id != shared.gateway).collect()
    };

    let mut tables = shared.router.subscribe();
    loop {
        while others().is_empty() {
            tables.changed().await.expect("the router lives as long as `shared`");
        }
        if let Some(other) = who_answers(shared, dialer).await.filter(|id| others().contains(id)) {
            return other;
        }
        sleep(PAUSE).await;
    }
}

/// The gateway that answers at this gateway's address. `None` proves nothing: some networks do not let a machine dial
/// its own address.
async fn who_answers(shared: &Shared, dialer: &Dialer) -> Option<GatewayId> {
    let channel = dialer.dial(&shared.registry.address);
    let answer = timeout(DEADLINE, channel.send(Request::new(Body::empty()))).await.ok()?.ok()?;
    answer.headers().get(GATEWAY)?.to_str().ok()?.parse().ok()
}
