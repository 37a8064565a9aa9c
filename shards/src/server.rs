//! An HTTP server for a service's routes, which stops without failing a request.
//!
//! Closing the port first would break callers that still send requests here. So a stop has this order: hand the shards
//! over, redirect callers for a moment, close the port, and let the running requests finish.

use crate::{Error, Handler, RequestBody, Shards};
use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::{conn::auto, graceful::GracefulShutdown};
use hyper_util::service::TowerToHyperService;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tower::{BoxError, Service, ServiceExt};

/// How long callers with a stale routing table are still redirected.
const REDIRECT_FOR: Duration = Duration::from_secs(1);
/// Running requests get at least this long to finish, even if leaving the cluster has used up the time for the stop.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);
/// The pause when no connection can be accepted, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

impl<H: Handler> Shards<H> {
    /// Serves `routes` until SIGTERM or SIGINT, and then stops in order. Make it the last line of `main`.
    ///
    /// `routes` is an axum `Router` or another tower service, with the [`layer`](Self::layer) added. It is served over
    /// HTTP/1 and HTTP/2, without TLS. Each request has its peer's [`SocketAddr`] as an extension.
    /// In axum, extract it as `Extension<SocketAddr>`, because `ConnectInfo` is not available.
    ///
    /// At the signal the process [leaves](Self::leave), redirects callers for a second, closes the port, and waits for
    /// running requests. Counted from the signal, they get at most `grace + 1.5 * stop_drain` to finish.
    ///
    /// # Errors
    /// The process cannot stay in the cluster, which also stops the server. Or the signals cannot be handled.
    pub async fn serve_until_signal<S, B>(&self, listener: TcpListener, routes: S) -> Result<(), Error>
    where
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let handle = |kind| signal(kind).map_err(|error| Error::Failed(format!("cannot handle signals: {error}")));
        let mut terminate = handle(SignalKind::terminate())?;
        let mut interrupt = handle(SignalKind::interrupt())?;
        let stop = async {
            tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        };
        self.serve_until(listener, routes, stop).await
    }

    /// Like [`serve_until_signal`](Self::serve_until_signal), but stops when `stop` is ready, and handles no signal.
    ///
    /// # Errors
    /// The process cannot stay in the cluster, which also stops the server.
    pub async fn serve_until<S, B>(&self, listener: TcpListener, routes: S, stop: impl Future) -> Result<(), Error>
    where
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let server = auto::Builder::new(TokioExecutor::new());
        let graceful = GracefulShutdown::new();
        let mut connections = JoinSet::new();

        // The closure only borrows these two, so the connections outlive it.
        let tasks = &mut connections;
        let watcher = &graceful;
        let serve = move |stream, peer| {
            let service = TowerToHyperService::new(routes.clone().map_request(move |request| from_peer(request, peer)));
            let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned();
            tasks.spawn(watcher.watch(connection));

            // Collect the connections that have ended meanwhile.
            while let Some(ended) = tasks.try_join_next() {
                if let Err(error) = ended.unwrap_or_else(|panic| Err(panic.into())) {
                    tracing::debug!(%error, "an HTTP connection has failed");
                }
            }
        };

        let (left, stopped_at) = tokio::select! {
            end = self.leave_and_redirect(stop) => end,
            never = accept_each(listener, serve) => match never {},
        };

        let patience = self.host.member.last_work_time.saturating_sub(stopped_at.elapsed()).max(SHORTEST_WAIT);
        if timeout(patience, graceful.shutdown()).await.is_err() {
            tracing::warn!(waited = ?stopped_at.elapsed(), "requests have outlasted the stop, and are cut");
        }
        left
    }

    /// Waits for `stop`, leaves the cluster, and then waits while callers are redirected. Returns the result of
    /// leaving, and the time at which the stop began.
    async fn leave_and_redirect(&self, stop: impl Future) -> (Result<(), Error>, Instant) {
        tokio::select! {
            _ = stop => {}
            _ = self.host.member.left.wait() => {}
        }

        let stopped_at = Instant::now();
        let left = self.leave().await;
        if left.is_ok() {
            sleep(REDIRECT_FOR).await;
        }
        (left, stopped_at)
    }
}

/// Passes each new connection to `serve`. Dropping the future closes the port.
async fn accept_each(listener: TcpListener, mut serve: impl FnMut(TcpStream, SocketAddr)) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%error, "cannot set TCP_NODELAY");
                }
                serve(stream, peer);
            }
            // The caller has given up.
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Adds the peer's address to `request`, and wraps its body.
fn from_peer(mut request: Request<Incoming>, peer: SocketAddr) -> Request<RequestBody> {
    request.extensions_mut().insert(peer);
    request.map(RequestBody::new)
}
