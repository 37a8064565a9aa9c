//! Assembles an agent executor from its configuration: it binds the ports, opens the oplog store and starts the actors.
//!
//! The lease is renewed on a thread of its own, so that busy agents cannot delay a renewal.

use super::archive::{self, Layers};
use super::load_security;
use super::servers::Servers;
use super::uplink::{self, ManagerLink};
use super::{bind, certificate, limits, on_worker_thread, store_url};
use crate::agents::Quotas;
use crate::bridge::{Bridge, BridgeSettings};
use crate::cli::{Exit, Failure};
use crate::http::{self, Guarded, Metrics, Operations};
use leasehold_actors::clock::HolderClock;
use leasehold_actors::holder::lease_holder::Crash;
use leasehold_agents::agent_core::AgentLimits;
use leasehold_agents::agent_host::{HostLimits, HostQueue};
use leasehold_agents::agent_type::resolve_uses;
use leasehold_agents::agent_type::{AgentType, AgentTypes};
use leasehold_agents::assembly::{Executor, ExecutorParts};
use leasehold_agents::front::ExecutorFront;
use leasehold_agents::message::Pulse;
use leasehold_config::Loaded;
use leasehold_config::{ArchiveTo, BridgedApp, ExecutorConfig, StorageUrl};
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder;
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::program::{AGENTS_SERVICE, Program};
use leasehold_model::{Address, ExecutorName};
use leasehold_persistence::oplog::{self, Error as OplogError};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::platform::Platform;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, ExecutorServer};
use leasehold_rpc::tunnel::TunnelStatus;
use prometheus_client::registry::Registry;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// An executor that serves, or tries to register.
pub struct ExecutorProcess {
    /// The executor's name, which survives restarts.
    pub name: ExecutorName,
    /// Where gRPC is served.
    pub grpc: SocketAddr,
    /// Where HTTP is served.
    pub http: SocketAddr,
    actors: Executor,
    servers: Servers,
}

impl ExecutorProcess {
    /// Binds, opens the oplog store and starts to register. Agents run on the current `LocalSet`, servers on the runtime's workers.
    ///
    /// # Errors
    /// A [`Failure`] with one of these exit codes:
    /// - 1 if a port is in use, or the oplog store is corrupt;
    /// - 75 if the oplog store is unavailable;
    /// - 78 if nobody could dial the executor's address, or the oplog folder or the archive can never be used.
    pub async fn from_loaded(loaded: &Loaded<ExecutorConfig>, types: AgentTypes) -> Result<Self, Failure> {
        Self::launch(loaded, types, &load_security(&loaded.security)?).await
    }

    pub(crate) async fn launch(
        loaded: &Loaded<ExecutorConfig>,
        types: AgentTypes,
        security: &Security,
    ) -> Result<Self, Failure> {
        let config = &loaded.config;
        let uplink = loaded.config.uplink.as_ref();
        let types = configured(types.with_uses(&loaded.config.uses), config).await?;
        certificate::check_executor(security, config)?;
        let access = Access::for_listeners(Role::Executor, security, config.listen.grpc, config.listen.http)?;

        let (grpc_listener, grpc) = bind("listen.grpc", config.listen.grpc).await?;
        let (http_listener, http) = bind("listen.http", config.listen.http).await?;
        let resolved = uplink::resolve(&config.executor, uplink, grpc);
        let (name, address) = resolved.map_err(|error| Failure::new(Exit::BadConfiguration, error.to_string()))?;

        let own_config = config.clone();
        let (layers, oplog_store) = on_worker_thread(async move { open_oplogs(&own_config).await }).await??;
        let identity = holder::Identity {
            cluster: config.cluster.clone(),
            name: name.clone(),
            address,
            zone: config.executor.zone.clone(),
            weight: config.executor.weight,
            shard_count: config.shard_count,
            oplog_store: Some(oplog_store),
            program: Program::new(Some(AGENTS_SERVICE.parse()?), Some(crate::VERSION.parse()?)),
        };

        let mut registry = Registry::default();
        certificate::register_expiry(&mut registry, security, store_url(&config.oplog.url, None).certificate());
        let (link, tunnel) = uplink::prepare(&config.executor, uplink, Dialer::tcp().secured(security))?;
        let actors = start_actors(loaded, link, identity, layers, types, &mut registry)?;
        let front = Arc::clone(&actors.front);

        let mut servers = Servers::default();
        let server = || ExecutorServer::new(front.clone(), front.clone()).limits(limits(&config.limits));
        let tunnel = tunnel.map(|tunnel| tunnel.serve(server().tunnel_service(), &mut servers, &mut registry));
        let metrics = Metrics::new(registry);
        let routes = http::operations(Operations { not_ready: not_ready(&front, tunnel), metrics });
        let routes = http::only(routes, "/livez, /readyz and /metrics");

        let places = http::Places::new(config.limits.connections as usize);
        let calls = server().access(&access).serve(grpc_listener, servers.shutdown());
        servers.serve("gRPC", calls);
        let routes = Guarded::new(routes, &access);
        let requests = http::serve(http_listener, routes, places, servers.shutdown(), http::Closing::PATIENT);
        servers.serve("HTTP", requests);

        tracing::info!(executor = %name, %grpc, %http, "serving");
        Ok(Self { name, grpc, http, actors, servers })
    }

