//! Asks who is at an address before a request goes there, because addresses are reused (F7).

use super::hop::Destination;
use crate::reachability::{PROBE_TIMEOUT, identify, stranger};
use leasehold_model::error::CallError;
use leasehold_model::message::Owner;
use leasehold_model::reachability::Finding;
use leasehold_rpc::channel::{Dialer, open_http1};
use leasehold_rpc::http1::Connection;
use leasehold_rpc::middleware::PROBE_PATH;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// How long the first request to a host that gives no id waits for the leader's word on it.
const VETTING: Duration = Duration::from_secs(1);

pub(super) async fn open(dialer: &Dialer, Owner { name, address, .. }: &Owner) -> Result<Connection, CallError> {
    open_http1(dialer, address).await.map_err(|error| match error {
        CallError::Unreachable(why) => CallError::Unreachable(format!("{name} at {address}: {why}")),
        CallError::Refused(_) | CallError::Unknown(_) => error,
    })
}

/// Opens a connection and probes it, unless the host is known to have no middleware.
pub(super) async fn open_checked(dialer: &Dialer, to: &Destination) -> Result<Connection, CallError> {
    let Destination { owner, host, .. } = to;
    let mut connection = open(dialer, owner).await?;
    // In this order: `identifies` is set first.
    let (is_vetted, identifies) = (host.vetted.initialized(), host.identifies.load(Ordering::Relaxed));
    if is_vetted && !identifies {
        return Ok(connection);
    }
    // A host that is known to answer probes has the deadline of the request.
    let within = if identifies { Duration::MAX } else { PROBE_TIMEOUT };
    match timeout(within, identify(&mut connection, owner, host)).await {
        Ok(Ok(Finding::Identified)) => {
            // A server without keep-alive has closed it.
            if connection.idle().await {
                return Ok(connection);
            }
        }
        Ok(Err(CallError::Unknown(why))) if identifies => return Err(CallError::Unreachable(why)),
        Ok(Err(error @ CallError::Unreachable(_))) => return Err(error),
        Ok(_) | Err(_) => {
            // A server that takes one connection at a time must be free for the next probe.
            drop(connection);
            vet(to).await?;
        }
    }
    open(dialer, owner).await
}

/// A stranger looks like a host without middleware. The leader knows whether this host has given its id to any gateway.
async fn vet(Destination { owner, host, .. }: &Destination) -> Result<(), CallError> {
    host.is_awaited.store(true, Ordering::Relaxed);
    if timeout(VETTING, host.vetted.wait()).await.is_err() {
        host.vetted.set(()).ok();
    }
    if host.identifies.load(Ordering::Relaxed) { Err(stranger(owner)) } else { Ok(()) }
}

/// The host has marked an answer. Warns once if outer middleware answers its probes, with a login page for example.
pub(super) fn note_mark(Destination { owner, host, .. }: &Destination) {
    if !host.identifies.load(Ordering::Relaxed) && !host.hides_probes.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            executor = %owner.name,
            "route.check_hosts cannot check this host: let GET {PROBE_PATH} reach its Leasehold middleware"
        );
    }
}
