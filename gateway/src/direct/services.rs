//! Connections to the services that have no tunnel.
//!
//! An idle connection is kept briefly for the next request. Each lane (see [`crate::cores`]) has its own pool.
//!
//! A new connection waits behind all others that a busy service has not accepted yet. So a sender that cannot afford
//! that wait keeps its connection out of the pool, in a [`KeptConnection`].

use super::hop::Destination;
use super::probe;
use crate::cores::{LANES, lane};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Body as _;
use leasehold_model::ExecutorId;
use leasehold_model::error::CallError;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::http1::{Connection, UPGRADE};
use leasehold_rpc::middleware::MEMBER;
use leasehold_rpc::tunnel::Body;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long an idle connection may be reused. Servers close theirs after 2 s or more, and a request that is sent just
/// as the server closes has an unknown outcome.
const IDLE: Duration = Duration::from_millis(1500);
/// The most idle connections to one service, in one lane.
const MAX_IDLE: usize = 1024;

/// The idle connections of each executor, with the time at which each became idle. The most recently used is last.
/// They are not kept by address, because addresses are reused.
type Idle = BTreeMap<ExecutorId, Vec<(Connection, Instant)>>;

/// Which open connection a request may take, instead of a new one.
#[derive(Clone, Copy)]
pub enum Reuse<'a> {
    /// None. Its new connection goes to the pool afterwards.
    Never,
    /// An idle one from the pool.
    Pooled,
    /// This one, or else one from the pool. The connection is kept here afterwards. The request must be safe to repeat,
    /// because it is sent again if the kept connection breaks.
    Kept(&'a KeptConnection),
}

/// Holds the connection of a series of requests between two of them. It closes when this is dropped.
#[derive(Default)]
pub struct KeptConnection(Mutex<Option<(ExecutorId, Connection)>>);

impl KeptConnection {
    pub(super) fn leads_to(&self, executor: ExecutorId) -> bool {
        lock(&self.0).as_ref().is_some_and(|(peer, _)| *peer == executor)
    }

    /// Takes the connection once its last answer has ended, unless it is closed or leads to another executor.
    async fn take(&self, executor: ExecutorId) -> Option<Connection> {
        let (peer, mut connection) = lock(&self.0).take()?;
        if peer == executor && connection.idle().await { Some(connection) } else { None }
    }
}

pub(crate) struct Services {
    dialer: Dialer,
    /// Whether new connections are probed first. A gateway's are. A method call needs no probe, because only the
    /// middleware serves its path.
    checks_hosts: bool,
    idle: [Arc<Mutex<Idle>>; LANES],
}

impl Services {
    pub(crate) fn new(dialer: Dialer, checks_hosts: bool) -> Self {
        let idle: [Arc<Mutex<Idle>>; LANES] = Default::default();
        for pool in &idle {
            tokio::spawn(close_old(Arc::downgrade(pool)));
        }
        Self { dialer, checks_hosts, idle }
    }

    /// A connection to the executor: an open one if `reuse` allows it and there is one, or else a new one.
    pub(crate) async fn connect(&self, to: &Destination, reuse: Reuse<'_>) -> Result<Connection, CallError> {
        let executor = to.owner.executor;
        let open = match reuse {
            Reuse::Never => None,
            Reuse::Pooled => self.take(executor),
            Reuse::Kept(kept) => kept.take(executor).await.or_else(|| self.take(executor)),
        };
        if let Some(connection) = open {
            return Ok(connection);
        }

        if self.checks_hosts {
            Box::pin(probe::open_checked(&self.dialer, to)).await
        } else {
            Box::pin(probe::open(&self.dialer, &to.owner)).await
        }
    }

    /// Sends a request, and keeps the connection for reuse once the answer has ended.
    pub(crate) async fn send(
        &self,
        to: &Destination,
        mut connection: Connection,
        reuse: Reuse<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let member = to.owner.executor;
        let address = &to.owner.address;
        if !request.headers().contains_key(header::HOST) {
            request.headers_mut().insert(header::HOST, address.as_str().try_into().expect("an address is ASCII"));
        }

        // Without `Content-Length` or `Transfer-Encoding`, hyper would drop the body of a GET.
        let has_body = !request.body().is_end_stream() && !request.headers().contains_key(UPGRADE);
        if has_body && !request.headers().contains_key(header::CONTENT_LENGTH) {
            request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }

        let response = connection.send(request).await?;
        if self.checks_hosts && response.headers().get(MEMBER) == Some(&to.host.member) {
            probe::note_mark(to);
        }

        // After an uncaught exception, servers such as uvicorn close the connection without saying so.
        if response.status() == StatusCode::INTERNAL_SERVER_ERROR {
            return Ok(response);
        }
        if let Reuse::Kept(kept) = reuse {
            *lock(&kept.0) = Some((member, connection));
        } else if connection.is_idle() {
            keep(&self.idle[lane()], member, connection);
        } else {
            let idle = Arc::clone(&self.idle[lane()]);
            tokio::spawn(async move {
                if connection.idle().await {
                    keep(&idle, member, connection);
                }
            });
        }
        Ok(response)
    }

    /// Takes the most recently used connection that is still open, unless it has been idle for too long.
    fn take(&self, member: ExecutorId) -> Option<Connection> {
        let mut idle = lock(&self.idle[lane()]);
        let connections = idle.get_mut(&member)?;
        while let Some((connection, idle_since)) = connections.pop() {
            if idle_since.elapsed() >= IDLE {
                return None;
            }
            if connection.is_idle() {
                return Some(connection);
            }
        }
        None
    }
}

fn keep(idle: &Mutex<Idle>, member: ExecutorId, connection: Connection) {
    let kept = (connection, Instant::now());
    let mut idle = lock(idle);
    match idle.get_mut(&member) {
        Some(connections) if connections.len() < MAX_IDLE => connections.push(kept),
        Some(_) => {}
        None => drop(idle.insert(member, vec![kept])),
    }
}

/// Closes the connections that have been idle for too long, until the pool is dropped.
async fn close_old(idle: Weak<Mutex<Idle>>) {
    loop {
        sleep(IDLE).await;
        let Some(idle) = idle.upgrade() else { return };
        lock(&idle).retain(|_, connections| {
            connections.retain(|(_, since)| since.elapsed() < IDLE);
            !connections.is_empty()
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
