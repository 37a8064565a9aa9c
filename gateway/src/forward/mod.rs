//! Forwards HTTP requests that have a key to the service that owns it: to its address, or down its tunnel.
//!
//! | an attempt ends | the request is repeated |
//! | --- | --- |
//! | not sent, or refused by the library's `NotMine` | until its deadline |
//! | without an answer | only if it is a GET or a HEAD, or has an `Idempotency-Key` |
//! | with any other answer | never |
//!
//! A request is not repeated once more than 64 KiB of its body were sent. So a body that may be longer waits for `100 Continue`.

mod bodies;
mod head;
mod hop;
mod key;
mod services;
mod websocket;

use crate::http::{IDEMPOTENCY_KEY, text, within};
use crate::problem::{EXECUTOR, Problem, SHARD};
use crate::router::Router;
use axum::http::{HeaderMap, Method, Request, Response, StatusCode, header, request};
use axum::response::IntoResponse;
use bodies::Replay;
use head::Sender;
use hop::Hops;
use hyper::body::Body as _;
use key::KEY;
use leasehold_model::ShardCount;
use leasehold_model::compat::follower_mark::kind_of;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::ExecutorKind;
use leasehold_model::forwarding::Settings;
use leasehold_model::message::{Owner, Route};
use leasehold_model::routing::shard_of_key;
use leasehold_rpc::backoff::Backoff;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::http1::{UPGRADE, WEBSOCKET};
use leasehold_rpc::security::HeldTokens;
use leasehold_rpc::security::peer::is_from_peer;
use leasehold_rpc::security::rules::Rule;
use leasehold_rpc::server::{Access, Peer};
use leasehold_rpc::tunnel::Body;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use websocket::Handshake;

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// No attempt begins so late that it could still be connecting at the deadline: its outcome would count as unknown. The
/// margin is twice the slowest attempt that was not delivered, and at most this.
const MAX_MARGIN: Duration = Duration::from_millis(1500);

const FORWARDING_IS_OFF: &str = "call the owner, or set route.forward at this gateway";

/// What a [`Forwarder`] is made of.
pub struct Parts {
    /// Knows the owners.
    pub router: Router,
    /// Reaches other gateways.
    pub dialer: Dialer,
    /// Reaches services without a tunnel. `None`: their callers are redirected.
    pub services: Option<Dialer>,
    /// Checks the callers.
    pub access: Access,
    /// Where keys are, and which proxies are trusted.
    pub settings: Settings,
    /// How long a request waits for its answer by default.
    pub deadline: Duration,
    /// How many requests may wait for their answers.
    pub limit: u32,
}

/// Forwards the requests of one gateway.
pub struct Forwarder {
    router: Router,
    access: Access,
    settings: Settings,
    hops: Hops,
    deadline: Duration,
    limit: u32,
    places: Semaphore,
    outcomes: Family<[(&'static str, &'static str); 1], Counter>,
    /// The usual outcome's counter.
    answered: OnceLock<Counter>,
}

/// Where a request came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Port {
    Http,
    /// It faces other networks, and leads only to tunnels.
    Tunnels {
        from_gateway: bool,
    },
}

impl Forwarder {
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(Parts { router, dialer, services, access, settings, deadline, limit }: Parts) -> Arc<Self> {
        let (hops, places) = (Hops::new(router.clone(), dialer, services), Semaphore::new(limit as usize));
        let (outcomes, answered) = Default::default();
        Arc::new(Self { router, access, settings, hops, deadline, limit, places, outcomes, answered })
    }

    /// Whether a request has a key, and so is one to forward.
    #[must_use]
    pub fn wants<B>(&self, request: &Request<B>) -> bool {
        key::is_present(&self.settings.keys, request.uri(), request.headers())
    }

    /// The same at the tunnel port, whose own requests `route.key` must not catch.
    pub(crate) fn wants_at_tunnel_port<B>(request: &Request<B>) -> bool {
        request.headers().contains_key(KEY)
    }

