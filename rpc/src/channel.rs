//! Makes the connections to other processes.
//!
//! A [`Dialer`] holds what all connections of a process need: time limits, TLS and tokens, and perhaps a
//! proxy. It makes a [`Channel`] for each address. A channel connects when it is first used, and again
//! whenever its connection is gone.

mod connecting;
mod network;
mod resolver;
mod tracked;

pub(crate) use network::Peer;
pub use resolver::KeptNames;
pub(crate) use tracked::{Sent, Tracked};

use crate::security::client::{Identity, Protocol};
use crate::security::{PlainTextCheck, Security};
use crate::tunnel::{CONNECTION_WINDOW, Proxy, STREAM_WINDOW, Timing, Tunnel, Via, headers};
use crate::{http1, status};
use futures::{FutureExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use network::{Connector, Network};
use resolver::Resolver;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::{Endpoint, Uri};
use tower::ServiceExt;

/// How channels behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelSettings {
    /// How long making a connection may take: 1 s by default, after the look-up of a name. Keep it below `deadline`, so
    /// that an unreachable peer can be told from one that is slow to answer.
    pub connect_timeout: Duration,
    /// How often a connection is checked by an HTTP/2 ping, also when it is idle: 2 s by default. Without it a
    /// connection whose packets are dropped looks alive for as long as TCP takes.
    pub keepalive_interval: Duration,
    /// How long the ping's answer may take before the connection is dropped: 2 s by default.
    pub keepalive_timeout: Duration,
    /// How long any call may take, unless the call says so itself: 10 s by default.
    pub deadline: Duration,
}

impl Default for ChannelSettings {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(1),
            keepalive_interval: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(2),
            deadline: Duration::from_secs(10),
        }
    }
}

