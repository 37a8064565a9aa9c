//! One attempt to reach an owner: at its address, down a local tunnel, or through the gateway that holds its tunnel.

use super::services::Services;
use crate::router::tunnels::Link;
use crate::router::{Host, Router, gateway_refused};
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, Version};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::Owner;
use leasehold_model::refusal::Credential;
use leasehold_model::refusal::{OUTCOME_UNKNOWN, UNREACHABLE};
use leasehold_model::{Address, ExecutorId, Revision};
use leasehold_rpc::channel::{Channel, Dialer};
use leasehold_rpc::http1::{Connection, Continue, remove_expect};
use leasehold_rpc::middleware::MEMBER;
use leasehold_rpc::request_key::KEY;
use leasehold_rpc::security::{Denied, Security, TokenKind};
use leasehold_rpc::tunnel::{Body, Serves, headers};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The executor that answered.
pub(crate) const EXECUTOR: HeaderName = HeaderName::from_static("leasehold-executor");
/// Marks an answer as a gateway's own, and gives its reason. A service cannot set it.
pub(crate) const FAILURE: HeaderName = HeaderName::from_static("leasehold-gateway-error");
/// Headers that the channel between gateways would change or act on, and the names under which they cross it.
const RENAMED: [(&str, &str); 3] = [
    ("host", "leasehold-relayed-host"),
    ("user-agent", "leasehold-relayed-user-agent"),
    ("grpc-timeout", "leasehold-relayed-grpc-timeout"),
];
/// Channels to other gateways that are kept.
const MAX_PEERS: usize = 256;

/// The host that an attempt is for.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) owner: Owner,
    pub(crate) has_tunnel: bool,
    pub(crate) host: Arc<Host>,
    /// Of the table that named it.
    pub(crate) revision: Revision,
}

impl Destination {
    /// Whether it has lapsed or crashed since it was chosen.
    pub(crate) fn has_failed(&self) -> bool {
        self.host.has_failed_since(self.revision)
    }

    pub(crate) fn failed(&self) -> impl Future<Output = ()> {
        self.host.failed_since(self.revision)
    }
}

/// The size of a request's headers. A gateway before 0.1.3 may end a connection over large ones, so they have their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Head {
    Ordinary,
    Large,
}

/// How a request gets there.
pub(crate) enum Way<'a> {
    Direct(&'a Services, Connection),
    Tunnel,
}

pub(crate) struct Hops {
    router: Router,
    dialer: Dialer,
    /// What the callers are checked against. A unit's public port asks for less than the rest of its cluster.
    callers: Security,
    peers: Mutex<BTreeMap<(Address, Head), Channel>>,
    /// `None` unless `route.forward` is on.
    services: Option<Services>,
}

impl Hops {
    pub(crate) fn new(router: Router, dialer: Dialer, callers: Security, services: Option<Services>) -> Self {
        Self { router, dialer: dialer.bulk(), callers, peers: Mutex::default(), services }
    }

    pub(crate) fn security(&self) -> &Security {
        self.dialer.security()
    }

    pub(crate) const fn reaches_addresses(&self) -> bool {
        self.services.is_some()
    }

