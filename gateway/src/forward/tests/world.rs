//! Three hosts with one shard each, on an in-memory network.

use crate::UnitLinks;
use crate::direct::Direct;
use crate::forward::{Forwarder, Parts, Unit};
use crate::router::{Router, RouterSettings};
use async_trait::async_trait;
use axum::http::{HeaderName, Request, Response, StatusCode, request};
use axum::response::IntoResponse;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::forwarding::Settings;
use leasehold_model::membership::Routing;
use leasehold_model::message::{Owner, Route, RoutingTable};
use leasehold_model::reachability::{Finding, Report, ReportAnswer};
use leasehold_model::routing::{Failure, Pace, Update, shard_of_key};
use leasehold_model::{Address, ExecutorId, ManagerId, Revision, ShardCount, ShardEpoch};
use leasehold_rpc::channel::{ChannelSettings, Dialer};
use leasehold_rpc::managers::Managers;
use leasehold_rpc::middleware::{MEMBER, OUTCOME, PROBE_PATH, SHARD};
use leasehold_rpc::routing::Updates;
use leasehold_rpc::server::{Access, Peer};
use leasehold_rpc::tunnel::Body;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{future, io};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::WatchStream;

pub const SECOND: Duration = Duration::from_secs(1);
pub const LIMIT: usize = 64;

/// What a host does with a request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Act {
    /// Reads the body, and answers after so many seconds.
    Answer(u32),
    /// Sends the head, and so many MiB of a body that does not end.
    Stream(usize),
    /// Sends the head, and then a byte each second for ever.
    Drip,
    /// As `Drip`, without the member's mark, as a proxy in front of it would.
    DripUnmarked,
    ManyHeaders,
    /// Refuses the key's shard for this reason, after so many seconds.
    Refuse(&'static str, u32),
    RefuseAnotherShard,
    NoShard,
    Withhold,
    Crash,
    Hang,
    /// Keeps the host's event loop for this time, even if the caller leaves.
    Compute(Duration),
    /// Closes a connection that was used before, and else answers.
    CloseIfReused,
    /// Answers 500, and runs no further request on that connection.
    Raise,
    /// Sends the body back as it comes, with the request's `Content-Length` in `x-length`.
    Echo,
    /// Answers with the request's headers.
    Mirror,
    /// Middleware without a shard: it refuses a request that has `Expect`, and else answers.
    NoShardIfExpected,
}

/// What listens at a host's address.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub enum Server {
    #[default]
    Member,
    /// The member, behind middleware that answers the probes.
    Guarded,
    AnotherMember,
    Stranger,
    Nobody,
    /// The member, behind a limiter that answers each probe with this status.
    RefusesProbes(u16),
    /// It closes each connection without an answer.
    Closes,
    /// It takes connections, and reads nothing.
    Frozen,
    /// The member, which accepts each connection only after so many seconds.
    Busy(u32),
    /// Connecting never ends, as when the look-up of its name hangs.
    Unresolved,
}

#[derive(Default)]
pub struct Host {
    pub server: Server,
    /// The last is repeated. Without any it answers.
    pub script: Vec<Act>,
    /// How often application code ran.
    pub runs: usize,
    pub probes: usize,
    pub connections: usize,
    /// How long a probe takes, even while the host is idle.
    pub probe_time: Duration,
    /// When its event loop has done the work that it has accepted.
    free_at: Option<Instant>,
}

/// The manager's side of reports.
#[derive(Default)]
pub struct Leader {
    pub reports: Vec<Report>,
    /// The hosts that have given their ids to another gateway.
    pub identified: Vec<ExecutorId>,
    pub is_old: bool,
}

#[derive(Clone)]
struct Manager(watch::Sender<(RoutingTable, Vec<Failure>, bool)>, Arc<Mutex<Leader>>);

#[async_trait]
impl leasehold_rpc::manager::Manager for Manager {
    async fn routing(&self) -> Result<Routing, CallError> {
        let (table, _, leads) = self.0.borrow().clone();
        if leads { Ok(Arc::new(table).into()) } else { Err(CallError::unreachable("away")) }
    }

    async fn report_reachability(&self, report: Report) -> Result<ReportAnswer, CallError> {
        let mut leader = self.1.lock().unwrap();
        let mut mistaken = leader.identified.clone();
        mistaken.retain(|id| report.findings.get(id) == Some(&Finding::Answered));
        leader.reports.push(report);
        if leader.is_old {
            return Err(Refusal::UnknownMethod { what: "reports".into() }.into());
        }
        Ok(ReportAnswer { mistaken, ..ReportAnswer::default() })
    }

