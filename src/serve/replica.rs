//! Assembles a *replica*: one of several managers that elect their leader in etcd or PostgreSQL. It leads or stands by
//! until it is told to stop.
//!
//! HTTP is served all the time. For gRPC, `leadership.standby_grpc` decides: with `closed`, only the leader's port is
//! open. With `redirect`, the port is always open, and a standby answers `NOT_LEADER`.

use super::election_store::ElectionStore;
use super::join_tokens::TokenCheck;
use super::leader_listener::LeaderListener;
use super::manager::{Dialed, LAST_WRITE, settings, store_failure};
use super::proven_witnesses::ProvenWitnesses;
use super::servers::{Servers, told};
use super::{bind, certificate, leader_release, limits, load_security, timeline_file};
use crate::cli::{Exit, Failure};
use crate::http::{self, Closing, Guarded, Metrics, Operations};
use crate::page::{self, Source};
use crate::runtime::on_own_thread;
use actix::Addr;
use leasehold_actors::clock::{GranterClock, HolderClock};
use leasehold_actors::manager::{
    Election, ElectionEnd, ElectionMetrics, ElectionParts, HostingUnit, KeptTable, LeaderStatus, ManagerContext,
    ManagerFront, ManagerMetrics, Peers, Settings, Stage, StopElection, TableKeeper, Timelines, Witness,
    elect_on_own_thread,
};
use leasehold_config::{Leadership, Loaded, ManagerConfig, StandbyGrpc};
use leasehold_gateway::lookup;
use leasehold_model::contact::Mandate;
use leasehold_model::timeline::switchover::RunId;
use leasehold_model::{Address, election};
use leasehold_persistence::election::{ClusterValues, Roster};
use leasehold_rpc::channel::{Dialer, KeptNames};
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, ManagerServer};
use leasehold_rpc::witness::{WitnessClient, Witnesses};
use prometheus_client::registry::Registry;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

/// A replica that runs.
pub struct ReplicaProcess {
    /// Where gRPC is served. With `standby_grpc = closed`, the port is open only while this manager leads.
    pub grpc: SocketAddr,
    /// Where HTTP is served.
    pub http: SocketAddr,
    pub(crate) metrics: Metrics,
    pub(crate) status: watch::Receiver<LeaderStatus>,
    election: Addr<Election>,
    ended: watch::Receiver<Option<ElectionEnd>>,
    signs: Arc<Signs>,
    witness: Witness,
    _witness_names: KeptNames,
    servers: Servers,
}

/// What a manager gets from its *unit*, if it runs inside `shard-manager up`.
pub(crate) struct InUnit {
    pub host: Arc<dyn HostingUnit>,
    pub mandate: watch::Receiver<Mandate>,
    /// The unit's database session, if the unit uses the same database as the managers.
    pub values: Option<Arc<ClusterValues>>,
    /// Where the latest timeline of PostgreSQL is kept. `None` if the unit has no state folder.
    pub timeline_file: Option<PathBuf>,
}

fn leadership(config: &ManagerConfig) -> Result<&Leadership, Failure> {
    let alone = || format!("store.url = {}: a replica needs etcd, or PostgreSQL and leadership.standbys", config.store);
    config.leadership.as_ref().ok_or_else(|| Failure::new(Exit::BadConfiguration, alone()))
}

fn listed_witnesses(loaded: &Loaded<ManagerConfig>) -> Vec<Address> {
    loaded.config.witnesses.iter().flat_map(|it| it.managers.addresses()).cloned().collect()
}

/// Builds the context for the manager's actors.
///
/// `proof` is given under `up`, where the database may be a copy of another cluster's. Its routing table names the
/// executors that are known to belong to this cluster, and its roster names the managers.
fn manager_context(
    loaded: &Loaded<ManagerConfig>,
    dialer: &Dialer,
    mut witnesses: Arc<dyn Witnesses>,
    proof: Option<(KeptTable, Arc<dyn Roster>)>,
    registry: &mut Registry,
) -> ManagerContext {
    let (proven, roster) = proof.unzip();
    if let Some(roster) = roster {
        witnesses = Arc::new(ProvenWitnesses { inner: witnesses, listed: listed_witnesses(loaded), roster });
    }
    ManagerContext {
        proven,
        timelines: None,
        witnesses: Some(witnesses),
        links: Arc::new(Dialed(dialer.clone())),
        clock: Arc::new(GranterClock),
        metrics: ManagerMetrics::register(registry),
    }
}

