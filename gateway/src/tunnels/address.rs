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

/// In the tunnel port's answer to an unknown path: the gateway's id.
pub(super) const GATEWAY: &str = "leasehold-gateway";
const DEADLINE: Duration = Duration::from_secs(3);
/// The pause between checks. A load balancer leads to another gateway only some of the time.
const PAUSE: Duration = Duration::from_secs(1);

/// Resolves when the address leads to another member that has the same one and is not leaving.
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

/// No answer proves nothing: some networks do not let a host dial its own address.
async fn who_answers(shared: &Shared, dialer: &Dialer) -> Option<GatewayId> {
    let channel = dialer.dial(&shared.registry.address);
    let answer = timeout(DEADLINE, channel.send(Request::new(Body::empty()))).await.ok()?.ok()?;
    answer.headers().get(GATEWAY)?.to_str().ok()?.parse().ok()
}