    async fn watch_routing(&self, _: Pace) -> Result<Updates, CallError> {
        let updates = WatchStream::new(self.0.subscribe()).flat_map(|(table, failed, _)| {
            stream::iter([Update::Table(Arc::new(table).into()), Update::Failures(failed)])
        });
        Ok(updates.map(|update| Ok(update.into())).boxed())
    }
}

pub fn owner(number: usize) -> Owner {
    let (name, address) = (format!("h{number}").parse().unwrap(), format!("h{number}:1").parse().unwrap());
    Owner { executor: ExecutorId::from_u128(number as u128 + 1).into_follower(), name, address }
}

pub fn owned_by(host: u32) -> Route {
    Route::Owned(host, ShardEpoch::new(1).unwrap())
}

fn shard_of(key: &str) -> u32 {
    shard_of_key(key, ShardCount::new(3).unwrap()).0
}

pub fn request(method: &str, shard: u32) -> request::Builder {
    let key = (0..100).map(|number| format!("k{number}")).find(|key| shard_of(key) == shard).unwrap();
    Request::builder().method(method).header("leasehold-key", key)
}

type Hosts = Arc<[Mutex<Host>; 3]>;

#[derive(Clone)]
pub struct World {
    forwarder: Arc<Forwarder>,
    manager: Manager,
    hosts: Hosts,
}

impl World {
    pub async fn new(change: impl FnOnce(&mut Settings)) -> Self {
        let world = Self::start(change);
        sleep(SECOND).await;
        world
    }

    /// The gateway has done nothing yet.
    pub fn start(change: impl FnOnce(&mut Settings)) -> Self {
        Self::start_in(None, LIMIT, change)
    }

    /// The gateway takes thousands of calls.
    pub async fn roomy(change: impl FnOnce(&mut Settings)) -> Self {
        let world = Self::start_in(None, 10_000, change);
        sleep(SECOND).await;
        world
    }

    /// The gateway of a unit whose own executor is host 0.
    pub async fn unit(change: impl FnOnce(&mut Settings)) -> Self {
        Self::linked_unit(None, change).await
    }

    pub async fn linked_unit(links: Option<Arc<dyn UnitLinks>>, change: impl FnOnce(&mut Settings)) -> Self {
        let executor = Arc::new(|| Some(owner(0)));
        let unit = Unit { health_path: "/readyz".to_owned(), executor, links };
        let world = Self::start_in(Some(unit), LIMIT, change);
        sleep(SECOND).await;
        world
    }

    fn start_in(unit: Option<Unit>, limit: usize, change: impl FnOnce(&mut Settings)) -> Self {
        let (owners, routes) = ((0..3).map(owner).collect(), (0..3).map(owned_by).collect());
        let (cluster, manager) = ("test".parse().unwrap(), ManagerId::from_u128(1));
        let table = RoutingTable { cluster, manager, revision: Revision(1), owners, routes };
        let (manager, hosts) =
            (Manager(watch::Sender::new((table, Vec::new(), true)), Arc::default()), Hosts::default());
        let no_agents = |_: &Address| Err(CallError::unreachable("no agents"));
        let dialer = dialer(&hosts);
        let mut settings = Settings::default();
        change(&mut settings);
        let forwarder = Forwarder::new(Parts {
            router: Router::new(managers(&manager), Arc::new(no_agents), RouterSettings::default()),
            services: Some(dialer.clone()),
            dialer,
            access: Access::default(),
            settings,
            deadline: 30 * SECOND,
            limit: u32::try_from(limit).unwrap(),
            stop: future::pending().boxed(),
            unit,
        });
        Self { forwarder, manager, hosts }
    }

    /// Host 0 follows `script`.
    pub async fn scripted(script: &[Act]) -> Self {
        let world = Self::new(|_| ()).await;
        world.host(0).script = script.to_vec();
        world
    }

    /// A process that reaches the hosts without the gateway.
    pub async fn direct(&self) -> Direct {
        let dialer = dialer(&self.hosts);
        let direct = Direct::new("test".parse().unwrap(), managers(&self.manager), dialer.clone(), dialer);
        sleep(SECOND).await;
        direct
    }

