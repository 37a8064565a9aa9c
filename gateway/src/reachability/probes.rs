//! Probes one host, by the same way that its calls take: HTTP, gRPC or its tunnel.
//!
//! A probe involves no shard, so a slow shard cannot make it fail. A *stranger* is another process that answers at the
//! host's address.
//!
//! A busy application may take long to accept a new connection, or turn it away. So a probe that has connected and then
//! got no word from the middleware is *excused*, and passes, if the application has lately sent bytes on another
//! connection.

use super::reply::{self, Reply};
use crate::router::{Host, Router};
use leasehold_model::compat::follower_mark::kind_of;
use leasehold_model::error::CallError;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::membership::Routing;
use leasehold_model::message::Owner;
use leasehold_model::reachability::{Finding, TURNED_AWAY};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::{Dialer, open_http1};
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::http1::Connection;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a host may take to answer a probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How this gateway reaches a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Http,
    Grpc,
    Tunnel,
    /// Through another gateway, or not at all.
    Indirect,
}

pub(super) struct Probe {
    pub(super) owner: Owner,
    pub(super) way: Way,
    pub(super) host: Arc<Host>,
    /// How many probes, of all hosts together, had succeeded when this one began.
    pub(super) passes: u64,
}

pub(crate) struct Prober {
    pub(crate) router: Router,
    /// Reaches the executors of agents.
    pub(crate) executors: Dialer,
    /// Reaches services. `None` unless `route.forward` is on.
    pub(crate) services: Option<Dialer>,
}

impl Prober {
    /// How the host is probed. `None` while its tunnel is down: the leader knows that, and gives it time to reconnect.
    pub(super) fn way(&self, routing: &Routing, owner: &Owner) -> Option<Way> {
        if let Some(record) = routing.members.tunnels.get(&owner.executor) {
            let is_here = self.router.tunnels().is_some_and(|tunnels| tunnels.address == owner.address);
            return record.holder().map(|_| if is_here { Way::Tunnel } else { Way::Indirect });
        }

        // If a service has no port for callers, the library registers a placeholder address with this ending.
        let has_callers = !owner.address.as_str().ends_with(".invalid:1");
        Some(match kind_of(owner.executor) {
            ExecutorKind::Dialled => Way::Grpc,
            ExecutorKind::Follower if has_callers && self.services.is_some() => Way::Http,
            ExecutorKind::Follower => Way::Indirect,
        })
    }

    /// Probes a host. The error says why it is unreachable.
    pub(super) async fn run(&self, probe: &Probe) -> Result<Finding, String> {
        let host = &probe.host;
        let began = Instant::now();

        let mut is_connecting = false;
        let answer = timeout(PROBE_TIMEOUT, self.ask(probe, &mut is_connecting)).await;
        let is_excused = if is_connecting {
            // The host's queue of new connections may be full. Only another new connection shows that it is just that.
            host.identified.is_since(began)
        } else {
            Instant::now().checked_sub(PROBE_TIMEOUT).is_some_and(|lately| host.heard.is_since(lately))
        };

        let why = match answer {
            Ok(Ok(finding)) => return Ok(finding),
            // A host whose tunnel is full is busy, and not unreachable.
            Ok(Err(CallError::Refused(_))) => return Ok(alive(host)),
            // A 503 may come from a full server or from a proxy, so this gateway leaves the verdict to the others.
            Ok(Err(error)) if error == turned_away() => {
                return Ok(if is_excused { alive(host) } else { Finding::Skipped });
            }
            Ok(Err(CallError::Unreachable(why))) if !is_connecting => return Err(why),
            Ok(Err(CallError::Unreachable(why) | CallError::Unknown(why))) => why,
            Err(_) if is_connecting => format!("no connection within {PROBE_TIMEOUT:?}"),
            Err(_) => format!("no answer to a probe within {PROBE_TIMEOUT:?}"),
        };
        if is_excused { Ok(alive(host)) } else { Err(why) }
    }

    /// Sends the probe. `is_connecting` is set until its HTTP connection is made. That can outlast the connect timeout,
    /// which does not cover the look-up of a name.
    async fn ask(&self, probe: &Probe, is_connecting: &mut bool) -> Result<Finding, CallError> {
        let Probe { owner, way, host, .. } = probe;
        match (way, &self.services, self.router.tunnels()) {
            (Way::Http, Some(dialer), _) => {
                *is_connecting = true;
                let mut connection = open_http1(dialer, &owner.address).await?;
                *is_connecting = false;
                identify(&mut connection, owner, host).await
            }
            (Way::Grpc, ..) => {
                let found = ExecutorClient::new(self.executors.dial(&owner.address)).inspect().await?;
                if found.executor == owner.executor { Ok(Finding::Identified) } else { Err(stranger(owner)) }
            }
            // The executor proved its identity when it opened the tunnel, so any answer will do.
            (Way::Tunnel, _, Some(tunnels)) => {
                let link = tunnels.get(owner.executor).ok_or_else(|| tunnels.not_here())?;
                link.tunnel.send(reply::request(&owner.address, owner.executor)).await.map(|_| Finding::Answered)
            }
            (Way::Http | Way::Tunnel | Way::Indirect, ..) => Ok(Finding::Skipped),
        }
    }
}

/// Probes the executor of a service once, at its address.
///
/// # Errors
/// Why the executor was not reached.
pub async fn probe_service(dialer: &Dialer, owner: &Owner) -> Result<(), CallError> {
    let ask = async {
        let mut connection = open_http1(dialer, &owner.address).await?;
        identify(&mut connection, owner, &Host::new(owner.executor)).await
    };
    let silent = |_| CallError::Unknown(format!("no answer to a probe within {PROBE_TIMEOUT:?}"));
    timeout(PROBE_TIMEOUT, ask).await.map_err(silent)?.map(drop)
}

/// Asks who is at the other end of `connection`. Once a host has answered with its id, any later answer without that id
/// counts as a stranger's, unless it is a rate limiter's.
///
/// # Errors
/// `Unreachable` if the connection must get no request, and `Unknown` if nobody answers.
pub(crate) async fn identify(connection: &mut Connection, owner: &Owner, host: &Host) -> Result<Finding, CallError> {
    match Reply::ask(connection, &owner.address, owner.executor).await {
        Reply::Member => {
            host.identifies.store(true, Ordering::Relaxed);
            host.identified.record();
            host.heard.record();
            Ok(Finding::Identified)
        }
        Reply::Limited => Ok(alive(host)),
        Reply::Closed => Err(CallError::Unknown(format!("{} closed the connection during a probe", owner.address))),
        Reply::OtherMember => Err(stranger(owner)),
        _ if !host.identifies.load(Ordering::Relaxed) => Ok(Finding::Answered),
        Reply::Unavailable => Err(turned_away()),
        Reply::BadGateway | Reply::Unmarked => Err(stranger(owner)),
    }
}

/// The finding for a host that is there, but has not given its id this time.
fn alive(host: &Host) -> Finding {
    if host.identifies.load(Ordering::Relaxed) { Finding::Identified } else { Finding::Answered }
}

fn turned_away() -> CallError {
    CallError::Unreachable(TURNED_AWAY.to_owned())
}

pub(crate) fn stranger(Owner { name, address, .. }: &Owner) -> CallError {
    CallError::Unreachable(format!("another server than {name} answers at {address}"))
}
