//! An executor process: ports, oplog store, actors; the lease on a thread of its own.

use super::archive::{self, Layers};
use super::load_security;
use super::servers::Servers;
use super::uplink::{self, ManagerLink};
use super::{aside, bind, certificate, limits, store_url};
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
use std::time::Duration;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// An executor that serves, or tries to register.
pub struct ExecutorProcess {
    /// Its name.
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
    /// A port in use (1), an address that nobody can dial (78), an oplog store that cannot be used (75, corrupt: 1,
    /// a folder that cannot be: 78), an archive that never can (78).
    pub async fn from_loaded(loaded: &Loaded<ExecutorConfig>, types: AgentTypes) -> Result<Self, Failure> {
        Self::launch(loaded, types, &load_security(&loaded.security)?).await
    }

    pub(crate) async fn launch(
        loaded: &Loaded<ExecutorConfig>,
        types: AgentTypes,
        security: &Security,
    ) -> Result<Self, Failure> {
        let (config, uplink) = (&loaded.config, loaded.uplink.as_ref());
        let types = configured(types.with_uses(&loaded.uses), config).await?;
        certificate::check_executor(security, config, uplink)?;
        let (grpc_listener, grpc) = bind("listen.grpc", config.listen.grpc).await?;
        let (http_listener, http) = bind("listen.http", config.listen.http).await?;
        let access = Access::for_listeners(Role::Executor, security, grpc, http);
        let resolved = uplink::resolve(&config.executor, uplink, grpc);
        let (name, address) = resolved.map_err(|error| Failure::new(Exit::BadConfiguration, error.to_string()))?;
        let opened = config.clone();
        let (layers, oplog_store) = aside(async move { open_oplogs(&opened).await }).await??;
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
        let actors = start_actors(loaded, link, identity, layers, (types, &mut registry))?;
        let front = Arc::clone(&actors.front);
        let mut servers = Servers::default();
        let server = || ExecutorServer::new(front.clone(), front.clone()).limits(limits(&config.limits));
        let tunnel = tunnel.map(|tunnel| tunnel.serve(server().tunnel_service(), &mut servers, &mut registry));
        let metrics = Metrics::new(registry);
        let routes = http::operations(Operations { not_ready: not_ready(&front, tunnel), metrics });
        let routes = http::only(routes, "/livez, /readyz and /metrics");
        let connections = config.limits.connections as usize;
        let calls = server().access(&access).serve(grpc_listener, servers.shutdown());
        servers.serve("gRPC", calls);
        let routes = Guarded::new(routes, &access);
        servers
            .serve("HTTP", http::serve(http_listener, routes, connections, servers.shutdown(), http::Closing::PATIENT));
        tracing::info!(executor = %name, %grpc, %http, "serving");
        Ok(Self { name, grpc, http, actors, servers })
    }

    /// The cluster's quotas, for work in this process that is no agent's. A decider reserves through its `Admission`.
    #[must_use]
    pub fn quotas(&self) -> Quotas {
        self.actors.quotas.clone()
    }

    /// How the executor ended by itself: it could not register, was superseded, lost an actor, or its gRPC listener died. Then it
    /// gives its shards back first: renewing what nobody can call would keep them from everybody.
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

    /// Serves on while the leader drains it (P5). Then R37: lets running invocations finish within the grace, deregisters, closes the ports. Safe to drop:
    /// then it goes on by itself.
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

/// The agent types as `config` wants them. What is refused for the configuration alone is refused here, before anything is touched: by a start,
/// and by `config check`.
///
/// # Errors
/// 78, naming the key.
pub(crate) async fn configured(types: AgentTypes, config: &ExecutorConfig) -> Result<AgentTypes, Failure> {
    oplog::check(&store_url(&config.oplog.url, config.oplog.ca_file.as_deref()))
        .map_err(|error| unopened(config, &error))?;
    let checked = config.clone();
    aside(async move { check_folder(&checked) }).await??;
    archive::check_settings(config).await?;
    let types = with_ephemeral(with_apps(types, config)?, config)?;
    resolve_uses(&types).map_err(|why| Failure::new(Exit::BadConfiguration, format!("agents.uses: {why}")))
}

/// A folder for oplogs is made, but none above one that somebody has placed: a path that is mistyped, or on a disk that is not mounted, must
/// not become a new store, in which every agent begins anew.
fn check_folder(config: &ExecutorConfig) -> Result<(), Failure> {
    let StorageUrl::Sqlite(folder) = &config.oplog.url else { return Ok(()) };
    let missing =
        folder.parent().filter(|above| !above.as_os_str().is_empty() && matches!(above.try_exists(), Ok(false)));
    match missing.filter(|_| !config.oplog.is_built_in()) {
        None => Ok(()),
        Some(above) => {
            let why = format!("there is no folder {}; make it, or correct the path", above.display());
            Err(Failure::new(Exit::BadConfiguration, format!("oplog.url = {}: {why}", config.oplog.url)))
        }
    }
}

/// The types that applications decide for, beside `types`.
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

/// The same with those ephemeral that the configuration names.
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
    Ok((archive::layered(config, opened.store).await?, OplogStoreRef::new(opened.mark, &location)))
}

/// What the oplog store said, and the exit code for it.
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

/// Makes a folder for a store, with those above it. Where it cannot be, the configuration is wrong; where there is no room, wait.
pub(super) fn make_folder(folder: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        let waits = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded, io::ErrorKind::ReadOnlyFilesystem];
        let exit = if waits.contains(&error.kind()) { Exit::TryAgain } else { Exit::BadConfiguration };
        Failure::new(exit, format!("the folder {} cannot be made: {error}", folder.display()))
    };
    std::fs::create_dir_all(folder).map_err(failed)
}

/// A number for the store at `url`, the same for all who use that one ([`leasehold_model::message::Condition`]): so that the manager notices
/// executors on copies of a store, which share its mark.
/// A folder is known by its place on the disk of a running machine, also where containers call
/// it differently. Of servers only the kind is told: one server has many names.
fn which_store(url: &StorageUrl) -> u64 {
    let known = match url {
        StorageUrl::Sqlite(folder) => {
            // The line break is part of the number that earlier releases report.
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
    Loaded { config, stop_drain, .. }: &Loaded<ExecutorConfig>,
    ManagerLink { dialer, addresses: managers, life, mint }: ManagerLink,
    identity: holder::Identity,
    layers: Layers,
    (types, registry): (AgentTypes, &mut Registry),
) -> Result<Executor, Failure> {
    let parts = ExecutorParts {
        settings: holder_settings(config, *stop_drain, &managers),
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
        pulse: Arc::new(Pulse { store: which_store(&config.oplog.url), ..Pulse::default() }),
        limits: host_limits(config),
        queue: HostQueue::new(config.limits.calls as usize),
    };
    let dial = move || Managers::dial(dialer, &managers).without_deadline();
    parts
        .start(registry, move || Arc::new(dial()))
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the lease holder's thread: {error}")))
}

fn holder_settings(config: &ExecutorConfig, stop_drain: Duration, managers: &[Address]) -> holder::Settings {
    let managers: Vec<String> = managers.iter().map(ToString::to_string).collect();
    holder::Settings {
        handoff_grace: config.executor.handoff_grace,
        call_deadline_floor: config.lease.times.floor(),
        registration_patience: config.executor.registration_patience,
        stop_drain,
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
