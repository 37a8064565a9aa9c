//! Assembles a gateway from its configuration, for `shard-executor route`, `up` and `dev`.
//!
//! A gateway serves a [`leasehold_gateway::router::Router`] over gRPC and HTTP/JSON. It can also forward HTTP requests
//! to the owners of their keys, and accept tunnels from executors. It stores nothing, so any number of gateways can
//! run.

use super::load_security;
use crate::cli::target::router;
use crate::cli::{Exit, Failure};
use crate::http::{Closing, Guarded, Metrics, Operations, Places, UnitMetrics};
use crate::serve::servers::Servers;
use crate::serve::{bind, certificate, limits};
use axum::serve::Listener;
use futures::FutureExt;
use futures::future::OptionFuture;
use leasehold_config::GatewayConfig;
use leasehold_config::Loaded;
use leasehold_gateway::UnitLinks;
use leasehold_gateway::cores::Cores;
use leasehold_gateway::forward::{self, Forwarder};
use leasehold_gateway::http;
use leasehold_gateway::reservations::ReservationClient;
use leasehold_gateway::router::{Router, RouterSettings};
use leasehold_gateway::tunnels::{Identity, Parts, Settings, Tunnels};
use leasehold_model::forwarding::{Keyless, Scheme};
use leasehold_model::message::Owner;
use leasehold_model::unit::ServiceTls;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, AgentServer, GatewayListeners, Limits};
use leasehold_rpc::tunnel::Carrier;
use prometheus_client::registry::Registry;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a join or a heartbeat may take.
const BEAT_DEADLINE: Duration = Duration::from_secs(3);

/// Describes the public HTTP port of the gateway of `up` or `dev`. That port serves the application and one health
/// path.
pub(crate) struct Public {
    /// The credentials that callers need at the public port, in place of the gateway's own.
    pub security: Security,
    pub health_path: String,
    /// Why the application is not ready, if it is not. Anybody can read the text, so it must have no private address.
    pub not_ready: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    /// The unit's own executor, while that is ready. See [`forward::Unit::executor`].
    pub executor: Arc<dyn Fn() -> Option<Owner> + Send + Sync>,
    /// See [`forward::Unit::links`].
    pub links: Option<Arc<dyn UnitLinks>>,
    /// The metrics of the unit's other parts, which the gateway's `/metrics` can add.
    pub metrics: Arc<UnitMetrics>,
}

impl Public {
    fn unit(&self) -> forward::Unit {
        forward::Unit {
            health_path: self.health_path.clone(),
            executor: Arc::clone(&self.executor),
            links: self.links.clone(),
        }
    }

    fn routes(self, router: Router) -> axum::Router {
        crate::http::only_health(self.health_path, move || {
            (self.not_ready)().or_else(|| router.not_ready().map(str::to_owned))
        })
    }
}

/// A gateway that serves.
pub struct GatewayProcess {
    /// Where gRPC is served.
    pub grpc: SocketAddr,
    /// Where HTTP is served.
    pub http: SocketAddr,
    /// Where its own HTTP routes are served: at `http`, unless `route.keyless` is on.
    pub api: SocketAddr,
    router: Router,
    forwarder: Arc<Forwarder>,
    dialer: Dialer,
    servers: Servers,
    tunnels: Option<Tunnels>,
}

impl GatewayProcess {
    /// Binds and serves at once, whether or not a manager answers yet: calls wait for the first table within their deadlines.
    ///
    /// # Errors
    /// Exit code 1 if a port is in use.
    pub async fn from_loaded(loaded: &Loaded<GatewayConfig>) -> Result<Self, Failure> {
        Self::launch_for(None, loaded, &load_security(&loaded.security)?).await
    }

