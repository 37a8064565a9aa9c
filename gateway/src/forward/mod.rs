//! Forwards HTTP requests with the header `Leasehold-Key` to the service that owns the key, down its tunnel.
//!
//! | an attempt ends | the request is repeated |
//! | --- | --- |
//! | not sent, or refused by the library's `NotMine` | until its deadline |
//! | without an answer | only if it is a GET or a HEAD, or has an `Idempotency-Key` |
//! | with any other answer | never |
//!
//! A request is not repeated once more than 64 KiB of its body were sent.

mod bodies;
mod hop;

use crate::http::{text, within};
use crate::problem::{EXECUTOR, Problem, SHARD};
use crate::router::Router;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Request, Response, StatusCode, header};
use bodies::Replay;
use hop::Hops;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{Owner, Route};
use leasehold_model::routing::shard_of_key;
use leasehold_model::{InvalidValue, ShardCount};
use leasehold_rpc::backoff::Backoff;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::HeldTokens;
use leasehold_rpc::security::peer::is_from_peer;
use leasehold_rpc::security::rules::Rule;
use leasehold_rpc::server::{Access, Peer};
use leasehold_rpc::tunnel::{Body, remove_connection_headers};
use percent_encoding::percent_decode_str;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

const KEY: &str = "leasehold-key";
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// No attempt begins so late that it could still be connecting at the deadline: its outcome would count as unknown. The
/// margin is twice the slowest attempt that was not delivered, and at most this.
const MAX_MARGIN: Duration = Duration::from_millis(1500);

/// Forwards the requests of one gateway.
pub struct Forwarder {
    router: Router,
    access: Access,
    hops: Hops,
    deadline: Duration,
    limit: u32,
    places: Semaphore,
    outcomes: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Forwarder {
    /// `dialer` reaches other gateways. At most `limit` requests wait for their answers, each for `deadline` by default.
    #[must_use]
    pub fn new(router: Router, dialer: Dialer, access: Access, deadline: Duration, limit: u32) -> Arc<Self> {
        let (hops, places) = (Hops::new(router.clone(), dialer), Semaphore::new(limit as usize));
        Arc::new(Self { router, access, hops, deadline, limit, places, outcomes: Family::default() })
    }

    /// Whether a request is one to forward, whatever its path.
    #[must_use]
    pub fn wants(headers: &HeaderMap) -> bool {
        headers.contains_key(KEY)
    }

    /// Adds the metric `forwarded_requests`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        registry.register("forwarded_requests", "Requests with Leasehold-Key, by outcome", self.outcomes.clone());
    }

    /// Answers a request at the gateway's HTTP port: with the owner's answer, or with a problem.
    pub async fn answer(&self, peer: &Peer, request: Request<Body>) -> Response<Body> {
        self.answer_under(Rule::Caller, false, peer, request).await
    }

    /// The same at the tunnel port.
    pub(crate) async fn answer_at_tunnel_port(&self, peer: &Peer, request: Request<Body>) -> Response<Body> {
        let from_gateway = self.router.routing().is_some_and(|(it, _)| is_from_peer(request.headers(), &it.members));
        self.answer_under(self.access.at_tunnel_port(Rule::Caller, from_gateway), from_gateway, peer, request).await
    }

    async fn answer_under(
        &self,
        rule: Rule,
        from_gateway: bool,
        peer: &Peer,
        request: Request<Body>,
    ) -> Response<Body> {
        if let Err(denied) = self.access.check("a request with Leasehold-Key", rule, peer, request.headers()) {
            return hop::denied(denied);
        }
        // The first gateway watches the caller's token. A new join token must not cut what it relays.
        let held = if from_gateway { HeldTokens::default() } else { self.access.held_tokens(rule, request.headers()) };
        let answer = self.forward(request.map(|body| held.clone().guard(body))).await;
        let answer = answer.map(|response| response.map(|body| held.guard(body)));
        self.outcomes.get_or_create(&[("outcome", answer.as_ref().map_or_else(Problem::reason, |_| "answered"))]).inc();
        answer.unwrap_or_else(hop::failure)
    }

    async fn forward(&self, request: Request<Body>) -> Result<Response<Body>, Problem> {
        let (mut head, body) = request.into_parts();
        let key = key(&head.headers)?;
        let within = within(&head.headers)?.unwrap_or(self.deadline);
        let relayed_for = text(&head.headers, EXECUTOR.as_str(), "an executor's id", |text| text.parse().ok())?;
        prepare(&mut head)?;
        let _place = self.places.try_acquire().map_err(|_| {
            let (resource, limit) = ("forwarded requests".to_owned(), self.limit.into());
            Problem::refused(&Refusal::Overloaded { resource, used: limit, limit })
        })?;
        let response = match relayed_for {
            // G10: what a gateway has forwarded goes down a local tunnel or nowhere.
            Some(executor) => {
                let passed = self.hops.pass_on(executor, Request::from_parts(head, body));
                timeout(within, passed)
                    .await
                    .map_err(|_| CallError::Unknown(format!("no answer within {within:?}")))??
            }
            None => self.route(&key, head, Replay::new(body), within).await?,
        };
        Ok(response.map(|body| bodies::cut_when_unread(body, within)))
    }