    pub fn host(&self, number: usize) -> MutexGuard<'_, Host> {
        self.hosts[number].lock().unwrap()
    }

    pub fn leader(&self) -> MutexGuard<'_, Leader> {
        self.manager.1.lock().unwrap()
    }

    pub fn runs(&self) -> [usize; 3] {
        [0, 1, 2].map(|number| self.host(number).runs)
    }

    /// Gives shard 0 another route, in order or because a host has `failed`.
    pub fn reroute(&self, route: Route, failed: Option<usize>) {
        self.manager.0.send_modify(|(table, failures, _)| {
            (table.revision, table.routes[0]) = (table.revision.next(), route);
            failures.extend(failed.map(|host| Failure { executor: owner(host).executor, revision: table.revision }));
        });
    }

    pub fn set_route(&self, shard: usize, route: Route) {
        self.manager
            .0
            .send_modify(|(table, ..)| (table.revision, table.routes[shard]) = (table.revision.next(), route));
    }

    pub fn unassign_all(&self) {
        self.manager.0.send_modify(|(table, ..)| {
            table.revision = table.revision.next();
            table.routes.fill(Route::Unassigned);
        });
    }

    pub fn lose_leader(&self) {
        self.manager.0.send_modify(|(.., leads)| *leads = false);
    }

    pub async fn send(&self, request: request::Builder, body: axum::body::Body) -> Response<Body> {
        self.forwarder.answer(&Peer::default(), request.body(Body::new(body)).unwrap()).await
    }

    /// Sends a request now. Gives its status, and its problem if it has one.
    pub fn ask(&self, request: request::Builder) -> impl Future<Output = (u16, Value)> + use<> {
        let world = self.clone();
        let answer = tokio::spawn(async move {
            let (head, body) = world.send(request, ().into()).await.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            (head.status.as_u16(), serde_json::from_slice(&body).unwrap_or_default())
        });
        answer.map(Result::unwrap)
    }
}

fn managers(manager: &Manager) -> Managers {
    let manager = manager.clone();
    Managers::over(&["m:1".parse().unwrap()], move |_| Arc::new(manager.clone()))
}

fn dialer(hosts: &Hosts) -> Dialer {
    let hosts = Arc::clone(hosts);
    // The connect timeout is longer than a probe's, so that it does not end the wait for an unresolved host.
    let settings = ChannelSettings { connect_timeout: 10 * SECOND, ..ChannelSettings::default() };
    Dialer::with_connector(move |to| connect(Arc::clone(&hosts), to)).settings(settings)
}

async fn connect(hosts: Hosts, to: Address) -> io::Result<tokio::io::DuplexStream> {
    let number = (0..3).find(|number| owner(*number).address == to).unwrap();
    let server = hosts[number].lock().unwrap().server;
    if server == Server::Nobody {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    if server == Server::Unresolved {
        return future::pending().await;
    }
    hosts[number].lock().unwrap().connections += 1;
    let ((near, far), used) = (tokio::io::duplex(1 << 20), Mutex::new(false));
    let has_raised = Arc::new(AtomicBool::new(false));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        // The probe that begins each connection is no use of it.
        let reused = std::mem::replace(&mut *used.lock().unwrap(), request.uri() != PROBE_PATH);
        let hosts = Arc::clone(&hosts);
        let has_raised = Arc::clone(&has_raised);
        async move {
            if has_raised.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let answer = answer(&hosts[number], (number, server), request, reused).await?;
            has_raised.store(answer.status() == StatusCode::INTERNAL_SERVER_ERROR, Ordering::Relaxed);
            io::Result::Ok(answer)
        }
    });
    tokio::spawn(async move {
        if let Server::Busy(seconds) = server {
            sleep(seconds * SECOND).await;
        }
        hyper::server::conn::http1::Builder::new().serve_connection(hyper_util::rt::TokioIo::new(far), service).await
    });
    Ok(near)
}

