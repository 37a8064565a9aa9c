//! Checks who listens at an executor's address before a request goes there.
//!
//! Addresses are reused, so another process, a *stranger*, may listen where the executor did. Each new connection
//! therefore begins with a probe, which Leasehold's middleware answers with the executor's id. A service without that
//! middleware gives no id, and neither does a stranger. *Vetting* tells the two apart: it asks the leader whether this
//! executor has ever given its id to a gateway.

use super::hop::Destination;
use crate::reachability::{describe, probe_connection};
use crate::router::Host;
use leasehold_model::error::{CallError, NotReached};
use leasehold_model::host_verdict::{Outcome, PROBE_TIMEOUT, ROUND};
use leasehold_model::message::Owner;
use leasehold_model::reachability::Finding;
use leasehold_rpc::channel::{Dialer, open_http1};
use leasehold_rpc::http1::Connection;
use leasehold_rpc::middleware::PROBE_PATH;
use std::sync::atomic::Ordering;
use tokio::time::{sleep, timeout};

/// Opens a connection to the executor's address, without a probe.
pub(super) async fn open(dialer: &Dialer, Owner { name, address, .. }: &Owner) -> Result<Connection, CallError> {
    open_http1(dialer, address).await.map_err(|error| match error {
        CallError::Unreachable(NotReached { barrier, why }) => {
            CallError::stopped_by(barrier, format!("{name} at {address}: {why}"))
        }
        CallError::Refused(_) | CallError::Unknown(_) => error,
    })
}

/// Opens a connection and probes it, unless the host is known to have no middleware.
pub(super) async fn open_checked(dialer: &Dialer, to: &Destination) -> Result<Connection, CallError> {
    let Destination { owner, host, .. } = to;
    let mut connection = open(dialer, owner).await?;

    // `vetted` must be read first: the leader's answer sets `identifies` before it sets `vetted`.
    let is_vetted = host.vetted.initialized();
    let identifies = host.identifies();
    if is_vetted && !identifies {
        return Ok(connection);
    }

    let outcome = tokio::select! {
        biased;
        outcome = probe_connection(&mut connection, &owner.address, owner.executor) => outcome,
        () = give_up_on_id(host) => Outcome::Slow,
    };
    match host.judge(|verdict, now| verdict.read(now, outcome)) {
        Some(Finding::Identified) => {
            // A server without keep-alive closes the connection after the probe, so the request needs a new one.
            if connection.idle().await {
                return Ok(connection);
            }
        }
        None if host.identifies() || outcome == Outcome::Other => {
            return Err(CallError::unreachable(describe(outcome, owner)));
        }
        Some(Finding::Answered | Finding::Skipped) | None => {
            // A server that takes one connection at a time must be free for the next probe.
            drop(connection);
            vet(to).await?;
        }
    }
    open(dialer, owner).await
}

/// Resolves when a probe's answer is no longer worth waiting for. If the host has given its id by then, perhaps on
/// another connection, it is only slow. Then only the request's own deadline limits the wait.
async fn give_up_on_id(host: &Host) {
    sleep(PROBE_TIMEOUT).await;
    host.judge(|verdict, now| verdict.doubted_at = Some(now));
    if host.identifies() {
        std::future::pending::<()>().await;
    }
}

/// Waits for the vetting of a host that gave no id. Fails if the host has given its id to any gateway, because then a
/// stranger has answered here. If the leader does not answer in time, the host is accepted.
async fn vet(Destination { owner, host, .. }: &Destination) -> Result<(), CallError> {
    host.is_awaited.store(true, Ordering::Relaxed);
    if timeout(ROUND, host.vetted.wait()).await.is_err() {
        host.vetted.set(()).ok();
    }
    if host.identifies() { Err(CallError::unreachable(describe(Outcome::Other, owner))) } else { Ok(()) }
}

/// Call this when an ordinary answer carries the host's id, which shows that the host has the middleware. If no probe
/// has ever returned that id, something in front of the middleware must be answering the probes, for example with a
/// login page. In that case this logs a warning, once for each host.
pub(super) fn note_mark(Destination { owner, host, .. }: &Destination) {
    if !host.identifies() && !host.hides_probes.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            executor = %owner.name,
            "the gateway cannot check who answers at this host: let GET {PROBE_PATH} reach its Leasehold middleware"
        );
    }
}
