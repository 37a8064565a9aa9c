//! Connections to the services that have no tunnel. Idle ones are kept for a moment.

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

/// How long an idle connection is used again. Servers close theirs after 2 s or more, and a request that meets the close has
/// an unknown outcome.
const IDLE: Duration = Duration::from_millis(1500);
/// Idle connections to one service, in one lane.
const MAX_IDLE: usize = 1024;

/// By member, since addresses are reused; the most recently used last.
type Idle = BTreeMap<ExecutorId, Vec<(Connection, Instant)>>;

pub(crate) struct Services {
    dialer: Dialer,
    /// `route.check_hosts`.
    checks_hosts: bool,
    idle: [Arc<Mutex<Idle>>; LANES],
}

impl Services {
    pub(crate) fn new(dialer: Dialer, checks_hosts: bool) -> Self {
        let idle: [_; LANES] = Default::default();
        idle.iter().for_each(|idle| drop(tokio::spawn(close_old(Arc::downgrade(idle)))));
        Self { dialer, checks_hosts, idle }
    }

    pub(crate) async fn connect(&self, to: &Destination, may_reuse: bool) -> Result<Connection, CallError> {
        match may_reuse.then(|| self.take(to.owner.executor)).flatten() {
            Some(connection) => Ok(connection),
            None if self.checks_hosts => Box::pin(probe::open_checked(&self.dialer, to)).await,
            None => Box::pin(probe::open(&self.dialer, &to.owner)).await,
        }
    }

    pub(crate) async fn send(
        &self,
        to: &Destination,
        mut connection: Connection,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let (member, address) = (to.owner.executor, &to.owner.address);
        if !request.headers().contains_key(header::HOST) {
            request.headers_mut().insert(header::HOST, address.as_str().try_into().expect("an address is ASCII"));
        }
        // hyper would drop such a body of a GET.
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
        if connection.is_idle() {
            keep(&self.idle[lane()], member, connection);
        } else {
            let idle = Arc::clone(&self.idle[lane()]);
            tokio::spawn(async move { connection.idle().await.then(|| keep(&idle, member, connection)) });
        }
        Ok(response)
    }

    fn take(&self, member: ExecutorId) -> Option<Connection> {
        let mut idle = lock(&self.idle[lane()]);
        let connections = idle.get_mut(&member)?;
        let recent = std::iter::from_fn(|| connections.pop()).take_while(|(_, since)| since.elapsed() < IDLE);
        recent.map(|(connection, _)| connection).find(Connection::is_idle)
    }
}

fn keep(idle: &Mutex<Idle>, member: ExecutorId, connection: Connection) {
    let (kept, mut idle) = ((connection, Instant::now()), lock(idle));
    match idle.get_mut(&member) {
        Some(connections) if connections.len() < MAX_IDLE => connections.push(kept),
        Some(_) => {}
        None => drop(idle.insert(member, vec![kept])),
    }
}

async fn close_old(idle: Weak<Mutex<Idle>>) {
    while let Some(idle) = {
        sleep(IDLE).await;
        idle.upgrade()
    } {
        lock(&idle).retain(|_, connections| {
            connections.retain(|(_, since)| since.elapsed() < IDLE);
            !connections.is_empty()
        });
    }
}

fn lock(idle: &Mutex<Idle>) -> MutexGuard<'_, Idle> {
    idle.lock().unwrap_or_else(PoisonError::into_inner)
}
