//! Sends one attempt of an HTTP request to an owner.
//!
//! There are three ways to an owner: to its address, down its tunnel at this gateway, or through the other gateway that
//! holds its tunnel. A request that takes the third way is *relayed*. It crosses a gRPC channel, so some of its headers
//! are renamed for that hop.

use super::services::{Reuse, Services};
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
use leasehold_rpc::tunnel::{Body, Serves};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// In a relayed request, the id of the executor that the request is for.
pub(crate) const EXECUTOR: HeaderName = HeaderName::from_static("leasehold-executor");
/// Marks an answer as a gateway's own, and gives its reason. A service cannot set it.
pub(crate) const FAILURE: HeaderName = HeaderName::from_static("leasehold-gateway-error");
/// Headers that the channel between gateways would change or act on, each with the name that it has while relayed.
const RENAMED: [(&str, &str); 3] = [
    ("host", "leasehold-relayed-host"),
    ("user-agent", "leasehold-relayed-user-agent"),
    ("grpc-timeout", "leasehold-relayed-grpc-timeout"),
];
/// The most channels to other gateways that are kept.
const MAX_PEERS: usize = 256;

/// The executor that an attempt is for.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) owner: Owner,
    pub(crate) has_tunnel: bool,
    pub(crate) host: Arc<Host>,
    /// The revision of the routing table from which the owner was chosen.
    pub(crate) revision: Revision,
}

impl Destination {
    /// Whether the executor has lapsed or crashed since it was chosen.
    pub(crate) fn has_failed(&self) -> bool {
        self.host.has_failed_since(self.revision)
    }

    /// Resolves once the executor has lapsed or crashed.
    pub(crate) fn failed(&self) -> impl Future<Output = ()> {
        self.host.failed_since(self.revision)
    }
}

/// How a request reaches its executor.
pub(crate) enum Way<'a> {
    /// Over this connection to the executor's address.
    Direct(&'a Services, Connection, Reuse<'a>),
    /// Down the executor's tunnel, at this gateway or at another.
    Tunnel,
}

/// The connections of one process to services and to other gateways.
pub(crate) struct Hops {
    router: Router,
    dialer: Dialer,
    /// The security settings for callers. They say which credentials to remove before a service gets the request. They
    /// can differ from the dialer's, because the public port of a unit (`shard-manager up`) requires fewer credentials
    /// than the connections within its cluster.
    callers: Security,
    /// The channels to other gateways.
    peers: Mutex<BTreeMap<Address, Channel>>,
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

    /// Whether executors without a tunnel are reached too.
    pub(crate) const fn reaches_addresses(&self) -> bool {
        self.services.is_some()
    }

    /// Finds a way to the executor, and sends nothing of the request.
    pub(crate) async fn open<'a>(&'a self, to: &Destination, reuse: Reuse<'a>) -> Result<Way<'a>, CallError> {
        match &self.services {
            Some(services) if !to.has_tunnel => Ok(Way::Direct(services, services.connect(to, reuse).await?, reuse)),
            Some(_) | None => Ok(Way::Tunnel),
        }
    }

    /// Sends a caller's request by the way that [`Self::open`] has found.
    pub(crate) async fn send(
        &self,
        to: &Destination,
        way: Way<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let Way::Direct(services, connection, reuse) = way else {
            return Box::pin(self.send_to_tunnel(&to.owner, request)).await;
        };
        self.callers.remove_credentials(request.headers_mut());
        let mut response = services.send(to, connection, reuse, request).await?;
        response.headers_mut().remove(FAILURE);
        Ok(response)
    }

    /// Sends a request down the owner's tunnel. If that tunnel is at this gateway it is used, whatever the routing
    /// table says. Otherwise the request is relayed to the gateway at the owner's address.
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

