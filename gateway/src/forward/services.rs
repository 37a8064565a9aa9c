//! Connections to the services that have no tunnel. Idle ones are kept for a moment.

use crate::cores::{LANES, lane};
use axum::http::{HeaderValue, Request, Response, header};
use hyper::body::Body as _;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::http1::{Connection, UPGRADE};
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

/// By address, the most recently used last.
type Idle = BTreeMap<Address, Vec<(Connection, Instant)>>;

pub(super) struct Services {
    dialer: Dialer,
    idle: [Arc<Mutex<Idle>>; LANES],
}

impl Services {
    pub(super) fn new(dialer: Dialer) -> Self {
        let idle: [_; LANES] = Default::default();
        idle.iter().for_each(|idle| drop(tokio::spawn(close_old(Arc::downgrade(idle)))));
        Self { dialer, idle }
    }

    pub(super) async fn send(
        &self,
        address: &Address,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        if !request.headers().contains_key(header::HOST) {
            request.headers_mut().insert(header::HOST, address.as_str().try_into().expect("an address is ASCII"));
        }
        // hyper would drop such a body of a GET.
        let has_body = !request.body().is_end_stream() && !request.headers().contains_key(UPGRADE);
        if has_body && !request.headers().contains_key(header::CONTENT_LENGTH) {
            request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let mut connection = match self.take(address) {
            Some(connection) => connection,
            None => Box::pin(self.dialer.open_http1(address)).await?,
        };
        let response = connection.send(request).await?;
        if connection.is_idle() {
            keep(&self.idle[lane()], address, connection);
        } else {
            let (idle, address) = (Arc::clone(&self.idle[lane()]), address.clone());
            tokio::spawn(async move { connection.idle().await.then(|| keep(&idle, &address, connection)) });
        }
        Ok(response)
    }

    fn take(&self, address: &Address) -> Option<Connection> {
        let mut idle = lock(&self.idle[lane()]);
        let connections = idle.get_mut(address)?;
        let recent = std::iter::from_fn(|| connections.pop()).take_while(|(_, since)| since.elapsed() < IDLE);
        recent.map(|(connection, _)| connection).find(Connection::is_idle)
    }
}

fn keep(idle: &Mutex<Idle>, address: &Address, connection: Connection) {
    let (kept, mut idle) = ((connection, Instant::now()), lock(idle));
    match idle.get_mut(address) {
        Some(connections) if connections.len() < MAX_IDLE => connections.push(kept),
        Some(_) => {}
        None => drop(idle.insert(address.clone(), vec![kept])),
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