    /// Starts a gateway. `public` is given if it runs beside an application, under `up` or `dev`.
    pub(crate) async fn launch_for(
        public: Option<Public>,
        loaded: &Loaded<GatewayConfig>,
        security: &Security,
    ) -> Result<Self, Failure> {
        let config = &loaded.config;
        let tunnels = loaded.config.tunnels.as_ref();
        certificate::check_gateway(security, tunnels)?;
        let access = access(config, security)?;
        let services = service_dialer(loaded, security)?;
        check_buffer_folder(loaded)?;
        let cores = if public.is_some() { Cores::shared_beside_application() } else { Cores::shared() };
        let cores = cores.map_err(|error| Failure::new(Exit::Failed, format!("cannot start threads: {error}")))?;

        let (grpc_listener, grpc) = bind("listen.grpc", config.listen.grpc).await?;
        let (http_listener, http) = bind("listen.http", config.listen.http).await?;
        let api_listener =
            OptionFuture::from(api_address(config).map(|api| bind("listen.api", api))).await.transpose()?;
        let api = api_listener.as_ref().map_or(http, |(_, api)| *api);

        // With `public`, the HTTP port has access rules of its own, so the gateway's rules do not cover it.
        let of_callers = public.as_ref().map_or_else(|| access.clone(), |it| Access::new(Role::Gateway, &it.security));
        let at_http = if public.is_some() { of_callers.clone() } else { access.at(http) };

        let settings = RouterSettings::with_calls(config.limits.calls as usize);
        let settings = RouterSettings { cluster: config.cluster.clone(), ..settings };
        let router = router(Dialer::tcp().secured(security), &config.route.managers, settings);

        let mut limits = Limits { invocation: config.route.call_deadline, ..limits(&config.limits) };
        let grace = stop_grace(loaded);
        let closing = grace.map_or(Closing::GATEWAY, |grace| Closing::GATEWAY.with_grace(grace));
        limits.grace = grace.unwrap_or(limits.grace);

        let tunnels = match tunnels {
            Some(tunnels) => Some(start_tunnels(loaded, tunnels, security, &access, &router).await?),
            None => None,
        };

        let dialer = Dialer::tcp().secured(security);
        let deadline = config.route.call_deadline;
        let mut servers = Servers::default();
        let forwarder = Forwarder::new(forward::Parts {
            router: router.clone(),
            dialer: dialer.clone(),
            services,
            access: of_callers,
            settings: loaded.config.forwarding.clone(),
            deadline,
            limit: config.limits.calls,
            stop: servers.shutdown().then(move |()| tokio::time::sleep(closing.websockets_after())).boxed(),
            unit: public.as_ref().map(Public::unit),
        });
        if let Some(tunnels) = &tunnels {
            tunnels.set_forwarder(Arc::clone(&forwarder));
        }

        let managers = || Managers::dial(dialer.clone(), &config.route.managers);
        let reservations = ReservationClient::new(managers, config.limits.calls, servers.shutdown());
        let connections = config.limits.connections as usize;
        let places = Places::new(connections);
        let operations = operations(&router, &forwarder, &places, tunnels.as_ref(), security, public.as_ref());
        let routes = http::routes(router.clone(), reservations, deadline, operations);

        let server = AgentServer::new(Arc::new(router.clone())).limits(limits).access(&access.at(grpc));
        let calls = server.serve(grpc_listener, servers.shutdown());
        servers.serve("gRPC", calls);

        if let Some((listener, _)) = api_listener {
            let routes = Guarded::new(routes.clone(), &access.at(api));
            let places = Places::new(connections);
            servers.serve("listen.api", crate::http::serve(listener, routes, places, servers.shutdown(), closing));
        }

        let routes = public.map_or(routes, |public| public.routes(router.clone()));
        let routes = Guarded::forwarding(routes, &at_http, Arc::clone(&forwarder), cores);
        let routes = routes.with_idle_timeout(loaded.config.forwarding.idle_timeout);
        servers.serve("HTTP", crate::http::serve(http_listener, routes, places, servers.shutdown(), closing));

        Ok(Self { grpc, http, api, router, forwarder, dialer, servers, tunnels })
    }

    /// Resolves with the reason if one of the gateway's servers fails.
    pub async fn ended(&self) -> String {
        self.servers.failed().await.message
    }

    /// Resolves if the gateway cannot go on: the managers keep refusing its credentials, it cannot join the cluster, or
    /// another gateway answers at its address.
    pub(crate) async fn rejected(&self) -> Failure {
        let not_joined = async { self.tunnels.as_ref()?.joined().await.err() };
        let taken = async { Some(self.tunnels.as_ref()?.address_taken(&self.dialer).await) };
        let refusal = tokio::select! {
            Some(why) = taken => return Failure::new(Exit::BadConfiguration, why),
            refusal = self.router.rejected() => refusal,
            error = self.router.certificate_refused() => return Failure::from(error).about("route.managers"),
            Some(error) = not_joined => {
                return Failure::from(error).about("the gateway cannot join the cluster; check route.managers");
            }
        };
        let advice = "check cluster.join_token_file and tls.cert_file";
        Failure::new(Exit::NotPermitted, format!("the managers refuse this gateway: {refusal}; {advice}"))
    }

    /// Takes no more calls and waits for those under way, within the servers' grace. Its tunnels move to other gateways.
    pub async fn stop(self) {
        match self.tunnels {
            Some(mut tunnels) => tunnels.stop(self.servers.close()).await,
            None => self.servers.close().await,
        }
    }

    /// Like [`stop`](Self::stop). Once `no_owner_is_left` has resolved, requests no longer wait for an owner.
    pub(crate) async fn stop_in_unit(self, no_owner_is_left: impl Future<Output = ()>) {
        let forwarder = Arc::clone(&self.forwarder);
        let mut stopped = pin!(self.stop());
        tokio::select! {
            () = &mut stopped => return,
            () = no_owner_is_left => forwarder.stop_waiting_for_owners(),
        }
        stopped.await;
    }
}

/// `listen.api`, if the gateway's own routes are there.
const fn api_address(config: &GatewayConfig) -> Option<SocketAddr> {
    match config.forwarding.keyless {
        Keyless::Any { api } => Some(api),
        Keyless::Gateway => None,
    }
}

