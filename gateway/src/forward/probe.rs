//! Asks who is at an address, because addresses are reused (F7).

use super::hop::Destination;
use axum::http::{Request, header};
use leasehold_model::error::CallError;
use leasehold_model::message::Owner;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::http1::Connection;
use leasehold_rpc::middleware::{MEMBER, PROBE_PATH};
use leasehold_rpc::tunnel::Body;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// How long the probe after a host's first mark may take. Any other has the deadline of its request.
const FIRST_PROBE: Duration = Duration::from_secs(10);

/// Opens a connection. If the host has marked answers, it must mark the probe's too.
pub(super) async fn open_checked(dialer: &Dialer, to: &Destination) -> Result<Connection, CallError> {
    let Owner { name, address, .. } = &to.owner;
    let named = |error| match error {
        CallError::Unreachable(why) => CallError::Unreachable(format!("{name} at {address}: {why}")),
        CallError::Refused(_) | CallError::Unknown(_) => error,
    };
    let mut connection = dialer.open_http1(address).await.map_err(named)?;
    if !to.host.has_marked.load(Ordering::Relaxed) || to.host.hides_probes.load(Ordering::Relaxed) {
        return Ok(connection);
    }
    if !is_owner(&mut connection, to).await? {
        return Err(CallError::Unreachable(format!("another server than {name} answers at {address}")));
    }
    // A server without keep-alive has closed it.
    if connection.idle().await { Ok(connection) } else { dialer.open_http1(address).await.map_err(named) }
}

/// Notes that the host marks its answers. Outer middleware may answer its probes, with a login page for example. So it is
/// probed now, while it is known to be there.
pub(super) fn note_mark(dialer: &Dialer, to: &Destination) {
    if to.host.has_marked.swap(true, Ordering::Relaxed) {
        return;
    }
    let (dialer, to) = (dialer.clone(), to.clone());
    tokio::spawn(async move {
        let probe = async { is_owner(&mut dialer.open_http1(&to.owner.address).await?, &to).await };
        match timeout(FIRST_PROBE, probe).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => {
                to.host.hides_probes.store(true, Ordering::Relaxed);
                tracing::warn!(
                    executor = %to.owner.name,
                    "route.check_hosts cannot check this host: let GET {PROBE_PATH} reach its Leasehold middleware"
                );
            }
            // It may have just ended, so its address stays checked.
            outcome => tracing::debug!(executor = %to.owner.name, ?outcome, "a host did not answer its first probe"),
        }
    });
}

async fn is_owner(connection: &mut Connection, to: &Destination) -> Result<bool, CallError> {
    let probe =
        Request::get(PROBE_PATH).header(header::HOST, to.owner.address.as_str()).header(MEMBER, &to.host.member);
    match connection.send(probe.body(Body::empty()).expect("an address is ASCII")).await {
        // A server that echoes the headers of a request must not pass.
        Ok(answer) => Ok(answer.status() == 204 && answer.headers().get(MEMBER) == Some(&to.host.member)),
        Err(_) => Err(CallError::Unreachable(format!("{} closed the connection during a probe", to.owner.address))),
    }
}