    /// Adds the metric `forwarded_requests`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        registry.register("forwarded_requests", "Requests with a key, by outcome", self.outcomes.clone());
    }

    /// Answers a request at the gateway's HTTP port: with the owner's answer, or with a problem.
    pub fn answer(&self, peer: &Peer, request: Request<Body>) -> impl Future<Output = Response<Body>> {
        self.answer_at(Port::Http, peer, request)
    }

    /// The same at the tunnel port.
    pub(crate) async fn answer_at_tunnel_port(&self, peer: &Peer, request: Request<Body>) -> Response<Body> {
        let from_gateway = self.router.routing().is_some_and(|(it, _)| is_from_peer(request.headers(), &it.members));
        self.answer_at(Port::Tunnels { from_gateway }, peer, request).await
    }

    async fn answer_at(&self, port: Port, peer: &Peer, request: Request<Body>) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        let (rule, from_gateway) = match port {
            Port::Http => (Rule::Caller, false),
            Port::Tunnels { from_gateway } => (self.access.at_tunnel_port(Rule::Caller, from_gateway), from_gateway),
        };
        if let Err(denied) = self.access.check("a request with Leasehold-Key", rule, peer, &head.headers) {
            return hop::denied(denied);
        }
        // The first gateway watches the caller's token. A new join token must not cut what it relays.
        let held = if from_gateway { HeldTokens::default() } else { self.access.held_tokens(rule, &head.headers) };
        let (handshake, body) = Handshake::of(&mut head).map_or((None, body), |(it, upload)| (Some(it), upload));
        let request = Request::from_parts(head, if body.is_end_stream() { body } else { held.clone().guard(body) });
        let outcome = |outcome| self.outcomes.get_or_create(&[("outcome", outcome)]).clone();
        match self.forward(port, peer, request, handshake.is_some()).await {
            Ok(response) => {
                self.answered.get_or_init(|| outcome("answered")).inc();
                let response = response.map(|body| held.guard(body));
                handshake.into_iter().fold(response, |response, handshake| handshake.answer(response))
            }
            Err(problem) => {
                outcome(problem.reason()).inc();
                hop::failure(problem)
            }
        }
    }

    async fn forward(
        &self,
        port: Port,
        peer: &Peer,
        request: Request<Body>,
        is_websocket: bool,
    ) -> Result<Response<Body>, Problem> {
        let (mut head, body) = request.into_parts();
        let key = key::read(&self.settings.keys, &head.uri, &head.headers)?;
        let within = within(&head.headers)?.unwrap_or(self.deadline);
        let relayed_for = text(&head.headers, &EXECUTOR, "an executor's id", |text| text.parse().ok())?;
        let waits = head::lists(&head.headers, header::EXPECT, "100-continue");
        let sender = self.sender(port, peer, &head.headers, relayed_for.is_some());
        if relayed_for.is_some() {
            hop::restore_names(&mut head.headers);
            // The authority is this gateway's address.
            head.uri = head.uri.path_and_query().cloned().map_or_else(Default::default, Into::into);
        } else {
            head.headers.remove(UPGRADE);
        }
        head::prepare(&mut head, peer, sender)?;
        if !head::count_hop(&mut head) {
            return Ok(StatusCode::NO_CONTENT.into_response().map(Body::new));
        }
        // The service and the next gateway find it there, wherever the caller had it.
        head.headers.entry(KEY).or_insert_with(|| key::encoded(&key));
        if is_websocket {
            head.headers.insert(UPGRADE, WEBSOCKET);
            head.headers.remove(header::CONTENT_LENGTH);
        }
        let _place = self.places.try_acquire().map_err(|_| {
            let (resource, limit) = ("forwarded requests".to_owned(), self.limit.into());
            Problem::refused(&Refusal::Overloaded { resource, used: limit, limit })
        })?;
        let mut response = match relayed_for {
            // G10: what a gateway has forwarded goes down a local tunnel or nowhere.
            Some(executor) => {
                let passed = Box::pin(timeout(within, self.hops.pass_on(executor, Request::from_parts(head, body))));
                passed.await.map_err(|_| CallError::Unknown(format!("no answer within {within:?}")))??
            }
            None => self.route(port, &key, &mut Replay::new(head, body, waits), within).await?,
        };
        head::clean(&mut response);
        if !is_websocket && relayed_for.is_none() {
            response.headers_mut().remove(UPGRADE);
        }
        Ok(response.map(|body| bodies::cut_when_unread(body, within)))
    }

    fn sender(&self, port: Port, peer: &Peer, headers: &HeaderMap, is_relayed: bool) -> Sender {
        let is_trusted = |host| self.settings.trusted_proxies.iter().any(|range| range.contains(&host));
        match port {
            Port::Tunnels { from_gateway }
                if is_relayed && (from_gateway || self.hops.security().is_member(headers)) =>
            {
                Sender::Gateway
            }
            Port::Http | Port::Tunnels { .. } if peer.host().is_some_and(is_trusted) => Sender::Proxy,
            Port::Http | Port::Tunnels { .. } => Sender::Caller,
        }
    }

    /// Tries the key's owner until it answers, repeating is not safe, or the time is up.
    async fn route(
        &self,
        port: Port,
        key: &str,
        request: &mut Replay,
        within: Duration,
    ) -> Result<Response<Body>, Problem> {
        let (deadline, mut tables) = (Instant::now() + within, self.router.subscribe());
        let (mut backoff, mut may_have_run) = (Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), false);
        let (idempotent, mut margin) = (is_idempotent(&request.head), Duration::ZERO);
        loop {
            tables.mark_unchanged();
            let began = Instant::now();
            let attempt = self.attempt(port, key, request.request(), idempotent);
            let error = match timeout_at(deadline, attempt).await {
                Ok(Ok(response)) if response.status() == StatusCode::EXPECTATION_FAILED && request.stop_expecting() => {
                    CallError::Unreachable("the service does not know `Expect: 100-continue`".to_owned())
                }
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error,
                Err(_) => CallError::Unknown(format!("the owner did not answer within {within:?}")),
            };
            may_have_run |= matches!(error, CallError::Unknown(_));
            let repeat = match &error {
                CallError::Unreachable(_) => {
                    margin = (2 * began.elapsed()).clamp(margin, MAX_MARGIN);
                    true
                }
                CallError::Unknown(_) => idempotent,
                CallError::Refused(why) => {
                    matches!(why, Refusal::HandoffInProgress { .. } | Refusal::ShardUnassigned { .. })
                }
            };
            // A service that waited for its shard before it refused has made the pause already.
            let again_at = Instant::now().max(began + backoff.next(rand::random()));
            if !repeat || again_at + margin >= deadline || !request.rewind() {
                let problem = Problem::failed(&error).may_have_run(may_have_run);
                let redirects = port == Port::Http && matches!(error, CallError::Refused(Refusal::WrongOwner { .. }));
                return Err(if redirects { problem.with_advice(FORWARDING_IS_OFF) } else { problem });
            }
            self.router.refresh();
            // A new table ends the pause early.
            drop(timeout_at(again_at, tables.changed()).await);
        }
    }

    async fn attempt(
        &self,
        port: Port,
        key: &str,
        request: Request<Body>,
        idempotent: bool,
    ) -> Result<Response<Body>, CallError> {
        let mut tables = self.router.subscribe();
        let (owner, has_tunnel) = self.owner(port, key)?;
        let moved = async {
            while tables.changed().await.is_ok() {
                if self.owner(port, key).is_ok_and(|(now, _)| now.executor != owner.executor) {
                    return true;
                }
            }
            false
        };
        let response = tokio::select! {
            biased;
            response = self.hops.send(&owner, has_tunnel, request) => response?,
            true = moved, if idempotent => {
                return Err(CallError::Unknown(format!("{} lost the shard before it answered", owner.name)));
            }
        };
        let refused = matches!(response.status(), StatusCode::MISDIRECTED_REQUEST | StatusCode::SERVICE_UNAVAILABLE);
        if let Some(shard) = refused.then(|| response.headers().get(SHARD)).flatten() {
            let (name, shard) = (owner.name, String::from_utf8_lossy(shard.as_bytes()));
            return Err(CallError::Unreachable(format!(
                "{name} does not serve shard {shard} now; if that is not the shard of {key:?}, the service reads another key"
            )));
        }
        Ok(response)
    }

    /// The key's owner, and whether it has a tunnel. Callers are redirected to an owner that is not forwarded to.
    fn owner(&self, port: Port, key: &str) -> Result<(Owner, bool), CallError> {
        let no_table = || CallError::Unreachable("the gateway has no routing table yet".to_owned());
        let (routing, _) = self.router.routing().ok_or_else(no_table)?;
        let table = &routing.table;
        let count = u32::try_from(table.routes.len()).ok().and_then(|count| ShardCount::new(count).ok());
        let shard = shard_of_key(key, count.ok_or_else(no_table)?);
        let why = || format!("`shard-manager explain {shard}` says why");
        Err(CallError::Refused(match table.owner(shard) {
            Some((owner, _)) if routing.members.tunnels.contains_key(&owner.executor) => {
                return Ok((owner.clone(), true));
            }
            Some((owner, _)) if self.hops.services.is_some() && port == Port::Http => {
                // The address of any other is its gRPC port.
                let is_service = kind_of(owner.executor) == ExecutorKind::Follower;
                return if is_service { Ok((owner.clone(), false)) } else { Err(hop::runs_agents()) };
            }
            Some((owner, _)) => Refusal::WrongOwner { shard, owner: Some(owner.clone()), revision: table.revision },
            None if table.routes[shard.index()] == Route::Unassigned => Refusal::ShardUnassigned { shard, why: why() },
            None => Refusal::HandoffInProgress { shard, why: why() },
        }))
    }
}

fn is_idempotent(head: &request::Parts) -> bool {
    matches!(head.method, Method::GET | Method::HEAD) || head.headers.contains_key(IDEMPOTENCY_KEY)
}
