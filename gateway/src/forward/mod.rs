//! Forwards HTTP requests to the service that owns their key: to its address, or down its tunnel.
//!
//! | an attempt ends | the request is repeated |
//! | --- | --- |
//! | not sent, or with a refusal of its own shard | until its deadline |
//! | without an answer, or its answer is withheld because the lease ended | once, if it is a GET or a HEAD, or has an `Idempotency-Key` |
//! | with a refusal of another shard, or any other answer | never |
//!
//! To repeat a request, the gateway keeps the first 64 KiB of its body. Once more was sent, the request is not
//! repeated. So a body that may be longer is held back until the service answers `100 Continue`.
//!
//! A request is *relayed* if another gateway has chosen its owner, and has sent it here because the owner's tunnel is
//! here. A *unit* is one `shard-manager up` or `dev`, which runs a gateway beside its application.

mod access_log;
mod call;
mod download;
mod error_log;
mod head;
mod key;
mod length;
mod overload;
mod replay;
mod spool;
#[cfg(test)]
mod tests;
mod underscores;
mod websocket;

use crate::cors::CrossOrigin;
use crate::direct::hop::{self, Destination, FAILURE, Hops};
use crate::direct::services::Services;
use crate::http::{text, unauthorized, within};
use crate::problem::{EXECUTOR, Problem};
use crate::reachability::{self, Prober, UnitLinks};
use crate::retry::{Deadline, Retrier, Target, Unanswered};
use crate::router::{Host, Router, RouterSettings};
use access_log::{Description, Visit};
use axum::http::request::Parts as Head;
use axum::http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header};
use axum::response::IntoResponse;
use call::{Forwarded, Order};
use download::Download;
use error_log::ErrorLog;
use futures::FutureExt;
use futures::future::{BoxFuture, RemoteHandle, Shared};
use head::Sender;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use key::{KEY, Sources};
use leasehold_model::ExecutorId;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::forwarding::{Keyless, Settings};
use leasehold_model::message::Owner;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::http1::{UPGRADE, WEBSOCKET};
use leasehold_rpc::middleware::{CALL_PATH, MEMBER, PROBE_PATH};
use leasehold_rpc::security::peer::is_from_peer;
use leasehold_rpc::security::rules::Rule;
use leasehold_rpc::security::{Denied, HeldTokens};
use leasehold_rpc::server::{Access, Peer};
use leasehold_rpc::tunnel::Body;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use replay::Replay;
use spool::Spool;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use websocket::Handshake;

const FORWARDING_IS_OFF: &str = "call the owner, or set route.forward at this gateway";
const NO_LEADER: &str = "this gateway finds no leader among the managers";

/// How long a unit's gateway waits for the answer to a request that it has sent, unless `route.call_deadline` is set.
/// This is also nginx's default.
const UNIT_ANSWER_TIME: Duration = Duration::from_secs(60);

type Stop = Shared<BoxFuture<'static, ()>>;

/// What a [`Forwarder`] is made of.
pub struct Parts {
    /// Supplies the routing table.
    pub router: Router,
    /// Reaches other gateways, and the executors of agents.
    pub dialer: Dialer,
    /// Reaches services without a tunnel. With `None`, requests for such services are redirected.
    pub services: Option<Dialer>,
    /// Checks the callers.
    pub access: Access,
    /// Where keys are, and which proxies are trusted.
    pub settings: Settings,
    /// How long a request waits for its answer by default.
    pub deadline: Duration,
    /// How many requests may wait for their answers.
    pub limit: u32,
    /// Resolves when the gateway stops. WebSockets are then closed, so that their clients go to another gateway.
    pub stop: BoxFuture<'static, ()>,
    /// Set if the gateway runs beside its application.
    pub unit: Option<Unit>,
}

/// What `shard-manager up` and `dev` add to their gateway.
#[derive(Clone)]
pub struct Unit {
    /// The path of the unit's health check. The gateway answers it itself, and does not forward it.
    pub health_path: String,
    /// Returns the unit's own executor, or `None` while it is not ready. Requests without a key go there first.
    pub executor: Arc<dyn Fn() -> Option<Owner> + Send + Sync>,
    /// The unit's links to other units. `None` under `dev`.
    pub links: Option<Arc<dyn UnitLinks>>,
}

