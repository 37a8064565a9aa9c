//! Probes one host, by the same way that its calls take: HTTP, gRPC or its tunnel.
//!
//! A probe involves no shard, so a slow shard cannot make it fail.

use crate::router::Router;
use http::{Request, header};
use leasehold_model::error::CallError;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::follower_mark::kind_of;
use leasehold_model::host_verdict::{Outcome, PROBE_TIMEOUT};
use leasehold_model::membership::Routing;
use leasehold_model::message::Owner;
use leasehold_model::{Address, ExecutorId};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::{Dialer, open_http1};
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::http1::Connection;
use leasehold_rpc::middleware::{MEMBER, PROBE_PATH};
use leasehold_rpc::tunnel::Body;
use tokio::time::{Instant, timeout, timeout_at};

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
    pub(super) began: Instant,
    /// How many probes, of all hosts together, had passed when this one began.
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

    /// Probes a host. Also returns what to tell people, if the outcome counts as a failure.
    pub(super) async fn run(&self, Probe { owner, way, .. }: &Probe) -> (Outcome, String) {
        let outcome = match (way, &self.services, self.router.tunnels()) {
            (Way::Http, Some(dialer), _) => probe_at_address(dialer, owner).await,
            (Way::Grpc, ..) => {
                let client = ExecutorClient::new(self.executors.dial(&owner.address));
                let found = async { Ok(client.inspect().await?.executor) };
                in_time(found, |found| if found == owner.executor { Outcome::Reached } else { Outcome::Other }).await
            }
            // The executor proved its identity when it opened the tunnel, so any answer will do.
            (Way::Tunnel, _, Some(tunnels)) => {
                let answer = async {
                    let link = tunnels.get(owner.executor).ok_or_else(|| tunnels.not_here())?;
                    link.tunnel.send(request(&owner.address, owner.executor)).await
                };
                in_time(answer, |_| Outcome::Present).await
            }
            (Way::Http | Way::Tunnel | Way::Indirect, ..) => unreachable!("`Prober::way` has no such probe"),
        };

        match outcome {
            Ok(outcome) => (outcome, describe(outcome, owner)),
            // A host whose tunnel is full is busy, and not unreachable.
            Err(CallError::Refused(refusal)) => (Outcome::Present, refusal.to_string()),
            Err(CallError::Unreachable(why)) => (Outcome::Failed, why.to_string()),
            Err(CallError::Unknown(why)) => (Outcome::Slow, why),
        }
    }
}

/// The outcome that `read` gives the answer to `call`, or `Slow` if there is none in time.
async fn in_time<T>(
    call: impl Future<Output = Result<T, CallError>>,
    read: impl FnOnce(T) -> Outcome,
) -> Result<Outcome, CallError> {
    timeout(PROBE_TIMEOUT, call).await.map_or(Ok(Outcome::Slow), |answer| answer.map(read))
}

async fn probe_at_address(dialer: &Dialer, owner: &Owner) -> Result<Outcome, CallError> {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    // The dialer's own limit does not cover the look-up of a name.
    let too_late = |_| CallError::unreachable(format!("no connection within {PROBE_TIMEOUT:?}"));
    let mut connection = timeout_at(deadline, open_http1(dialer, &owner.address)).await.map_err(too_late)??;
    let answer = probe_connection(&mut connection, &owner.address, owner.executor);
    Ok(timeout_at(deadline, answer).await.unwrap_or(Outcome::Slow))
}

/// Probes the executor of a service once, at its address. A service without the middleware passes too.
///
/// # Errors
/// `Unreachable` if the executor is not there, and `Unknown` if a connection gets no answer.
pub async fn probe_service(dialer: &Dialer, owner: &Owner) -> Result<(), CallError> {
    match probe_at_address(dialer, owner).await? {
        Outcome::Reached | Outcome::Present | Outcome::Unmarked | Outcome::Unavailable => Ok(()),
        outcome @ (Outcome::Other | Outcome::Failed) => Err(CallError::unreachable(describe(outcome, owner))),
        outcome @ (Outcome::TurnedAway | Outcome::Slow) => Err(CallError::Unknown(describe(outcome, owner))),
    }
}

/// Sends the probe for `executor` on a connection to `address`. It has no deadline.
pub async fn probe_connection(connection: &mut Connection, address: &Address, executor: ExecutorId) -> Outcome {
    let Ok(answer) = connection.send(request(address, executor)).await else { return Outcome::TurnedAway };
    let is_own_mark = answer.headers().get(MEMBER).map(|mark| *mark == executor.to_string());
    Outcome::of_answer(answer.status().as_u16(), is_own_mark)
}

fn request(address: &Address, executor: ExecutorId) -> Request<Body> {
    let probe = Request::get(PROBE_PATH).header(header::HOST, address.as_str()).header(MEMBER, executor.to_string());
    probe.body(Body::empty()).expect("an address and an id are ASCII")
}

/// Says how a probe of `owner` has ended.
pub(crate) fn describe(outcome: Outcome, Owner { name, address, .. }: &Owner) -> String {
    match outcome {
        Outcome::Reached | Outcome::Present => format!("{name} answers"),
        Outcome::Other | Outcome::Unmarked => format!("another server than {name} answers at {address}"),
        Outcome::Unavailable => "new connections get 503 before they reach Leasehold's middleware".to_owned(),
        Outcome::TurnedAway => format!("{address} closed the connection during a probe, or answered 502 or 504"),
        Outcome::Slow => format!("no answer to a probe within {PROBE_TIMEOUT:?}"),
        Outcome::Failed => format!("no connection to {address}"),
    }
}
