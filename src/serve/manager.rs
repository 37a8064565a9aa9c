//! Assembles a manager that runs alone, without an election: it binds the ports, opens the store and starts the actors.
//!
//! A manager that has standbys is in [`super::replica`].

use super::election_store::check_built_in;
use super::executor::make_folder;
use super::servers::Servers;
use super::{bind, certificate, limits, load_security, on_worker_thread, store_url};
use crate::cli::{Exit, Failure};
use crate::http::{self, Guarded, Metrics, Operations};
use crate::page::{self, Source};
use leasehold_actors::clock::GranterClock;
use leasehold_actors::manager::{
    self, ExecutorLinks, LeadershipEnd, ManagerContext, ManagerHandle, ManagerMetrics, Running,
};
use leasehold_config::{Loaded, ManagerConfig, StorageUrl};
use leasehold_gateway::lookup;
use leasehold_model::program::Program;
use leasehold_model::{Address, leader};
use leasehold_persistence::cluster::{self, Error as StoreError, StateStore};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, ManagerServer};
use prometheus_client::registry::Registry;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a stopping manager waits for a write in flight.
pub(super) const LAST_WRITE: Duration = Duration::from_secs(10);

/// Reaches executors over the network.
pub(super) struct Dialed(pub(super) Dialer);

impl ExecutorLinks for Dialed {
    fn link(&self, address: &Address) -> Arc<dyn ExecutorApi> {
        Arc::new(ExecutorClient::new(self.0.dial(address)))
    }
}

/// A manager that serves.
pub struct ManagerProcess {
    /// Where gRPC is served.
    pub grpc: SocketAddr,
    /// Where HTTP is served.
    pub http: SocketAddr,
    pub(crate) metrics: Metrics,
    /// The handle through which its actors are called. It is internal, and public only for our tests.
    #[doc(hidden)]
    pub handle: ManagerHandle,
    ended: watch::Receiver<Option<LeadershipEnd>>,
    servers: Servers,
}

/// The settings of the actors.
pub(super) fn settings(loaded: &Loaded<ManagerConfig>) -> manager::Settings {
    let config = &loaded.config;
    let lease = config.lease.times.ttl();
    manager::Settings {
        cluster: config.cluster.clone(),
        shard_count: config.shard_count,
        leader: leader::Settings {
            lease,
            settle: config.rebalance.settle,
            max_moves: config.rebalance.max_moves_per_pass,
            program: Program::new(
                loaded.config.service.clone(),
                Some(crate::VERSION.parse().expect("the version is short ASCII text")),
            ),
            accepts_any_service: loaded.config.accepts_any_service,
            placement: loaded.config.placement,
            membership: loaded.config.membership,
            witnesses: loaded.config.witnesses.clone(),
            demotion_time: config.demotion_time,
        },
        quotas: loaded.quotas.clone(),
        push_deadline: config.lease.times.attempt_deadline(),
        store_patience: lease.as_duration().max(Duration::from_secs(30)),
    }
}

/// Turns an error of the store into a message and an exit code.
pub(super) fn store_failure(config: &ManagerConfig, error: &StoreError) -> Failure {
    let exit = match error {
        StoreError::Incompatible(_) => Exit::BadConfiguration,
        StoreError::NotOwner(_) | StoreError::Unavailable(_) | StoreError::Unknown(_) => Exit::TryAgain,
        StoreError::Conflict { .. } | StoreError::Corrupt { .. } => Exit::Failed,
    };
    Failure::new(exit, format!("store.url = {}: {error}", config.store))
}

/// Checks the configuration before anything is opened. Both a start and `config check` call this.
///
/// # Errors
/// Exit code 78, naming the key.
pub(crate) fn configured(config: &ManagerConfig) -> Result<(), Failure> {
    check_built_in(config)?;
    cluster::check(&store_url(&config.store, None)).map_err(|error| store_failure(config, &error))
}

/// The folder of the default store, if it has yet to be made.
///
/// The folder of a configured store is never made. A path that is mistyped, or on a disk that is not mounted, must not
/// become a new store, which would know no shard's owner.
fn folder_to_make(config: &ManagerConfig) -> Option<&Path> {
    let StorageUrl::Sqlite(path) = &config.store else { return None };
    path.parent().filter(|folder| config.has_built_in_store() && !folder.exists())
}

/// For `config check`: fails if the store's folder does not exist and a start would not create it.
///
/// # Errors
/// Exit code 78, naming the key.
pub(crate) fn check_folder(config: &ManagerConfig) -> Result<(), Failure> {
    if folder_to_make(config).is_some() {
        return Ok(());
    }
    cluster::check_folder(&store_url(&config.store, None)).map_err(|error| store_failure(config, &error))
}