/// Forwards the requests of one gateway.
pub struct Forwarder {
    router: Router,
    access: Access,
    settings: Settings,
    hops: Hops,
    /// Reaches services for the probes that show an overload. `None` unless the gateway probes regularly.
    probe_dialer: Option<Dialer>,
    /// `None` without `route.buffer_uploads`.
    spool: Option<Spool>,
    /// The default time limit for reaching an owner and sending it the request, including retries.
    deadline: Duration,
    /// The default time limit for the answer to begin, which applies once the request has been sent. It counts from the
    /// same moment as `deadline`.
    answer_time: Duration,
    errors: ErrorLog,
    retrier: Retrier,
    /// Whether a request that has reached no owner waits for one.
    waits_for_owners: AtomicBool,
    stop: Stop,
    unit: Option<Unit>,
    outcomes: Family<[(&'static str, &'static str); 1], Counter>,
    /// The counter of the outcome `answered`, cached because nearly every request needs it.
    answered: OnceLock<Counter>,
    /// The task that reports unreachable executors. It ends when this is dropped.
    _reporting: RemoteHandle<()>,
}

/// Where a request came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Port {
    Http,
    /// The tunnel port. It faces other networks, so its requests are forwarded only to tunnels.
    Tunnels {
        /// Whether the request has the credential of another gateway of the cluster.
        from_gateway: bool,
    },
}

/// Where a request came in, and from whom.
#[derive(Clone, Copy)]
struct Origin<'a> {
    port: Port,
    peer: &'a Peer,
    is_websocket: bool,
}

/// An answer whose body is still to come.
struct Answer {
    response: Response<Body>,
    /// The owner that has answered. `None` unless this gateway has chosen that owner.
    from: Option<Destination>,
    /// The host whose application has written the answer. `None` if something in front of it may have.
    author: Option<Arc<Host>>,
    /// How long the caller may pause its reading. `None` if the request was relayed, since the
    /// first gateway limits that.
    patience: Option<Duration>,
}

/// Whether the percent-decoded path of `uri` ends with `reserved`. The service may be mounted under a prefix.
fn ends_with(uri: &Uri, reserved: &str) -> bool {
    std::borrow::Cow::from(percent_encoding::percent_decode_str(uri.path())).ends_with(reserved.as_bytes())
}

/// Whether the request calls a method of an object.
fn is_method_call(head: &Head) -> bool {
    ends_with(&head.uri, CALL_PATH)
}

impl Forwarder {
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(parts: Parts) -> Arc<Self> {
        let Parts { router, dialer, services, access, settings, deadline, limit, stop, unit } = parts;

        let prober = Prober { router: router.clone(), executors: dialer.clone(), services: services.clone() };
        let links = unit.as_ref().and_then(|unit| unit.links.clone());
        let _reporting = reachability::start(router.clone(), settings.probes_regularly.then_some(prober), links);

        let probe_dialer = if settings.probes_regularly { services.clone() } else { None };
        let services = services.map(|dialer| Services::new(dialer, true));
        let hops = Hops::new(router.clone(), dialer, access.security().clone(), services);
        let retrier = Retrier::new("forwarded requests", &RouterSettings::with_calls(limit as usize));
        let spool = settings.buffer_space_mib.map(Spool::new);
        let answer_time = if unit.is_some() && !settings.is_deadline_set { UNIT_ANSWER_TIME } else { deadline };

        Arc::new(Self {
            router,
            access,
            settings,
            hops,
            probe_dialer,
            spool,
            deadline,
            answer_time,
            errors: ErrorLog::new(),
            retrier,
            waits_for_owners: AtomicBool::new(true),
            stop: stop.shared(),
            unit,
            outcomes: Family::default(),
            answered: OnceLock::new(),
            _reporting,
        })
    }

    /// From now on, a request whose attempt fails gets its error at once, as if its time were up.
    pub fn stop_waiting_for_owners(&self) {
        self.waits_for_owners.store(false, Ordering::Relaxed);
    }

    /// Whether the gateway's own health checks are served at the port that forwards.
    #[must_use]
    pub fn shares_port(&self) -> bool {
        self.unit.is_some() || self.settings.keyless == Keyless::Gateway
    }

    /// Whether a request is for the gateway's own health or metrics, whatever `route.key` says.
    #[must_use]
    pub fn is_probe<B>(&self, request: &Request<B>) -> bool {
        if let Some(unit) = &self.unit {
            return request.uri().path() == unit.health_path;
        }
        let has_path = matches!(request.uri().path(), "/livez" | "/readyz" | "/metrics");
        has_path && self.shares_port() && !Sources::of(&self.settings).is_in_header(request.headers())
    }