        self.prepare_for_relay(&mut request, owner.executor);
        let response = self.peer(&owner.address).forward(request).await?;
        self.check_relayed_answer(owner, response)
    }

    /// Gives a request the form in which it crosses the channel to another gateway.
    fn prepare_for_relay(&self, request: &mut Request<Body>, executor: ExecutorId) {
        *request.version_mut() = Version::HTTP_2;

        // The channel does not carry `100 Continue`, so the body must not wait for it.
        if let Some(proceed) = request.extensions_mut().remove::<Continue>() {
            proceed.give();
        }
        let headers = request.headers_mut();
        remove_expect(headers);

        // Leave `MEMBER` out if possible, because the total size of headers is limited. The other gateway forwards any
        // request that has `KEY` or `MEMBER`, and it restores `MEMBER` from `EXECUTOR`.
        if headers.contains_key(KEY) {
            headers.remove(MEMBER);
        }
        self.security().present_join_token(headers);
        headers.insert(EXECUTOR, executor.to_string().try_into().expect("an id is ASCII"));
        for (name, relayed) in RENAMED {
            rename(headers, name, relayed);
        }
    }

    /// Turns the other gateway's report that it could not deliver a request into an error. Other answers pass.
    fn check_relayed_answer(&self, owner: &Owner, response: Response<Body>) -> Result<Response<Body>, CallError> {
        let Owner { name, address, .. } = owner;
        match response.headers().get(FAILURE).and_then(|reason| reason.to_str().ok()) {
            Some(UNREACHABLE) => Err(CallError::unreachable(format!("{name} has no tunnel at gateway {address}"))),
            Some(OUTCOME_UNKNOWN) => Err(CallError::Unknown(format!("gateway {address} got no answer from {name}"))),
            Some(reason) if response.status() == StatusCode::UNAUTHORIZED && !self.is_callers_fault(reason) => {
                // If this gateway is a member, the request is tried again: the other gateway's routing table may not
                // show that membership yet.
                let is_member = self.router.tunnels().is_some();
                Err(if is_member { gateway_refused() } else { Refusal::BadCredential(Credential::JoinToken).into() })
            }
            Some(_) | None => Ok(response),
        }
    }

    /// Whether the other gateway's refusal is about the original caller's token. If this gateway has sent a credential
    /// of its own (as a member of the cluster, or a caller token), the refusal is about that instead.
    fn is_callers_fault(&self, reason: &str) -> bool {
        let has_own_credential = self.router.tunnels().is_some() || self.security().has(TokenKind::Caller);
        !has_own_credential && reason == Denied::Token(TokenKind::Caller).reason()
    }

    /// Takes a request that another gateway has relayed here, and sends it down the executor's tunnel.
    pub(crate) async fn pass_on(
        &self,
        executor: ExecutorId,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let link = self.router.tunnels().and_then(|tunnels| tunnels.get(executor));
        let link = link.ok_or_else(|| CallError::unreachable("the executor has no tunnel at this gateway"))?;
        rename(request.headers_mut(), "leasehold-executor", "leasehold-member");
        self.send_down(link, request).await
    }

    async fn send_down(&self, link: Arc<Link>, mut request: Request<Body>) -> Result<Response<Body>, CallError> {
        // Never send a caller's request down a tunnel that serves gRPC. An executor checks no token on its tunnel, so
        // the caller could reach any gRPC method by choosing the path.
        if link.tunnel.serves() != Serves::Http {
            return Err(runs_agents());
        }

        self.callers.remove_credentials(request.headers_mut());
        let mut response = link.tunnel.send(request).await?;
        response.headers_mut().remove(FAILURE);
        Ok(response)
    }

    /// The channel to the gateway at `address`.
    fn peer(&self, address: &Address) -> Channel {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if peers.len() >= MAX_PEERS && !peers.contains_key(address) {
            // Most of them lead to gateways that are gone. Running requests keep their connections.
            peers.clear();
        }
        peers.entry(address.clone()).or_insert_with(|| self.dialer.dial(address)).clone()
    }
}

/// The refusal of an HTTP request whose owner is an agent executor.
pub(crate) fn runs_agents() -> CallError {
    Refusal::UnknownMethod { what: "the owner runs agents and has no HTTP routes; leave out Leasehold-Key".to_owned() }
        .into()
}

/// Gives the renamed headers of a relayed request their original names again.
pub(crate) fn restore_names(headers: &mut HeaderMap) {
    for (name, relayed) in RENAMED {
        rename(headers, relayed, name);
    }
}

/// Moves the header `from` to the name `to`. An earlier header `to` is removed even if there is no `from`.
fn rename(headers: &mut HeaderMap, from: &'static str, to: &'static str) {
    match headers.remove(from) {
        Some(value) => headers.insert(to, value),
        None => headers.remove(to),
    };
}