/// A connection of any kind: TCP, TLS or simulated.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Makes channels. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    settings: ChannelSettings,
    network: Network,
    identity: Identity,
    /// Set if the peers may be units. See `to_units`.
    plain_text_check: Option<PlainTextCheck>,
    /// Set if managers are reached through gateways.
    via: Option<Arc<Via>>,
    proxy: Option<Arc<Proxy>>,
    /// Whether channels use the same header limit and flow-control windows as a tunnel. See `bulk`.
    bulk: bool,
    /// The managers that a leader has listed last. Clones share them, so one answer serves all clients of a process.
    pub(crate) listed_managers: Arc<Mutex<Vec<Address>>>,
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dialer").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Dialer {
    /// Dials over TCP, with TCP_NODELAY. All such dialers of a process share one cache of DNS names and their
    /// addresses.
    #[must_use]
    pub fn tcp() -> Self {
        Self {
            settings: ChannelSettings::default(),
            network: Network::Tcp(Resolver::system()),
            identity: Identity::default(),
            plain_text_check: None,
            via: None,
            proxy: None,
            bulk: false,
            listed_managers: Arc::default(),
        }
    }

    /// Dials with `connect`, for example into a simulated network. The connect timeout still applies.
    #[must_use]
    pub fn with_connector<C, F, T>(connect: C) -> Self
    where
        C: Fn(Address) -> F + Send + Sync + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let connector: Connector =
            Arc::new(move |address| connect(address).map_ok(|io| Box::new(io) as Box<dyn Io>).boxed());
        Self { network: Network::Custom(connector), ..Self::tcp() }
    }

    /// The same dialer with other settings.
    #[must_use]
    pub fn settings(mut self, settings: ChannelSettings) -> Self {
        self.settings = settings;
        self
    }

    /// The same dialer with another deadline for each call.
    #[must_use]
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.settings.deadline = deadline;
        self
    }

    /// The same dialer with TLS and tokens, as far as `security` has them.
    #[must_use]
    pub fn secured(mut self, security: &Security) -> Self {
        self.identity.security = security.clone();
        self
    }

    /// The same dialer for a command or a worker, whose managers may be those of units (`shard-manager up`). If it has a
    /// token and no authority, it uses the TLS that derives from the token. A peer without that is reached in plain text
    /// only if `check` allows it. A dialer that has a check already keeps that.
    #[must_use]
    pub fn to_units(mut self, check: PlainTextCheck) -> Self {
        // Units have no tunnel port, so managers behind gateways are not theirs.
        if self.is_direct() {
            self.plain_text_check.get_or_insert(check);
        }
        self
    }

    /// The dialer's TLS settings and tokens.
    #[must_use]
    pub const fn security(&self) -> &Security {
        &self.identity.security
    }

    /// The same dialer for calling a gateway: calls to agents carry the caller token instead of the join token.
    #[must_use]
    pub const fn via_gateway(mut self) -> Self {
        self.identity.via_gateway = true;
        self
    }

    /// The same dialer for managers that only `gateways` can reach. A gateway connects to the dialled address if
    /// that is one of its managers, and otherwise to each of its managers in turn. So to find the leader, dial the
    /// gateways' own addresses.
    ///
    /// The manager's certificate is checked against the address that the gateway names. That address must be among
    /// `trusted`, unless `trusted` is empty.
    #[must_use]
    pub fn via(mut self, gateways: impl Into<Vec<Address>>, trusted: impl Into<Vec<Address>>) -> Self {
        self.via = Some(Arc::new(Via::new(gateways.into(), trusted.into())));
        // A connection takes three steps: reaching the gateway, the upgrade, and TLS with the manager.
        self.settings.connect_timeout = Timing::default().step_deadline * 3;
        self
    }

    /// The same dialer with a proxy for its tunnels, and for the connections that gateways carry.
    #[must_use]
    pub fn proxy(mut self, proxy: Option<Proxy>) -> Self {
        self.proxy = proxy.map(Arc::new);
        self
    }

    /// The same dialer with the header limit and flow-control windows of a tunnel, for channels that
    /// relay streamed bodies.
    #[must_use]
    pub const fn bulk(mut self) -> Self {
        self.bulk = true;
        self
    }

    /// The same dialer with a user and a reason for the manager's audit line of each change.
    #[must_use]
    pub fn audited(mut self, user: Option<&str>, reason: Option<&str>) -> Self {
        self.identity.set_audit(user, reason);
        self
    }

    /// A channel to `address`. Returns at once; the connection is made by the first call.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn dial(&self, address: &Address) -> Channel {
        let settings = self.settings;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .expect("an address is a host of letters, digits, '.', '-', '_' or brackets, and a port");
        let endpoint = endpoint
            .http2_max_header_list_size(if self.bulk { headers::RECEIVED } else { headers::MAX_ORDINARY })
            .initial_stream_window_size(self.bulk.then_some(STREAM_WINDOW))
            .initial_connection_window_size(self.bulk.then_some(CONNECTION_WINDOW))
            .http2_keep_alive_interval(settings.keepalive_interval)
            .keep_alive_timeout(settings.keepalive_timeout)
            .keep_alive_while_idle(true);

        let lookups = if self.is_direct() { self.network.lookups(address) } else { None };
        let dialer = self.clone();
        let address = address.clone();
        let attempts = connecting::Attempts::default();
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let connect = dialer.clone().connect(address.clone()).map_ok(TokioIo::new).boxed();
            attempts.clone().run(connect).boxed()
        }));

        let inner = Tracked::Dialled(channel, Arc::new(self.identity.clone()), lookups);
        Channel { inner, deadline: settings.deadline }
    }

    /// Looks up now what connections to `addresses` will need, so that the first one does not depend on DNS.
    pub fn keep_names(&self, addresses: &[Address]) -> KeptNames {
        match &self.via {
            Some(via) => self.keep_gateway_names(via.gateways()),
            None => self.network.keep(addresses.iter()),
        }
    }

    /// As [`Self::keep_names`], for gateways. For a gateway behind a proxy, the proxy's name is kept instead.
    pub(crate) fn keep_gateway_names(&self, gateways: &[Address]) -> KeptNames {
        self.network.keep(gateways.iter().map(|gateway| self.proxy_for(gateway).map_or(gateway, Proxy::address)))
    }

    /// Whether a connection leads to the address that was dialled, and not to a manager that a gateway chooses.
    pub(crate) const fn is_direct(&self) -> bool {
        self.via.is_none()
    }

    /// Adds the tokens that the request's route can use.
    pub(crate) fn present<B>(&self, request: &mut http::Request<B>) {
        self.identity.present(request);
    }

    async fn connect(self, address: Address) -> io::Result<Box<dyn Io>> {
        let within = self.settings.connect_timeout;
        if let Some(via) = &self.via {
            return via.connect(&self, &address, within).await;
        }

        let peer = self.look_up(&address).await?;
        // After the handshake, the client waits to learn whether the server accepts its certificate. That wait ends at
        // four fifths of the timeout, so that it cannot make a slow connection time out.
        let protocol = Protocol::Http2(Instant::now() + within / 5 * 4);
        let opened = self.security().open(&address, protocol, self.plain_text_check.as_ref(), || peer.connect(within));
        peer.within(self.with_handshake(within), opened).await
    }

    /// How long a connection may take in all, if connecting has `within`. Derived TLS gets more, because a link that
    /// worked without it must still work: its handshake needs the peer's process, and a second connection may follow.
    fn with_handshake(&self, within: Duration) -> Duration {
        if self.security().dials_derived_tls(self.plain_text_check.as_ref()) { within * 3 } else { within }
    }

    /// Sends one HTTP/1 request on a connection of its own, which ends with the answer's body. It adds no token. Only
    /// connecting has a deadline.
    ///
    /// # Errors
    /// `Unreachable` if the request did not leave this process, and else `Unknown`.
    pub async fn send_http1(
        &self,
        address: &Address,
        request: http::Request<()>,
    ) -> Result<http::Response<Body>, CallError> {
        open_http1(self, address).await?.send(request.map(|()| Body::empty())).await
    }

    /// A connection for HTTP/1, such as an upgrade request to a gateway. `within` counts from the end of the look-up.
    pub(crate) async fn connect_http1(&self, address: &Address, within: Duration) -> io::Result<Box<dyn Io>> {
        let proxy = self.proxy_for(address);
        let peer = self.look_up(proxy.map_or(address, Proxy::address)).await?;
        let connect = || match proxy {
            Some(proxy) => proxy.connect(&peer, address, within).boxed(),
            None => peer.connect(within).boxed(),
        };
        let opened = self.security().open(address, Protocol::Http1, self.plain_text_check.as_ref(), connect);
        peer.within(self.with_handshake(within), opened).await
    }

    /// Looks up the name in `address`. This is the first step of each connection, and precedes its connect timeout.
    pub(crate) async fn look_up<'a>(&'a self, address: &'a Address) -> io::Result<Peer<'a>> {
        self.network.look_up(address).await
    }

    fn proxy_for(&self, address: &Address) -> Option<&Proxy> {
        self.proxy.as_deref().filter(|proxy| proxy.applies_to(address))
    }
}