    /// Whether a request is one to forward.
    #[must_use]
    pub fn wants<B>(&self, request: &Request<B>) -> bool {
        let has_key = || Sources::of(&self.settings).is_present(request.uri(), request.headers());
        let is_for_middleware = self.unit.is_some() && ends_with(request.uri(), PROBE_PATH);
        (self.settings.keyless != Keyless::Gateway || has_key()) && !self.is_probe(request) && !is_for_middleware
    }

    /// Whether a request at the tunnel port is one to forward. Only headers decide, because a pattern of `route.key`
    /// could match that port's own paths.
    pub(crate) fn wants_at_tunnel_port<B>(request: &Request<B>) -> bool {
        request.headers().contains_key(KEY) || request.headers().contains_key(MEMBER)
    }

    /// `None` unless the request comes from one of `route.cors_origins`.
    #[must_use]
    pub fn cross_origin<B>(&self, request: &Request<B>) -> Option<Box<CrossOrigin>> {
        CrossOrigin::of(&self.settings.cors_origins, request)
    }

    /// Whether an answer of [`Self::answer`] is a gateway's error, and not the service's.
    #[must_use]
    pub fn is_own_error<B>(response: &Response<B>) -> bool {
        response.headers().contains_key(FAILURE)
    }

    /// How long a request may wait. An invalid `Leasehold-Timeout` is refused later.
    #[must_use]
    pub fn patience<B>(&self, request: &Request<B>) -> Duration {
        within(request.headers()).ok().flatten().unwrap_or(self.deadline)
    }

    /// How long the caller of a request may read nothing of its answer.
    #[must_use]
    pub fn longest_pause<B>(&self, request: &Request<B>) -> Duration {
        self.patience(request).max(download::MIN_PATIENCE)
    }

    /// The `OVERLOADED` answer to a request that came on a connection beyond the `limit` of open connections.
    #[must_use]
    pub fn too_many_connections<B>(&self, peer: &Peer, request: Request<B>, limit: usize) -> Response<Body> {
        let limit = limit as u64;
        let refusal = Refusal::Overloaded { resource: "connections".to_owned(), used: limit, limit };
        let (head, _) = request.into_parts();
        let visit = Visit::begin(&self.settings, peer, &head);
        self.fail(Problem::refused(&refusal).may_have_run(false), peer, &head, visit)
    }