    /// The cluster's quotas, for work in this process outside agents. An agent reserves through its `Admission`.
    #[must_use]
    pub fn quotas(&self) -> Quotas {
        self.actors.quotas.clone()
    }

    /// Resolves if the executor ends by itself: it could not register, was superseded, lost an actor, or a listener
    /// died.
    ///
    /// If a listener died, the executor first gives its shards back, because nobody could reach them here.
    pub async fn ended(&self) -> holder::Exit {
        let mut exit = self.actors.exit.clone();
        tokio::select! {
            end = exit.ended() => end,
            Failure { message: why, .. } = self.servers.failed() => {
                self.actors.shut_down().await;
                holder::Exit { code: 1, why: format!("{why}; its shards were given back") }
            }
        }
    }

    /// Stops in order. The executor keeps serving while the leader drains it. Then it lets running invocations finish
    /// within the grace, deregisters, and closes the ports. The stop goes on even if this future is dropped.
    pub async fn shut_down(self) -> holder::Exit {
        let end = self.actors.shut_down().await;
        self.close().await;
        end
    }

    /// Ends as a crash would: nothing is drained, nothing is given back. For `dev` and for tests; connections end with the runtime.
    pub fn crash(self) {
        self.actors.holder.do_send(Crash);
    }

    /// Closes the ports.
    pub async fn close(self) {
        self.servers.close().await;
    }
}

/// Checks `config` before anything is opened, and returns the agent types with `config` applied. Both a start and
/// `config check` call this.
///
/// # Errors
/// Exit code 78, naming the key.
pub(crate) async fn configured(types: AgentTypes, config: &ExecutorConfig) -> Result<AgentTypes, Failure> {
    oplog::check(&store_url(&config.oplog.url, config.oplog.ca_file.as_deref()))
        .map_err(|error| unopened(config, &error))?;
    let checked = config.clone();
    on_worker_thread(async move { check_folder(&checked) }).await??;
    archive::check_settings(config).await?;

    let types = with_ephemeral(with_apps(types, config)?, config)?;
    resolve_uses(&types).map_err(|why| Failure::new(Exit::BadConfiguration, format!("agents.uses: {why}")))
}

/// Refuses a configured oplog folder whose parent does not exist.
///
/// A path that is mistyped, or on a disk that is not mounted, must not become a new store in which every agent is
/// empty.
fn check_folder(config: &ExecutorConfig) -> Result<(), Failure> {
    let StorageUrl::Sqlite(folder) = &config.oplog.url else { return Ok(()) };
    let Some(parent) = folder.parent() else { return Ok(()) };

    let is_missing = !parent.as_os_str().is_empty() && matches!(parent.try_exists(), Ok(false));
    if is_missing && !config.oplog.is_built_in() {
        let why = format!("there is no folder {}; make it, or correct the path", parent.display());
        return Err(Failure::new(Exit::BadConfiguration, format!("oplog.url = {}: {why}", config.oplog.url)));
    }
    Ok(())
}