async fn answer(
    host: &Mutex<Host>,
    (number, server): (usize, Server),
    request: Request<Incoming>,
    reused: bool,
) -> io::Result<axum::response::Response> {
    if server == Server::Frozen {
        return future::pending().await;
    }
    if server == Server::Closes {
        return Err(io::ErrorKind::ConnectionReset.into());
    }

    let probe_time = host.lock().unwrap().probe_time;
    if request.uri() == PROBE_PATH && !probe_time.is_zero() {
        sleep(probe_time).await;
    }

    // A probe waits for the event loop like any request.
    let free_at = host.lock().unwrap().free_at.filter(|at| *at > Instant::now() && request.uri() == PROBE_PATH);
    if let Some(free_at) = free_at {
        sleep_until(free_at).await;
    }

    let id = owner(if server == Server::AnotherMember { 9 } else { number }).executor.to_string();
    let act = {
        let (mut host, is_probe) = (host.lock().unwrap(), request.uri() == PROBE_PATH);
        host.probes += usize::from(is_probe);
        match server {
            Server::Stranger => {
                host.runs += usize::from(!is_probe);
                return Ok(request.headers().clone().into_response());
            }
            Server::Guarded if is_probe => return Ok(StatusCode::UNAUTHORIZED.into_response()),
            Server::RefusesProbes(status) if is_probe => {
                return Ok(StatusCode::from_u16(status).unwrap().into_response());
            }
            _ if request.headers()[MEMBER] != id => {
                return Ok((StatusCode::MISDIRECTED_REQUEST, [(MEMBER, id)]).into_response());
            }
            _ if is_probe => return Ok((StatusCode::NO_CONTENT, [(MEMBER, id)]).into_response()),
            Server::Member | Server::Guarded | Server::AnotherMember | Server::Busy(_) | Server::RefusesProbes(_) => {}
            Server::Nobody | Server::Frozen | Server::Unresolved | Server::Closes => {
                unreachable!("it reads no request")
            }
        }
        let act =
            if host.script.len() > 1 { host.script.remove(0) } else { *host.script.first().unwrap_or(&Act::Answer(0)) };
        let is_expected = request.headers().contains_key("expect");
        let act = if act == Act::NoShardIfExpected && is_expected { Act::NoShard } else { act };
        if act == Act::CloseIfReused && reused {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        host.runs += usize::from(!matches!(act, Act::Refuse(..) | Act::NoShard));
        act
    };
    if let Act::Compute(cost) = act {
        let done_at = {
            let mut host = host.lock().unwrap();
            let begins_at = host.free_at.map_or_else(Instant::now, |at| at.max(Instant::now()));
            *host.free_at.insert(begins_at + cost)
        };
        sleep_until(done_at).await;
    }

    let mark = (act != Act::DripUnmarked).then_some([(MEMBER, id)]);
    Ok((mark, perform(act, request).await?).into_response())
}

async fn perform(act: Act, request: Request<Incoming>) -> io::Result<axum::response::Response> {
    let shard = request.headers().get("leasehold-key").map_or(0, |key| shard_of(key.to_str().unwrap()));
    Ok(match act {
        Act::Answer(seconds) => {
            request.into_body().collect().await.map_err(io::Error::other)?;
            sleep(seconds * SECOND).await;
            ().into_response()
        }
        Act::NoShardIfExpected => {
            let body = request.into_body().collect().await.map_err(io::Error::other)?;
            [("x-length", body.to_bytes().len())].into_response()
        }
        Act::CloseIfReused | Act::Compute(_) => ().into_response(),
        Act::Mirror => request.headers().clone().into_response(),
        Act::Raise => (StatusCode::INTERNAL_SERVER_ERROR, r#"{"raised": true}"#).into_response(),
        Act::Echo => {
            let length = request.headers().get("content-length").map(|length| [("x-length", length.clone())]);
            (length, axum::body::Body::new(request.into_body())).into_response()
        }
        Act::Stream(mib) => {
            let chunks = stream::iter([io::Result::Ok(vec![0; mib << 20])]).chain(stream::pending());
            axum::body::Body::from_stream(chunks).into_response()
        }
        Act::Drip | Act::DripUnmarked => {
            let bytes = stream::repeat(()).then(|()| sleep(SECOND).map(|()| io::Result::Ok(".")));
            axum::body::Body::from_stream(bytes).into_response()
        }
        Act::ManyHeaders => {
            axum::response::AppendHeaders(vec![(HeaderName::from_static("set-cookie"), "a=b"); 1000]).into_response()
        }
        Act::Refuse(reason, seconds) => {
            sleep(seconds * SECOND).await;
            let problem = serde_json::json!({"reason": reason, "why": "it is loading here"}).to_string();
            (StatusCode::SERVICE_UNAVAILABLE, [(SHARD, shard)], problem).into_response()
        }
        Act::RefuseAnotherShard => (StatusCode::MISDIRECTED_REQUEST, [(SHARD, shard + 1)]).into_response(),
        Act::NoShard => (StatusCode::SERVICE_UNAVAILABLE, [(SHARD, "none")]).into_response(),
        Act::Withhold => (StatusCode::GATEWAY_TIMEOUT, [(OUTCOME, "unknown")]).into_response(),
        Act::Crash => return Err(io::ErrorKind::ConnectionReset.into()),
        Act::Hang => future::pending().await,
    })
}