    /// Tries the key's owner until it answers, repeating is not safe, or the time is up.
    async fn route(&self, key: &str, head: Parts, body: Replay, within: Duration) -> Result<Response<Body>, Problem> {
        let (deadline, mut tables) = (Instant::now() + within, self.router.subscribe());
        let (mut backoff, mut may_have_run) = (Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), false);
        let (idempotent, mut margin) = (is_idempotent(&head), Duration::ZERO);
        loop {
            tables.mark_unchanged();
            let began = Instant::now();
            let attempt = self.attempt(key, Request::from_parts(head.clone(), body.reader()), idempotent);
            let error = match timeout_at(deadline, attempt).await {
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
            let again_at = Instant::now() + backoff.next(rand::random());
            if !repeat || again_at + margin >= deadline || !body.rewind() {
                return Err(Problem::failed(&error).may_have_run(may_have_run));
            }
            self.router.refresh();
            // A new table ends the pause early.
            drop(timeout_at(again_at, tables.changed()).await);
        }
    }

    async fn attempt(&self, key: &str, request: Request<Body>, idempotent: bool) -> Result<Response<Body>, CallError> {
        let mut tables = self.router.subscribe();
        let owner = self.owner(key)?;
        let moved = async {
            while tables.changed().await.is_ok() {
                if self.owner(key).is_ok_and(|now| now.executor != owner.executor) {
                    return true;
                }
            }
            false
        };
        let response = tokio::select! {
            biased;
            response = self.hops.send(&owner, request) => response?,
            true = moved, if idempotent => {
                return Err(CallError::Unknown(format!("{} lost the shard before it answered", owner.name)));
            }
        };
        let refused = matches!(response.status(), StatusCode::MISDIRECTED_REQUEST | StatusCode::SERVICE_UNAVAILABLE);
        if refused && response.headers().contains_key(SHARD) {
            return Err(CallError::Unreachable(format!("{} does not serve the key's shard now", owner.name)));
        }
        Ok(response)
    }

    /// The key's owner, if it has a tunnel. Callers are redirected to any other.
    fn owner(&self, key: &str) -> Result<Owner, CallError> {
        let no_table = || CallError::Unreachable("the gateway has no routing table yet".to_owned());
        let (routing, _) = self.router.routing().ok_or_else(no_table)?;
        let table = &routing.table;
        let count = u32::try_from(table.routes.len()).ok().and_then(|count| ShardCount::new(count).ok());
        let shard = shard_of_key(key, count.ok_or_else(no_table)?);
        let why = || format!("`shard-manager explain {shard}` says why");
        Err(CallError::Refused(match table.owner(shard) {
            Some((owner, _)) if routing.members.tunnels.get(&owner.executor).is_some() => return Ok(owner.clone()),
            Some((owner, _)) => Refusal::WrongOwner { shard, owner: Some(owner.clone()), revision: table.revision },
            None if table.routes[shard.index()] == Route::Unassigned => Refusal::ShardUnassigned { shard, why: why() },
            None => Refusal::HandoffInProgress { shard, why: why() },
        }))
    }
}

fn key(headers: &HeaderMap) -> Result<String, Problem> {
    let accepted = "a key in percent-encoded UTF-8";
    let key = text(headers, KEY, accepted, |text| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned()))?;
    Ok(key.filter(|key| !key.is_empty()).ok_or_else(|| InvalidValue::new(KEY, "", accepted))?)
}

fn is_idempotent(head: &Parts) -> bool {
    matches!(head.method, Method::GET | Method::HEAD) || head.headers.contains_key("idempotency-key")
}

/// Gives every request the same form, whichever HTTP version it came in: a path, and the authority in `Host`.
fn prepare(head: &mut Parts) -> Result<(), InvalidValue> {
    // A client that offers h2c goes on without it.
    if let Some(protocol) = head.headers.get(header::UPGRADE).filter(|protocol| *protocol != "h2c") {
        let protocol = String::from_utf8_lossy(protocol.as_bytes());
        return Err(InvalidValue::new("upgrade", protocol, "no such header: upgrades are not forwarded"));
    }
    let path = head.uri.path_and_query().filter(|_| head.method != Method::CONNECT).cloned();
    let path = path.ok_or_else(|| InvalidValue::new("method", &head.method, "any but CONNECT, with a path"))?;
    if let Some(Ok(host)) = head.uri.authority().map(|authority| authority.as_str().parse()) {
        head.headers.entry(header::HOST).or_insert(host);
    }
    head.uri = path.into();
    head.extensions.clear();
    remove_connection_headers(&mut head.headers);
    // The gateway has answered it by reading the body.
    head.headers.remove(header::EXPECT);
    // Another gateway would take the request for its own routes without the key.
    if !head.headers.contains_key(KEY) {
        return Err(InvalidValue::new("connection", KEY, "only headers of this connection"));
    }
    Ok(())
}