/// Adds an agent type to `types` for each application in `bridge.apps`.
fn with_apps(types: AgentTypes, config: &ExecutorConfig) -> Result<AgentTypes, Failure> {
    let leasehold_config::Bridge { apps, ca_file, timeout, calls } = config.bridge.clone();
    let settings = BridgeSettings { timeout, calls, ca_file };

    let mut bridges: Vec<Arc<dyn AgentType>> = Vec::new();
    for BridgedApp { kind, url } in &apps {
        let refused = |why: String| Failure::new(Exit::BadConfiguration, format!("bridge.apps: {kind}={url}: {why}"));
        if types.find(kind).is_some() {
            return Err(refused("this executor has that agent type itself; call yours something else".to_owned()));
        }

        let bridge =
            Bridge::new(kind, url, settings.clone()).map_err(|error| refused(error.within("bridge").to_string()))?;
        tracing::info!(kind, url, "an application decides for this agent type");
        bridges.push(Arc::new(bridge));
    }
    Ok(types.with(bridges))
}

/// Marks the types that `oplog.archive.ephemeral` names as ephemeral.
fn with_ephemeral(types: AgentTypes, config: &ExecutorConfig) -> Result<AgentTypes, Failure> {
    let archive = &config.oplog.archive;
    let types = types.with_ephemeral(&archive.ephemeral).map_err(|name| {
        let there = types.names().collect::<Vec<_>>().join(", ");
        let why = format!("oplog.archive.ephemeral: this executor has no agent type {name:?}; it has {there}");
        Failure::new(Exit::BadConfiguration, why)
    })?;

    if let (ArchiveTo::None, Some(name)) = (archive.to, types.ephemeral().next()) {
        let why = format!(
            "oplog.archive.to: none, and agents of type {name:?} are ephemeral: their entries go straight to the archive; set it to list or blobs"
        );
        return Err(Failure::new(Exit::BadConfiguration, why));
    }

    for name in types.ephemeral() {
        tracing::info!(kind = name, "agents of this type are ephemeral: their entries go straight to the archive");
    }
    Ok(types)
}

async fn open_oplogs(config: &ExecutorConfig) -> Result<(Layers, OplogStoreRef), Failure> {
    let url = &config.oplog.url;
    if let StorageUrl::Sqlite(folder) = url {
        make_folder(folder).map_err(|failure| failure.about(&format!("oplog.url = {url}")))?;
    }

    let place = store_url(url, config.oplog.ca_file.as_deref());
    let opened = oplog::open(&place, &config.cluster, config.oplog.step_around_after).await;
    let opened = opened.map_err(|error| unopened(config, &error))?;
    for warning in opened.warnings {
        tracing::warn!(%warning, "oplog.url");
    }

    let mut location = url.to_string();
    if let StorageUrl::Sqlite(_) = url {
        // The same path is another disk on each machine.
        location = format!("{location} on {}", rustix::system::uname().nodename().to_string_lossy());
    }

    let layers = archive::layered(config, opened.store).await?;
    Ok((layers, OplogStoreRef::new(opened.mark, &location)))
}

/// Turns an error from opening the oplog store into a message and an exit code.
fn unopened(config: &ExecutorConfig, error: &OplogError) -> Failure {
    let exit = match error {
        OplogError::Corrupt { .. } => Exit::Failed,
        OplogError::Invalid(_) => Exit::BadConfiguration,
        OplogError::Fenced { .. }
        | OplogError::IndexConflict { .. }
        | OplogError::Unavailable(_)
        | OplogError::Unknown(_) => Exit::TryAgain,
    };
    Failure::new(exit, format!("oplog.url = {}: {error}", config.oplog.url))
}

/// Makes a store's folder and its parents. A full or read-only disk may recover, so it is reported as "try again".
/// Any other error counts as a wrong configuration.
pub(super) fn make_folder(folder: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        let transient = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded, io::ErrorKind::ReadOnlyFilesystem];
        let exit = if transient.contains(&error.kind()) { Exit::TryAgain } else { Exit::BadConfiguration };
        Failure::new(exit, format!("the folder {} cannot be made: {error}", folder.display()))
    };
    std::fs::create_dir_all(folder).map_err(failed)
}