/// The gateway's access control. Both a start and `config check` call this.
///
/// # Errors
/// Exit code 78 if other machines could use a listener without its token.
pub(crate) fn access(config: &GatewayConfig, security: &Security) -> Result<Access, Failure> {
    let api = api_address(config);
    let listeners = GatewayListeners {
        grpc: config.listen.grpc,
        http: config.listen.http,
        api,
        tunnels: config.tunnels.as_ref().map(|tunnels| tunnels.listen),
        forwards: config.forwarding.scheme.is_some() || !config.forwarding.keys.is_empty() || api.is_some(),
    };
    Ok(Access::for_gateway(security, &listeners)?)
}

/// The dialer for services that have no tunnel, if `route.forward` is on. Over TLS it presents the gateway's
/// certificate.
pub(crate) fn service_dialer(loaded: &Loaded<GatewayConfig>, security: &Security) -> Result<Option<Dialer>, Failure> {
    let forwarding = &loaded.config.forwarding;
    if forwarding.scheme != Some(Scheme::Https) {
        return Ok(forwarding.scheme.map(|_| Dialer::tcp()));
    }

    let tls = ServiceTls { ca_file: forwarding.ca_file.clone(), server_name: forwarding.server_name.clone() };
    let settings = tls.settings(security.settings());
    let security = Security::load(&settings).map_err(|error| {
        let why =
            error.to_string().replace("tls.ca_file", "route.ca_file").replace("tls.server_name", "route.server_name");
        Failure::new(Exit::BadConfiguration, why)
    })?;
    Ok(Some(Dialer::tcp().secured(&security)))
}

/// With `route.buffer_uploads`, checks that temporary files can be made. Without this check, the problem would show
/// only at the first upload.
fn check_buffer_folder(loaded: &Loaded<GatewayConfig>) -> Result<(), Failure> {
    if loaded.config.forwarding.buffer_space_mib.is_none() {
        return Ok(());
    }
    let Err(error) = tempfile::tempfile() else { return Ok(()) };

    let folder = std::env::temp_dir();
    let why = format!(
        "route.buffer_uploads: cannot make a file in {}: {error}; set TMPDIR to a writable folder",
        folder.display()
    );
    Err(Failure::new(Exit::BadConfiguration, why))
}

/// How long a stop waits for requests and calls. `None`: each server has its own default.
fn stop_grace(loaded: &Loaded<GatewayConfig>) -> Option<Duration> {
    loaded.config.forwarding.stop_grace.or(loaded.config.tunnels.as_ref().map(|tunnels| tunnels.grace))
}

async fn start_tunnels(
    loaded: &Loaded<GatewayConfig>,
    tunnels: &leasehold_config::Tunnels,
    security: &Security,
    access: &Access,
    router: &Router,
) -> Result<Tunnels, Failure> {
    let config = &loaded.config;
    let grace = stop_grace(loaded).unwrap_or(tunnels.grace);

    let (listener, _) = bind("tunnels.listen", tunnels.listen).await?;
    crate::open_files::warn_if_too_few_for_tunnels(tunnels.limit);
    let incoming = futures::stream::unfold(listener, |mut listener| async {
        // axum's `accept` pauses and tries again after an error.
        let (stream, from) = Listener::accept(&mut listener).await;
        // A socket that refuses this option still works.
        drop(stream.set_nodelay(true));
        Some(((stream, Some(from)), listener))
    });

    let dialer = Dialer::tcp().secured(security);
    let connections = config.limits.connections;
    let parts = Parts {
        identity: Identity::random(tunnels.address.clone()),
        settings: Settings { tunnels: tunnels.limit, connections, grace, ..Settings::default() },
        router: router.clone(),
        managers: Managers::dial(dialer.clone(), &config.route.managers).deadline(BEAT_DEADLINE),
        // A service that uses the library has two connections to its manager.
        carrier: Carrier::new(dialer, config.route.managers.clone()).limit(2 * tunnels.limit as usize),
        access: access.clone(),
    };
    Ok(Tunnels::start(parts, incoming))
}

/// Health and metrics. A gateway is ready once it has a routing table and, with tunnels, has joined.
fn operations(
    router: &Router,
    forwarder: &Forwarder,
    places: &Arc<Places>,
    tunnels: Option<&Tunnels>,
    security: &Security,
    public: Option<&Public>,
) -> axum::Router {
    let mut registry = Registry::default();
    certificate::register_expiry(&mut registry, security, None);
    let own = registry.sub_registry_with_prefix("leasehold");
    router.metrics().register(own);
    forwarder.register_metrics(own);
    places.register_metrics(own);
    if let Some(tunnels) = tunnels {
        tunnels.register_metrics(own);
    }

    let router = router.clone();
    let tunnels_not_ready = tunnels.map(Tunnels::readiness);
    let not_ready = move || router.not_ready().or_else(|| tunnels_not_ready.as_ref()?()).map(str::to_owned);
    let metrics = Metrics::new(registry).with_unit(public.map(|it| Arc::clone(&it.metrics)));
    crate::http::operations(Operations { not_ready: Box::new(not_ready), metrics })
}