/// Starts the manager's memory of timelines. `None` if the store has none, or if a failover loses no commit.
async fn start_timelines(
    config: &ManagerConfig,
    address: &Address,
    roster: &dyn Roster,
    unit: Option<&InUnit>,
    servers: &mut Servers,
) -> Result<Option<Arc<Timelines>>, Failure> {
    let (Some(notes), Some(_)) = (roster.notes(), config.demotion_time) else { return Ok(None) };
    let timelines = Timelines::new(address.clone(), RunId(rand::random()), Arc::new(GranterClock));

    if let Some(file) = unit.and_then(|it| it.timeline_file.clone()) {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot start the timeline's thread: {error}"));
        timeline_file::keep(file, Arc::clone(&timelines)).await.map_err(failed)?;
    }
    servers.spawn_until_stop(Arc::clone(&timelines).exchange_notes(notes));
    Ok(Some(timelines))
}

/// Starts a thread for the store's calls. A leader asks its store before it grants a lease, so no other work may delay
/// these calls.
fn store_thread(servers: &Servers) -> Result<Handle, Failure> {
    on_own_thread("store", servers.shutdown())
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the store's thread: {error}")))
}

impl ReplicaProcess {
    /// Binds, connects, and stands for leadership. The election runs on a thread of its own, a leadership's actors on the current
    /// `LocalSet`, servers on the runtime's workers.
    ///
    /// # Errors
    /// Exit code 1 if a port is in use. Exit code 78 if the store has no election, etcd refuses the credentials, or a
    /// file cannot be read.
    pub async fn from_loaded(loaded: &Loaded<ManagerConfig>) -> Result<Self, Failure> {
        Self::launch_for(None, loaded, &load_security(&loaded.security)?).await
    }