async fn open_store(config: &ManagerConfig, address: &str) -> Result<Arc<dyn StateStore>, Failure> {
    if let Some(folder) = folder_to_make(config) {
        make_folder(folder)?;
        tracing::info!(folder = %folder.display(), "made a folder for a new store");
    }
    let opened = cluster::open(&store_url(&config.store, None), &config.cluster, Some(address)).await;
    opened.map_err(|error| store_failure(config, &error))
}

impl ManagerProcess {
    /// Binds, opens the store, takes over and serves. Actors run on the current `LocalSet`, servers on the runtime's workers.
    ///
    /// # Errors
    /// A [`Failure`] with one of these exit codes:
    /// - 1 if a port is in use, or the store is corrupt;
    /// - 75 if the store is unavailable, or another manager has it;
    /// - 78 if the store has another cluster or shard count, or credentials cannot be read.
    pub async fn from_loaded(loaded: &Loaded<ManagerConfig>) -> Result<Self, Failure> {
        Self::launch(loaded, &load_security(&loaded.security)?).await
    }

    pub(crate) async fn launch(loaded: &Loaded<ManagerConfig>, security: &Security) -> Result<Self, Failure> {
        let config = &loaded.config;
        configured(config)?;
        certificate::check_manager(security, None, config.listen.grpc)?;
        let access = Access::for_listeners(Role::Manager, security, config.listen.grpc, config.listen.http)?;

        let (grpc_listener, grpc) = bind("listen.grpc", config.listen.grpc).await?;
        let (http_listener, http) = bind("listen.http", config.listen.http).await?;

        let failed = |error: StoreError| store_failure(config, &error);
        let own_config = config.clone();
        let address = grpc.to_string();
        let store = on_worker_thread(async move { open_store(&own_config, &address).await }).await??;

        let mut registry = Registry::default();
        certificate::register_expiry(&mut registry, security, store_url(&config.store, None).certificate());
        let context = ManagerContext {
            proven: None,
            witnesses: None,
            timelines: None,
            links: Arc::new(Dialed(Dialer::tcp().secured(security))),
            clock: Arc::new(GranterClock),
            metrics: ManagerMetrics::register(&mut registry),
        };
        let Running { handle, ended } = manager::start(settings(loaded), store, context).await.map_err(failed)?;

        let mut servers = Servers::default();
        let not_ready = not_ready(ended.clone());
        let connections = config.limits.connections as usize;
        let source = Source::Local(handle.clone(), grpc.to_string());
        let page = page::routes(source, security, connections, servers.stopping(), &mut registry);
        let metrics = Metrics::new(registry);
        let routes = http::operations(Operations { not_ready, metrics: metrics.clone() }).merge(page);
        let routes = http::only(
            routes.merge(lookup::at_manager(handle.clone())),
            "/, /v1/status, /v1/may-restart, /v1/where/KEY, /v1/presence/NAME, /livez, /readyz and /metrics",
        );

        let server = ManagerServer::new(Arc::new(handle.clone())).limits(limits(&config.limits)).access(&access);
        let calls = server.serve(grpc_listener, servers.shutdown());
        servers.serve("gRPC", calls);
        let routes = Guarded::new(routes, &access);
        let places = http::Places::new(connections);
        let requests = http::serve(http_listener, routes, places, servers.shutdown(), http::Closing::QUICK);
        servers.serve("HTTP", requests);

        tracing::info!(%grpc, %http, "serving");
        Ok(Self { grpc, http, metrics, handle, ended, servers })
    }

    /// Resolves with the reason if the leadership ends, or one of the servers fails.
    pub async fn ended(&self) -> LeadershipEnd {
        let mut ended = self.ended.clone();
        let ended = tokio::select! {
            ended = ended.wait_for(Option::is_some) => ended,
            failure = self.servers.failed() => return LeadershipEnd::Lost(failure.message),
        };
        match ended {
            Ok(end) => end.clone().unwrap_or(LeadershipEnd::Stopped),
            Err(_) => LeadershipEnd::Lost("the leader is gone".to_owned()),
        }
    }

    /// Stops granting, lets the write in flight end, closes the ports.
    pub async fn stop(self) {
        if timeout(LAST_WRITE, self.handle.stop()).await.is_err() {
            tracing::warn!(waited = ?LAST_WRITE, "a write is still in flight; its outcome will be read when the store is next opened");
        }
        self.servers.close().await;
    }
}

fn not_ready(ended: watch::Receiver<Option<LeadershipEnd>>) -> Box<dyn Fn() -> Option<String> + Send + Sync> {
    Box::new(move || match &*ended.borrow() {
        None => None,
        Some(LeadershipEnd::Stopped) => Some("stopping".to_owned()),
        Some(LeadershipEnd::Lost(why)) => Some(format!("the leadership is over: {why}")),
    })
}