/// A number that is the same for all executors that use the store at `url`.
///
/// Executors report it in [`leasehold_model::message::Condition`]. The manager needs it to notice executors on
/// different copies of a store, because a copy has the same *mark* (the id that is kept inside the store) as its
/// original.
///
/// A folder is identified by its machine, device and inode, because containers may know it by different paths. A server
/// is identified only by its kind, because one server has many names.
fn store_fingerprint(url: &StorageUrl) -> u64 {
    let known = match url {
        StorageUrl::Sqlite(folder) => {
            // Keep the line break: earlier releases hash it too, and all executors must report the same number.
            let place = Platform::current().boot_id().zip(std::fs::metadata(folder).ok());
            place.map(|(machine, at)| format!("{machine}\n/{}/{}", at.dev(), at.ino()))
        }
        StorageUrl::Postgres(_) => Some("postgres".to_owned()),
        StorageUrl::Redis(_) => Some("redis".to_owned()),
        StorageUrl::Memory | StorageUrl::Etcd(_) => return 0,
    };
    known.map_or(0, |known| xxh3_64(known.as_bytes()) >> 16)
}

/// Starts the actors with the real clock and network.
fn start_actors(
    loaded: &Loaded<ExecutorConfig>,
    link: ManagerLink,
    identity: holder::Identity,
    layers: Layers,
    types: AgentTypes,
    registry: &mut Registry,
) -> Result<Executor, Failure> {
    let config = &loaded.config;
    let ManagerLink { dialer, addresses: managers, life, mint } = link;
    let parts = ExecutorParts {
        settings: holder_settings(config, &managers),
        identity,
        mint: Box::new(mint),
        wrap_host: Box::new(|host| host),
        seed: rand::random(),
        keeper: FenceKeeper::new(),
        life,
        clock: Arc::new(HolderClock),
        types,
        store: layers.store,
        archiver: layers.archiver,
        pulse: Arc::new(Pulse { store: store_fingerprint(&config.oplog.url), ..Pulse::default() }),
        limits: host_limits(config),
        queue: HostQueue::new(config.limits.calls as usize),
    };

    let dial = move || Managers::dial(dialer, &managers).without_deadline();
    parts
        .start(registry, move || Arc::new(dial()))
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the lease holder's thread: {error}")))
}

fn holder_settings(config: &ExecutorConfig, managers: &[Address]) -> holder::Settings {
    let managers: Vec<String> = managers.iter().map(ToString::to_string).collect();
    holder::Settings {
        handoff_grace: config.executor.handoff_grace,
        call_deadline_floor: config.lease.times.floor(),
        registration_patience: config.executor.registration_patience,
        stop_drain: config.stop_drain,
        reuse_epochs: true,
        allowance: config.lease.allowance,
        managers: managers.join(", "),
    }
}

fn host_limits(config: &ExecutorConfig) -> HostLimits {
    let agent = AgentLimits {
        queue: config.agents.queue,
        snapshot_every: config.oplog.snapshot_every,
        archive: archive::policy(config),
        ..AgentLimits::default()
    };
    let idle_after = Some(config.agents.idle_after).filter(|after| !after.is_zero());
    HostLimits { agents: config.agents.max_in_memory, idle_after, agent, ..HostLimits::default() }
}

/// An executor is ready while it holds a live lease, is not leaving, and has its tunnel if it needs one.
fn not_ready(
    front: &Arc<ExecutorFront>,
    tunnel: Option<watch::Receiver<TunnelStatus>>,
) -> Box<dyn Fn() -> Option<String> + Send + Sync> {
    let front = Arc::clone(front);
    Box::new(move || {
        if front.draining.asked() {
            Some("draining".to_owned())
        } else if front.clock.now() >= front.fence.deadline() {
            Some("no live lease".to_owned())
        } else {
            tunnel.as_ref()?.borrow().not_ready()
        }
    })
}
