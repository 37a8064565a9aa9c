//! Finds out whether this gateway's `tunnels.address` belongs to another gateway.
//!
//! The list of members alone cannot show that. After a crash, it has both the dead gateway and its successor at the
//! same address, until the leader removes the dead one. So the gateway dials its own address and sees who answers.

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
/// The pause between checks. The check is repeated because the address may be a load balancer's, which leads to another
/// gateway only some of the time.
const PAUSE: Duration = Duration::from_secs(1);

/// Resolves when another gateway answers at this gateway's address, and returns its id. The other gateway counts only
/// if it has joined with the same address and is not leaving.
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
    let answer = timeout(DEADLINE, channel.forward(Request::new(Body::empty()))).await.ok()?.ok()?;
    answer.headers().get(GATEWAY)?.to_str().ok()?.parse().ok()
}