    /// Adds the metric `forwarded_requests`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        registry.register(
            "forwarded_requests",
            "Forwarded requests by outcome: answered, or the error's code",
            self.outcomes.clone(),
        );
    }

    /// Answers a request at the gateway's HTTP port: with the owner's answer, or with a problem.
    pub fn answer(&self, peer: &Peer, request: Request<Body>) -> impl Future<Output = Response<Body>> {
        self.answer_at(Port::Http, peer, request)
    }

    /// Answers a request at the gateway's tunnel port: with the owner's answer, or with a problem.
    pub(crate) async fn answer_at_tunnel_port(&self, peer: &Peer, request: Request<Body>) -> Response<Body> {
        let from_gateway = self.router.routing().is_some_and(|(it, _)| is_from_peer(request.headers(), &it.members));
        self.answer_at(Port::Tunnels { from_gateway }, peer, request).await
    }

    async fn answer_at(&self, port: Port, peer: &Peer, request: Request<Body>) -> Response<Body> {
        let (mut head, mut body) = request.into_parts();
        let mut visit = Visit::begin(&self.settings, peer, &head);

        let (rule, from_gateway) = match port {
            Port::Tunnels { from_gateway } if is_method_call(&head) => (Rule::Member, from_gateway),
            Port::Http => (Rule::Caller, false),
            Port::Tunnels { from_gateway } => (self.access.at_tunnel_port(Rule::Caller, from_gateway), from_gateway),
        };
        if let Err(denied) = self.access.check("a request with Leasehold-Key", rule, peer, &head.headers) {
            visit.failed(denied.reason());
            visit.answered(StatusCode::UNAUTHORIZED);
            return refuse_credentials(denied);
        }

        // Remember the token that admitted the request, so that its streams are cut if that token is removed. A relayed
        // request is exempt. Its first gateway watches the caller's token, and a change of the join token must not cut
        // it here.
        let held = if from_gateway { HeldTokens::default() } else { self.access.held_tokens(rule, &head.headers) };
        let mut handshake = None;
        if let Some((websocket, upload)) = Handshake::of(&mut head) {
            handshake = Some(websocket);
            body = upload;
        }
        let body = if body.is_end_stream() { body } else { held.clone().guard(body) };

        let origin = Origin { port, peer, is_websocket: handshake.is_some() };
        let outcome = |outcome| self.outcomes.get_or_create(&[("outcome", outcome)]).clone();
        match self.forward(origin, &mut head, body, &mut visit).await {
            Ok(Answer { response, from, author, patience }) => {
                self.answered.get_or_init(|| outcome("answered")).inc();
                let upgrades = response.headers().contains_key(UPGRADE);
                visit.answered(if upgrades { StatusCode::SWITCHING_PROTOCOLS } else { response.status() });

                let response = response.map(|body| {
                    let download = Download::new(body, from, author, visit);
                    match patience {
                        Some(patience) => held.guard(download.cut_when_unread(patience)),
                        None => held.guard(Body::new(download)),
                    }
                });
                match handshake {
                    Some(handshake) => handshake.answer(response, self.stop.clone()),
                    None => response,
                }
            }
            Err(problem) => {
                outcome(problem.reason()).inc();
                self.fail(problem, peer, &head, visit)
            }
        }
    }

    /// The gateway's own answer to a request that no owner has answered.
    fn fail(&self, problem: Problem, peer: &Peer, head: &Head, mut visit: Visit) -> Response<Body> {
        self.errors.failed(&problem, &visit, || Description::of(&self.settings, peer, head));
        visit.failed(problem.reason());
        visit.answered(problem.status());
        ([(FAILURE, HeaderValue::from_static(problem.reason()))], problem).into_response().map(Body::new)
    }

    /// Checks and rewrites a request whose caller was admitted, and sends it to its owner.
    async fn forward(
        &self,
        origin: Origin<'_>,
        head: &mut Head,
        mut body: Body,
        visit: &mut Visit,
    ) -> Result<Answer, Problem> {
        let Origin { port, peer, is_websocket } = origin;

        // Refuse calls of objects' methods from the public. Only executors and workers may make them, and their calls
        // arrive at the tunnel port with the owner's id in `EXECUTOR`.
        if is_method_call(head) && (port == Port::Http || !head.headers.contains_key(EXECUTOR)) {
            let what = "methods are not public; call a route of the service".to_owned();
            return Err(Problem::refused(&Refusal::UnknownMethod { what }).may_have_run(false));
        }

        // Read the headers that are meant for the gateway, before any are rewritten.
        let given = within(&head.headers)?.map(Deadline::after);
        let relayed_for = text(&head.headers, &EXECUTOR, "an executor's id", |text| text.parse().ok())?;
        let expects_continue = head::lists(&head.headers, header::EXPECT, "100-continue");
        let sender = self.sender(port, peer, &head.headers, relayed_for.is_some());
        if relayed_for.is_some() {
            hop::restore_names(&mut head.headers);
            // The authority of a relayed request is this gateway's address, which must not replace the caller's `Host`.
            head.uri = head.uri.path_and_query().cloned().map_or_else(Default::default, Into::into);
        } else {
            head.headers.remove(UPGRADE);
        }
        let sources = self.key_sources(sender);
        let key = sources.read(&head.uri, &head.headers)?;

        // Rewrite the head for the service.
        underscores::screen(&mut head.headers, &self.settings)?;
        if sender == Sender::Caller && head::remove_forwarding_headers(&mut head.headers) {
            self.errors.dropped_forwarding_headers(peer);
        }
        head::prepare(head, peer, sender)?;
        if !head::count_hop(head) {
            return Ok(Answer {
                response: StatusCode::NO_CONTENT.into_response().map(Body::new),
                from: None,
                author: None,
                patience: None,
            });
        }
        if key.is_none() && port != Port::Http && relayed_for.is_none() {
            return Err(sources.absent().into());
        }
        key::write(&mut head.headers, key.as_deref());
        if is_websocket {
            head.headers.insert(UPGRADE, WEBSOCKET);
            head.headers.remove(header::CONTENT_LENGTH);
        }

        if relayed_for.is_none() && length::is_missing(&head.headers, &body) {
            let adding = Box::pin(length::add(&mut head.headers, body, self.spool.as_ref(), given.as_ref()));
            body = adding.await.map_err(|problem| problem.may_have_run(false))?;
        }

        let answer_time = given.as_ref().map_or(self.answer_time, Deadline::within);
        let (deadline, body) = self.deadline(given, body);
        let answer_deadline = deadline.with_time(answer_time);
        let mut answer = if let Some(executor) = relayed_for {
            let request = Request::from_parts(head.clone(), body);
            Box::pin(self.pass_on(executor, request, &answer_deadline)).await?
        } else {
            let request = Replay::new(head, body, expects_continue);
            let order = Order { port, key: key.as_deref(), request, answer_deadline: &answer_deadline };
            let mut call = Forwarded::new(self, order, visit);
            let answer = self.retrier.run(&mut call, &deadline).await;
            let (mut response, from) = answer.map_err(|ended| self.problem(port, &ended))?;
            let author = from.host.is_author_of(response.headers()).then(|| Arc::clone(&from.host));
            response.headers_mut().remove(MEMBER);
            if !is_websocket {
                response.headers_mut().remove(UPGRADE);
            }
            Answer { response, from: Some(from), author, patience: None }
        };

        head::clean(&mut answer.response);
        answer.patience = (sender != Sender::Gateway).then(|| deadline.within().max(download::MIN_PATIENCE));
        Ok(answer)
    }

    /// The request's deadline, and its body. The default deadline restarts with each part of the upload. A deadline
    /// that the caller has `given` does not.
    fn deadline(&self, given: Option<Deadline>, upload: Body) -> (Deadline, Body) {
        if let Some(given) = given {
            return (given, upload);
        }

        let mut deadline = Deadline::after(self.deadline);
        if upload.is_end_stream() {
            return (deadline, upload);
        }

        let restart = deadline.restarter();
        let note_progress = move |frame| {
            restart();
            frame
        };
        (deadline, Body::new(upload.map_frame(note_progress)))
    }

    /// Where the key of a request is looked for. Only another gateway has found it already. Callers can reach the
    /// tunnel port too, so the port makes no difference.
    fn key_sources(&self, sender: Sender) -> Sources<'_> {
        if sender == Sender::Gateway { Sources::Header } else { Sources::of(&self.settings) }
    }

    fn sender(&self, port: Port, peer: &Peer, headers: &HeaderMap, is_relayed: bool) -> Sender {
        let is_trusted = |host| head::is_trusted(host, &self.settings);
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

    /// Sends a relayed request down a tunnel at this gateway. It is never relayed again, and never repeated here: the
    /// first gateway decides on repeats.
    async fn pass_on(
        &self,
        executor: ExecutorId,
        request: Request<Body>,
        deadline: &Deadline,
    ) -> Result<Answer, CallError> {
        let table = self.router.routing().map(|(routing, _)| routing.table);
        let owners = table.as_ref().map_or(&[][..], |table| &table.owners);
        let owner = owners.binary_search_by_key(&executor, |it| it.executor).ok().map(|at| owners[at].clone());
        let place = self.retrier.places.take(&Target { shard: None, owner, may_burst: owners.len() == 1 })?;

        let late = || CallError::Unknown(format!("no answer within {:?}", deadline.within()));
        let response = deadline.limit(Box::pin(self.hops.pass_on(executor, request))).await.ok_or_else(late)??;
        place.answered();

        // This gateway holds the executor's tunnel, so it is the one that probes the executor.
        let host = self.router.host(executor);
        let author = host.is_author_of(response.headers()).then_some(host);
        if let Some(author) = &author {
            author.note_heard();
        }
        Ok(Answer { response, from: None, author, patience: None })
    }

    /// The error for a request whose attempts are over, with advice if the likely cause is known.
    fn problem(&self, port: Port, ended: &Unanswered) -> Problem {
        let error = ended.error();
        let problem = Problem::failed(&error).may_have_run(ended.attempts.may_have_run);
        if port == Port::Http && matches!(error, CallError::Refused(Refusal::WrongOwner { .. })) {
            problem.with_advice(FORWARDING_IS_OFF)
        } else if ended.out_of_time && self.router.lacks_leader() {
            problem.with_advice(NO_LEADER)
        } else {
            problem
        }
    }
}

/// The gateway's own answer to a request that lacks credentials.
fn refuse_credentials(denied: Denied) -> Response<Body> {
    ([(FAILURE, HeaderValue::from_static(denied.reason()))], unauthorized(denied)).into_response().map(Body::new)
}
