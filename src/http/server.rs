//! Accepts HTTP connections, and ends them so that no request is lost.
//!
//! | after the stop | what happens |
//! | --- | --- |
//! | at once | `/readyz` is 503; every answer says `connection: close` |
//! | no connection is open, or [`Closing::linger`] has passed | new connections are refused, the backlog is served, and connections without a request close |
//! | [`Closing::grace`] has passed | the remaining requests are cut off |

use super::exchange::Client;
use super::places::{Admission, Places, SPARE};
use super::socket::Socket;
use super::targets::Targets;
use super::tcp::{Tcp, Wishes};
use super::{Guarded, exchange};
use crate::open_files;
use axum::body::Body;
use axum::http::{Request, Version};
use axum::serve::Listener;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use leasehold_gateway::early_answer;
use leasehold_rpc::http1::MAX_HEADERS;
use leasehold_rpc::platform::Platform;
use leasehold_rpc::tunnel::{CONNECTION_WINDOW, STREAM_WINDOW, headers};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a client may be silent in the middle of a request. It is also the default for how long an idle connection
/// is kept. It exceeds the 60 s for which proxies usually keep an idle connection.
pub(super) const SILENCE: Duration = Duration::from_secs(75);

/// How long a stopping server waits for TCP handshakes that are under way: several round trips of a local network.
const HANDSHAKE: Duration = Duration::from_millis(10);

/// How long a stopping server waits for its clients.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Closing {
    /// How long it waits for a late request on an idle connection, and for the rest of a request's head.
    pub(super) linger: Duration,
    /// How long it waits for requests under way.
    pub(super) grace: Duration,
    /// Whether a request's body may pause for the whole `grace`. Otherwise it may pause only for `linger`.
    pub(super) waits_for_uploads: bool,
}

impl Closing {
    /// Waits long enough for a proxy to send a last request on each idle connection. The answer tells the proxy to
    /// close that connection.
    pub(crate) const PATIENT: Self =
        Self { linger: Duration::from_millis(1500), grace: Duration::from_secs(10), waits_for_uploads: false };
    /// For a gateway, whose callers may be on slow networks.
    pub(crate) const GATEWAY: Self = Self { waits_for_uploads: true, ..Self::PATIENT };
    /// For a manager without standbys. It must stop quickly, because no lease is renewed until it has restarted.
    pub(crate) const QUICK: Self =
        Self { linger: Duration::from_millis(100), grace: Duration::from_millis(300), waits_for_uploads: false };

    /// Sets how long requests under way may take.
    pub(crate) const fn with_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// How long after the stop WebSockets are closed. They stay open until the port closes, so that their clients
    /// cannot reconnect to this server. But they are closed after half the grace at the latest.
    pub(crate) fn websockets_after(self) -> Duration {
        self.linger.min(self.grace / 2)
    }
}

/// Tells a connection that its server is stopping.
#[derive(Debug, Clone)]
pub(super) struct Stop {
    pub(super) begun: watch::Receiver<bool>,
    pub(super) closing: Closing,
}

impl Stop {
    /// Resolves [`Closing::linger`] after the stop has begun, or after this call if that is later.
    pub(super) async fn lingered(&mut self) {
        // An error means that the server is gone.
        drop(self.begun.wait_for(|begun| *begun).await);
        sleep(self.closing.linger).await;
    }
}

/// Binds `address` with the longest backlog that the kernel allows.
///
/// # Errors
/// Names the address, and says so when it is in use.
pub(crate) async fn bind(what: &str, address: SocketAddr) -> io::Result<TcpListener> {
    // The kernel lowers the backlog to net.core.somaxconn.
    let listener = bound_socket(address).and_then(|socket| socket.listen(i32::MAX.unsigned_abs()));
    listener.map_err(|error| cannot_listen(what, address, &error))
}

/// Binds `address`, so that no other socket can take it until the returned one is dropped.
///
/// The socket does not listen. If it did, a load balancer could send requests into its backlog, and they would be lost
/// when the socket closes.
///
/// # Errors
/// As [`bind`].
pub(crate) fn reserve(what: &str, address: SocketAddr) -> io::Result<TcpSocket> {
    let reserved = bound_socket(address).and_then(|socket| {
        // With `SO_REUSEADDR` on, others could bind the same address, because this socket does not listen.
        socket.set_reuseaddr(false)?;
        Ok(socket)
    });
    reserved.map_err(|error| cannot_listen(what, address, &error))
}