    pub(crate) async fn launch_for(
        unit: Option<InUnit>,
        loaded: &Loaded<ManagerConfig>,
        security: &Security,
    ) -> Result<Self, Failure> {
        let config = &loaded.config;
        let leadership = leadership(config)?;
        let store = ElectionStore::new(config, leadership)?;
        certificate::check_manager(security, Some(leadership), config.listen.grpc)?;
        let access = Access::for_listeners(Role::Manager, security, config.listen.grpc, config.listen.http)?;

        let (grpc_listener, grpc) = bind("listen.grpc", config.listen.grpc).await?;
        let (http_listener, http) = bind("listen.http", config.listen.http).await?;
        let address = leadership.reached_at(grpc).map_err(|it| Failure::new(Exit::BadConfiguration, it.to_string()))?;

        let mut servers = Servers::default();
        let mut registry = Registry::default();
        let dialer = Dialer::tcp().secured(security);
        let witnesses = listed_witnesses(loaded);
        let _witness_names = dialer.keep_names(&witnesses);
        let keeper = TableKeeper::new(config.cluster.clone(), address.clone(), witnesses, dialer.clone());

        let (elections, roster) =
            store.elections(store_thread(&servers)?, unit.as_ref(), keeper.hears_leader()).await?;
        let timelines = start_timelines(config, &address, roster.as_ref(), unit.as_ref(), &mut servers).await?;
        let check = TokenCheck::new(loaded, security, &address, elections, Arc::clone(&roster));
        let (elections, checking) = check.start(servers.shutdown());
        servers.spawn(checking);
        certificate::register_expiry(&mut registry, security, store.certificate());

        // A leader waits for its store no longer than its own lease lasts.
        let manager = Settings { store_patience: leadership.lease_ttl, ..settings(loaded) };
        let program = manager.leader.program.clone();
        let client = Arc::new(WitnessClient::new(dialer.clone()));
        let peers = Peers::new(&manager, client.clone());
        let proof = unit.is_some().then(|| (keeper.table(), Arc::clone(&roster)));
        let parts = ElectionParts {
            mandate: unit.as_ref().map(|unit| unit.mandate.clone()),
            elections,
            // A leader that answers nothing is given up after `patience`. That is one leader lease, which is also how
            // long a successor would wait for a dead leader.
            election: election::Settings {
                ttl: store.ttl,
                allowance: config.lease.allowance,
                patience: leadership.lease_ttl,
            },
            call_deadline: leadership.etcd.request_timeout,
            address: address.clone(),
            clock: Arc::new(HolderClock),
            manager,
            with: ManagerContext { timelines, ..manager_context(loaded, &dialer, client, proof, &mut registry) },
            stage: Stage::on_this_thread(),
            metrics: ElectionMetrics::register(&mut registry, Arc::new(HolderClock)),
        };
        let (election, leader_status, ended) = elect_on_own_thread(parts)
            .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the election's thread: {error}")))?;

        servers.end_on_failure(leader_release::check(program, leader_status.clone(), dialer.clone()));
        let signs = Arc::<Signs>::default();
        let introduced = introduce(leader_status.clone(), Arc::clone(&signs));
        servers.spawn(announce(introduced, Arc::clone(&roster), address.clone(), http.port(), servers.stopping()));
        let not_ready = not_ready(leader_status.clone(), leadership.standby_grpc, Arc::clone(&signs), store.name());

        // The witness runs even if this manager has no `witness.managers`. While that setting is rolled out, the leader
        // may already have it, and list this manager as a witness.
        let witness =
            Witness::start(address.clone(), Arc::new(GranterClock), leader_status.clone(), peers, &mut registry);
        if config.demotion_time.is_some() {
            servers.spawn_until_stop(witness.clone().recover());
        }
        let front = ManagerFront::new(leader_status.clone()).with_roster(roster.clone()).with_witness(witness.clone());
        let front = front.with_unit(unit.as_ref().map(|it| it.host.clone()));
        let status = leader_status.clone();

        let connections = config.limits.connections as usize;
        let source = Source::Replica(front.clone(), roster, address.clone());
        let page = page::routes(source, security, connections, servers.stopping(), &mut registry);
        let metrics = Metrics::new(registry);
        let routes = http::operations(Operations { not_ready, metrics: metrics.clone() }).merge(page);
        let routes = routes.merge(http::leaderz(leader_status.clone(), address.clone()));
        let routes = Guarded::new(http::only(routes.merge(lookup::at_manager(front.clone())), PATHS), &access);

        match leadership.standby_grpc {
            StandbyGrpc::Redirect => {
                let front = front.with_table(keeper.table());
                servers.spawn_until_stop(keeper.run(leader_status));
                let server = ManagerServer::new(Arc::new(front)).greeter(unit.map(|it| it.host as _));
                let server = server.limits(limits(&config.limits)).access(&access);
                servers.serve("gRPC", server.serve(grpc_listener, servers.shutdown()));
            }
            StandbyGrpc::Closed => {
                drop(grpc_listener);
                let listener = LeaderListener {
                    front,
                    leader_status,
                    stopping: servers.stopping(),
                    limits: limits(&config.limits),
                    access,
                    open: Arc::clone(&signs.open),
                    unreachable: servers.unreachable.clone(),
                };
                servers.spawn(listener.keep(grpc));
            }
        }
        let places = http::Places::new(connections);
        servers.serve("HTTP", http::serve(http_listener, routes, places, servers.shutdown(), Closing::PATIENT));

        tracing::info!(%grpc, %http, "serving");
        Ok(Self { grpc, http, metrics, status, election, ended, signs, witness, _witness_names, servers })
    }

    /// Resolves if the election ends for good, or if one of the servers fails.
    pub async fn ended(&self, config: &ManagerConfig) -> Result<Exit, Failure> {
        let mut ended = self.ended.clone();
        let end = tokio::select! {
            end = ended.wait_for(Option::is_some) => end.map(|end| end.clone()),
            failure = self.servers.failed() => return Err(failure),
        };
        match end {
            Ok(Some(ElectionEnd::Failed(error))) => Err(store_failure(config, &error)),
            Ok(Some(ElectionEnd::Stopped) | None) => Ok(Exit::Fine),
            Err(_) => Err(Failure::new(Exit::Failed, "the election is gone".to_owned())),
        }
    }