    /// Finds a way, and sends nothing of the request.
    pub(crate) async fn open(&self, to: &Destination, may_reuse: bool) -> Result<Way<'_>, CallError> {
        match self.services.as_ref().filter(|_| !to.has_tunnel) {
            Some(services) => Ok(Way::Direct(services, services.connect(to, may_reuse).await?)),
            None => Ok(Way::Tunnel),
        }
    }

    /// Sends a caller's request.
    pub(crate) async fn send(
        &self,
        to: &Destination,
        way: Way<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let Way::Direct(services, connection) = way else {
            return Box::pin(self.send_to_tunnel(&to.owner, request)).await;
        };
        self.callers.remove_credentials(request.headers_mut());
        let mut response = services.send(to, connection, request).await?;
        response.headers_mut().remove(FAILURE);
        Ok(response)
    }

    /// A local tunnel comes first, whatever the table says.
    async fn send_to_tunnel(&self, owner: &Owner, mut request: Request<Body>) -> Result<Response<Body>, CallError> {
        if let Some(tunnels) = self.router.tunnels() {
            if let Some(link) = tunnels.get(owner.executor) {
                return self.send_down(link, request).await;
            }
            if tunnels.address == owner.address {
                return Err(tunnels.not_here());
            }
            tunnels.credential.present(request.headers_mut());
        }
        *request.version_mut() = Version::HTTP_2;
        // The channel between gateways does not carry `100 Continue`.
        request.extensions_mut().remove::<Continue>().inspect(Continue::give);
        let headers = request.headers_mut();
        remove_expect(headers);
        // Room for headers is short. The other gateway needs one of these two, and names the member again.
        if headers.contains_key(KEY) {
            headers.remove(MEMBER);
        }
        self.security().present_join_token(headers);
        headers.insert(EXECUTOR, owner.executor.to_string().try_into().expect("an id is ASCII"));
        RENAMED.into_iter().for_each(|(name, relayed)| rename(headers, name, relayed));
        let head = headers::check_request(&request, headers::MAX_ORDINARY).map_or(Head::Large, |()| Head::Ordinary);
        let response = self.peer(&owner.address, head).forward(request).await?;
        let Owner { name, address, .. } = owner;
        match response.headers().get(FAILURE).and_then(|reason| reason.to_str().ok()) {
            Some(UNREACHABLE) => Err(CallError::Unreachable(format!("{name} has no tunnel at gateway {address}"))),
            Some(OUTCOME_UNKNOWN) => Err(CallError::Unknown(format!("gateway {address} got no answer from {name}"))),
            Some(reason) if response.status() == StatusCode::UNAUTHORIZED && !self.is_callers_fault(reason) => {
                // A member tries again, because the other's table may not show its membership yet.
                let is_member = self.router.tunnels().is_some();
                Err(if is_member { gateway_refused() } else { Refusal::BadCredential(Credential::JoinToken).into() })
            }
            Some(_) | None => Ok(response),
        }
    }

    /// Whether another gateway has refused a caller token that only it checks.
    fn is_callers_fault(&self, reason: &str) -> bool {
        let vouched = self.router.tunnels().is_some() || self.security().has(TokenKind::Caller);
        !vouched && reason == Denied::Token(TokenKind::Caller).reason()
    }

    /// Sends a request that another gateway has forwarded.
    pub(crate) async fn pass_on(
        &self,
        executor: ExecutorId,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let link = self.router.tunnels().and_then(|tunnels| tunnels.get(executor));
        let link =
            link.ok_or_else(|| CallError::Unreachable("the executor has no tunnel at this gateway".to_owned()))?;
        rename(request.headers_mut(), "leasehold-executor", "leasehold-member");
        self.send_down(link, request).await
    }

    async fn send_down(&self, link: Arc<Link>, mut request: Request<Body>) -> Result<Response<Body>, CallError> {
        // An executor checks no token on its tunnel, so a caller must not choose the path there.
        if link.tunnel.serves() != Serves::Http {
            return Err(runs_agents());
        }
        self.callers.remove_credentials(request.headers_mut());
        let mut response = link.tunnel.send(request).await?;
        response.headers_mut().remove(FAILURE);
        Ok(response)
    }

    fn peer(&self, address: &Address, head: Head) -> Channel {
        let key = (address.clone(), head);
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if peers.len() >= MAX_PEERS && !peers.contains_key(&key) {
            // Most of them lead to gateways that are gone. Running requests keep their connections.
            peers.clear();
        }
        peers.entry(key).or_insert_with(|| self.dialer.dial(address)).clone()
    }
}

pub(crate) fn runs_agents() -> CallError {
    Refusal::UnknownMethod { what: "the owner runs agents and has no HTTP routes; leave out Leasehold-Key".to_owned() }
        .into()
}

/// Gives the headers of a request from another gateway their own names again.
pub(crate) fn restore_names(headers: &mut HeaderMap) {
    RENAMED.into_iter().for_each(|(name, relayed)| rename(headers, relayed, name));
}

fn rename(headers: &mut HeaderMap, from: &'static str, to: &'static str) {
    match headers.remove(from) {
        Some(value) => headers.insert(to, value),
        None => headers.remove(to),
    };
}