fn bound_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn cannot_listen(what: &str, address: SocketAddr, error: &io::Error) -> io::Error {
    let hint = if error.kind() == io::ErrorKind::AddrInUse { "; another process listens there" } else { "" };
    io::Error::new(error.kind(), format!("cannot listen on {address} ({what}): {error}{hint}"))
}

/// Serves `routes` until `shutdown`. A connection that finds none of the `places` free replaces an idle one, or waits.
pub(crate) async fn serve(
    mut listener: TcpListener,
    routes: Guarded,
    places: Arc<Places>,
    shutdown: impl Future<Output = ()> + Send + 'static,
    closing: Closing,
) -> Result<(), Infallible> {
    open_files::warn_if_too_few(places.limit);
    let (begin_stop, begun) = watch::channel(false);
    let stop = Stop { begun, closing };
    let limit = places.limit + SPARE;
    let mut open = Connections { routes, stop, places, limit, tasks: JoinSet::new(), has_had_clients: false };
    open.accept_until(shutdown, &mut listener).await;

    begin_stop.send_replace(true);
    let stopped = Instant::now();
    let lingering = async {
        while !open.tasks.is_empty() {
            open.accept_or_reap(&mut listener).await;
        }
    };
    // The port closes when no connection is left, or else after the linger.
    drop(timeout_at(stopped + closing.linger, lingering).await);
    if refuse_new_connections(&listener) && open.has_had_clients {
        open.accept_until(sleep(HANDSHAKE), &mut listener).await;
    }

    if let Err(error) = open.close(listener) {
        tracing::warn!(%error, "HTTP connections that waited to be accepted are reset");
    }
    let ended = async { while open.tasks.join_next().await.is_some() {} };
    if timeout_at(stopped + closing.grace, ended).await.is_err() {
        tracing::warn!(grace = ?closing.grace, "HTTP requests outlasted the grace; their connections are cut");
    }
    Ok(())
}

/// Makes the kernel refuse new connections and keep the backlog. Returns whether that has worked, which needs Linux 5.7
/// or later.
///
/// Closing a listener resets the connections in its backlog. A proxy may already have sent a request on such a
/// connection, and it does not retry a POST. If the connection is refused instead, the proxy safely tries another
/// server.
pub(super) fn refuse_new_connections(listener: &TcpListener) -> bool {
    let refusing = Platform::current().refuse_new_connections(listener);
    refusing.inspect_err(|error| tracing::debug!(%error, "the HTTP port takes connections until it closes")).is_ok()
}

/// The open connections of one listener. Dropping it cuts them.
struct Connections {
    routes: Guarded,
    stop: Stop,
    places: Arc<Places>,
    /// The most connections that may be open, including the spare ones.
    limit: usize,
    tasks: JoinSet<()>,
    has_had_clients: bool,
}

impl Connections {
    async fn accept_until(&mut self, end: impl Future<Output = ()>, listener: &mut TcpListener) {
        tokio::select! {
            () = async { loop { self.accept_or_reap(listener).await } } => {}
            () = end => {}
        }
    }

    /// Waits until one connection has begun or ended.
    async fn accept_or_reap(&mut self, listener: &mut TcpListener) {
        tokio::select! {
            // axum's `accept` pauses and tries again after an error.
            (stream, _) = Listener::accept(listener), if self.tasks.len() < self.limit => self.start(stream),
            Some(_) = self.tasks.join_next() => {}
        }
    }

    /// Closes the port, and serves the connections in its backlog, which may have sent a request already.
    fn close(&mut self, listener: TcpListener) -> io::Result<()> {
        let listener = listener.into_std()?;
        // The listener does not block, so an empty backlog gives an error, which ends the list.
        let waiting: Vec<_> = listener.incoming().map_while(Result::ok).take(self.limit - self.tasks.len()).collect();
        drop(listener);
        for stream in waiting {
            stream.set_nonblocking(true)?;
            self.start(TcpStream::from_std(stream)?);
        }
        Ok(())
    }