    /// Leaves the election, waits for a write in flight, and closes the ports.
    pub async fn stop(self) {
        self.signs.leaving.store(true, Ordering::Release);
        self.election.do_send(StopElection);
        let mut ended = self.ended;
        if timeout(LAST_WRITE, ended.wait_for(Option::is_some)).await.is_err() {
            tracing::warn!(waited = ?LAST_WRITE, "the place in the election could not be left; it ends with its lease");
        }
        self.witness.stop();
        self.servers.close().await;
    }
}

/// The paths that a 404 lists.
const PATHS: &str =
    "/, /v1/status, /v1/may-restart, /v1/where/KEY, /v1/presence/NAME, /livez, /readyz, /leaderz and /metrics";

/// The hint that `/readyz` gives in place of the store's own error. That error is only logged, because anybody can read
/// `/readyz`.
const CHECK_STORE: &str = "if this lasts, the store is down or read-only, and this manager's log says which";

/// The facts that decide `/readyz`, besides who leads.
#[derive(Default)]
struct Signs {
    /// Whether the gRPC port is open. It matters only with `standby_grpc = closed`.
    open: Arc<AtomicBool>,
    /// Whether this manager has learnt from the store who leads, at least once.
    introduced: AtomicBool,
    /// The process has been told to stop.
    leaving: AtomicBool,
}

/// The check behind `/readyz`.
///
/// With `closed`, only a leader with an open port is ready, so that balancers send everything there.
///
/// With `redirect`, a manager turns ready once it has learnt who leads, so a rollout waits until a new process has
/// found the store. It then stays ready until it stops. Otherwise all managers would turn unready together during an
/// election, and a balancer would leave them all out until its next probe.
fn not_ready(
    leader_status: watch::Receiver<LeaderStatus>,
    standby: StandbyGrpc,
    signs: Arc<Signs>,
    store: &'static str,
) -> Box<dyn Fn() -> Option<String> + Send + Sync> {
    Box::new(move || {
        let leader_status = leader_status.borrow();
        if signs.leaving.load(Ordering::Acquire) {
            return Some("stopping".to_owned());
        }

        match (standby, leader_status.leadership(), leader_status.leader()) {
            (StandbyGrpc::Redirect, ..) if signs.introduced.load(Ordering::Acquire) => None,
            (StandbyGrpc::Redirect, ..) => Some(format!("{store} has not said yet who leads; {CHECK_STORE}")),
            (StandbyGrpc::Closed, Some(_), _) if signs.open.load(Ordering::Acquire) => None,
            (StandbyGrpc::Closed, Some(_), _) => Some("it leads; its gRPC port is not open yet".to_owned()),
            (StandbyGrpc::Closed, None, Some(leader)) => Some(format!("standing by; {leader} leads")),
            (StandbyGrpc::Closed, None, None) => Some(format!("no leader is known; {CHECK_STORE}")),
        }
    })
}

/// Lists this manager for `status`, from when it has found the election until it stops.
async fn announce(
    introduced: impl Future<Output = bool>,
    roster: Arc<dyn Roster>,
    address: Address,
    http_port: u16,
    stopping: watch::Receiver<bool>,
) {
    tokio::select! {
        true = introduced => roster.announce(&address, http_port, Box::pin(told(stopping))).await,
        () = told(stopping.clone()) => {}
    }
}

/// Waits until it is first known who leads, and records that in `signs`. Returns `false` if the election ends first.
async fn introduce(mut leader_status: watch::Receiver<LeaderStatus>, signs: Arc<Signs>) -> bool {
    let known = |status: &LeaderStatus| status.leadership().is_some() || status.leader().is_some();
    let introduced = leader_status.wait_for(known).await.is_ok();
    signs.introduced.store(introduced, Ordering::Release);
    introduced
}