/// Opens an HTTP/1.1 connection.
///
/// # Errors
/// `Unreachable`, with the cause.
pub async fn open_http1(dialer: &Dialer, address: &Address) -> Result<http1::Connection, CallError> {
    let within = dialer.settings.connect_timeout;
    let connect = async { http1::Connection::start(dialer.connect_http1(address, within).await?).await };
    connect.await.map_err(|error| status::not_connected(&error))
}

/// A connection to one peer, which is made again when it breaks. Cheap to clone; clones share the connection.
#[derive(Debug, Clone)]
pub struct Channel {
    pub(crate) inner: Tracked,
    pub(crate) deadline: Duration,
}

impl Channel {
    /// A channel that sends its calls through `tunnel`. Its gRPC calls do not count against the tunnel's limit of
    /// calls, because one gRPC call may be a batch of many invocations. The caller must count the invocations itself.
    pub(crate) fn through(tunnel: Tunnel) -> Self {
        Self { inner: Tracked::Tunnel(tunnel), deadline: ChannelSettings::default().deadline }
    }

    /// Sends any HTTP request and streams both bodies. It adds no token and has no deadline.
    ///
    /// # Errors
    /// `Unreachable` if the request provably did not leave this process. `INVALID_FIELD` if its headers are too large.
    pub async fn forward(&self, request: http::Request<Body>) -> Result<http::Response<Body>, CallError> {
        let channel = match &self.inner {
            Tracked::Dialled(channel, ..) => channel.clone(),
            Tracked::Tunnel(tunnel) => return tunnel.send(request).await,
        };
        headers::check_request(&request, headers::MAX_RELAYED)?;

        channel.oneshot(request).await.map_err(|error| {
            let unsent = status::causes(&error).next().is_some_and(|cause| {
                cause.is::<tonic::ConnectError>() || cause.downcast_ref().is_some_and(hyper::Error::is_canceled)
            });
            if unsent {
                status::not_connected(&error)
            } else {
                CallError::Unknown(status::with_causes(error.to_string(), &error))
            }
        })
    }
}