    fn start(&mut self, stream: TcpStream) {
        self.has_had_clients = true;
        let from = stream.peer_addr().ok();
        let arrival = Arrival { from, admission: Admission::new(&self.places), wishes: Arc::default() };
        let routes = self.routes.clone();
        let stop = self.stop.clone();
        let streams = Handle::current();
        let serve = move |stream| {
            let stream = Tcp::new(stream, Arc::clone(&arrival.wishes));
            serve_connection(stream, arrival, routes, stop, streams)
        };

        let Some(cores) = &self.routes.cores else {
            self.tasks.spawn(serve(stream));
            return;
        };

        // A stream is bound to its runtime, so it moves to the other one as a standard stream.
        let stream = stream.into_std();
        let moved = async move {
            match stream.and_then(TcpStream::from_std) {
                Ok(stream) => serve(stream).await,
                Err(error) => tracing::warn!(%error, "an HTTP connection cannot be served"),
            }
        };
        self.tasks.spawn_on(moved, cores.next());
    }
}

/// Runs the streams of an HTTP/2 connection on the shared runtime. A proxy may send all its requests on one connection,
/// and they must not all run on one core.
#[derive(Clone)]
struct Streams(Handle);

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        self.0.spawn(stream);
    }
}

/// What is known of a connection when it is accepted.
pub(super) struct Arrival {
    pub(super) from: Option<SocketAddr>,
    pub(super) admission: Admission,
    pub(super) wishes: Arc<Wishes>,
}

/// Serves one connection to its end. Errors of the connection are not logged: the client sees them.
pub(super) async fn serve_connection<T>(stream: T, arrival: Arrival, routes: Guarded, mut stop: Stop, streams: Handle)
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Arrival { from, admission, wishes } = arrival;
    // Only a probe is answered without a place. Unless probes share this port with a service, nothing is read until the
    // connection has one, or its request is to be refused at once.
    if !routes.shares_port_with_probes() && !admission.has_place() {
        tokio::select! {
            () = admission.take_place() => {}
            () = admission.websockets_fill_port() => {}
            () = stop.lingered() => return,
        }
    }

    let server = http_server(&routes, streams);
    let stream = routes.access.accept(stream, from);
    let peer = stream.peer();
    let (socket, closer) = Socket::new(stream, Targets::new(routes.forwards()), routes.idle_timeout);
    let client = Arc::new(Client { routes, peer, stop: stop.clone(), admission, wishes, version: OnceLock::new() });
    let service = service_fn(|request: Request<Incoming>| {
        let client = Arc::clone(&client);
        // The future is boxed, so that its 5 KB are not copied at each move.
        early_answer::guard(request, move |request| Box::pin(exchange::answer(client, request.map(Body::new))))
    });

    // The reasons to close are awaited in a task of their own, so that they are not polled with each request.
    let mut closing = JoinSet::new();
    let watched = Arc::clone(&client);
    closing.spawn(async move {
        tokio::select! {
            () = stop.lingered() => {}
            () = watched.admission.unwanted() => {}
        }
    });

    let serving = async {
        let mut connection = pin!(server.serve_connection_with_upgrades(TokioIo::new(socket), service));
        tokio::select! {
            biased;
            _ = &mut connection => return,
            _ = closing.join_next() => {}
        }

        // If no request has arrived yet, just drop the connection: hyper's graceful shutdown would wait for the rest of
        // the first request's head. After the first request, it closes an idle connection by itself.
        let Some(version) = client.version.get() else { return };
        closer.close_at_once();
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            _ = connection => {}
            // HTTP/2 waits for the client to confirm the end, and some clients read nothing while they are idle.
            () = client.admission.abandoned(), if *version == Version::HTTP_2 => {}
        }
    };
    serving.await;

    // A WebSocket goes on without hyper, and keeps its place.
    let _websocket = client.admission.busy();
    closer.closed().await;
}

fn http_server(routes: &Guarded, streams: Handle) -> auto::Builder<Streams> {
    let mut server = auto::Builder::new(Streams(streams));
    // Copying a small answer behind its head costs less than a vectored write.
    server.http1().timer(TokioTimer::new()).header_read_timeout(routes.idle_timeout).writev(false);
    server.http2().timer(TokioTimer::new()).keep_alive_interval(SILENCE).keep_alive_timeout(SILENCE);
    // A forwarded body that its service does not read must not stop the connection's other requests.
    server.http2().initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    if routes.forwards() {
        server.http1().max_headers(MAX_HEADERS);
        server.http2().max_header_list_size(headers::RECEIVED_BY_GATEWAY);
    }
    server
}
