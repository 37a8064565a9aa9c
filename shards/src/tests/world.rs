//! A real manager and real hosts on paused time, speaking gRPC over pipes that a test can block.

use super::service::{Journal, SECOND, Script, Service};
use crate::{Builder, Error, Lease, Shards, join};
use futures::StreamExt;
use futures::channel::mpsc;
use leasehold_actors::clock::VirtualClock;
use leasehold_actors::manager::{self, ExecutorLinks, ManagerHandle, ManagerMetrics};
use leasehold_model::plan::{self, By};
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::{Address, ClusterName, ShardCount, ShardId, Ttl, leader};
use leasehold_persistence::cluster::MemoryClusterStore;
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::server::ManagerServer;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::watch;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

pub const LEASE: Duration = Duration::from_secs(3);
pub const GRACE: Duration = SECOND;
/// Enough for a few messages and passes, and far less than the time between two renewals.
pub const MOMENT: Duration = Duration::from_millis(250);

struct NeverDialled;

impl ExecutorLinks for NeverDialled {
    fn link(&self, address: &Address) -> Arc<dyn ExecutorApi> {
        panic!("the manager dialled {address}, which is only for callers")
    }
}

pub struct World {
    pub manager: ManagerHandle,
    pub journal: Arc<Journal>,
    pub shards: u32,
    hosts: Mutex<Vec<Arc<crate::host::Host<Service>>>>,
    connections: mpsc::UnboundedSender<DuplexStream>,
}

pub struct Process {
    pub shards: Shards<Service>,
    /// While set, no byte passes between this process and the manager.
    pub cut: watch::Sender<bool>,
    /// While set, its lease thread does not run.
    pub frozen: watch::Sender<bool>,
    thread: JoinHandle<()>,
}

impl Process {
    pub fn held(&self) -> Vec<u32> {
        self.shards.held().iter().map(Lease::shard).collect()
    }

    pub async fn holds(&self, count: usize, within: Duration) {
        until(&format!("{:?} holds {count} shards", self.shards), within, || self.held().len() == count).await;
    }

    pub async fn settles(&self) {
        until(&format!("{:?} settles", self.shards), 20 * LEASE, || self.shards.settled()).await;
    }

    pub async fn kill(self) {
        self.thread.abort();
        assert!(self.thread.await.unwrap_err().is_cancelled());
    }
}

pub async fn until(what: &str, within: Duration, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < within, "not within {within:?}: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Runs `work` only while `paused` is false.
async fn pausable(paused: watch::Sender<bool>, work: impl Future) {
    let (mut work, mut changes) = (Box::pin(work), paused.subscribe());
    loop {
        let running = !*changes.borrow_and_update();
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = &mut work, if running => return,
        }
    }
}

/// Runs `test` in a cluster of `shards` shards.
pub fn cluster(shards: u32, test: impl AsyncFnOnce(&World)) {
    cluster_by(shards, By::Count, test);
}

pub fn cluster_by(shards: u32, by: By, test: impl AsyncFnOnce(&World)) {
    let placement = plan::Settings { by, load_warning: None };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let lease = Ttl::from_duration(LEASE).unwrap();
        let settings = manager::Settings {
            cluster: ClusterName::new("leasehold").unwrap(),
            shard_count: ShardCount::new(shards).unwrap(),
            leader: leader::Settings {
                lease,
                settle: Duration::ZERO,
                max_moves: 1024,
                program: Default::default(),
                accepts_any_service: false,
                placement,
                membership: Default::default(),
                witnesses: None,
                demotion_time: None,
            },
            quotas: Default::default(),
            push_deadline: LEASE / 6,
            store_patience: LEASE,
        };
        let with = manager::ManagerContext {
            proven: None,
            timelines: None,
            witnesses: None,
            links: Arc::new(NeverDialled),
            clock: Arc::new(VirtualClock::start()),
            metrics: ManagerMetrics::register(&mut prometheus_client::registry::Registry::default()),
        };
        let manager = manager::start(settings, Arc::new(MemoryClusterStore::new()), with).await.unwrap().handle;
        let (connections, incoming) = mpsc::unbounded();
        let api = Arc::new(manager.clone());
        spawn_local(ManagerServer::new(api).serve_with_incoming(incoming.map(Ok), std::future::pending()));
        let world = World { manager, journal: Arc::default(), shards, hosts: Mutex::default(), connections };
        tokio::time::timeout(1000 * LEASE, test(&world)).await.expect("the test hangs");
    });
}

impl World {
    pub async fn start(&self, name: &'static str, script: Script) -> Process {
        self.start_with(name, script, |builder| builder).await.unwrap()
    }

    pub async fn start_with(
        &self,
        name: &'static str,
        script: Script,
        options: impl FnOnce(Builder) -> Builder,
    ) -> Result<Process, Error> {
        let (cut, frozen) = (watch::Sender::new(false), watch::Sender::new(false));
        let (connections, blocked) = (self.connections.clone(), cut.clone());
        let dialer = Dialer::with_connector(move |_| {
            let ((client, mut near), (mut far, server)) = (duplex(65_536), duplex(65_536));
            connections.unbounded_send(server).unwrap();
            tokio::spawn(pausable(blocked.clone(), async move { copy_bidirectional(&mut near, &mut far).await }));
            async { Ok(client) }
        });
        let service = Service { name, journal: Arc::clone(&self.journal), script: Arc::new(Mutex::new(script)) };
        let builder = options(join("manager.invalid:1").name(name).grace(GRACE));
        let thread = builder.prepare(service, dialer, Arc::new(VirtualClock::start()), Default::default()).await?;
        let host = Arc::clone(&thread.host);
        self.hosts.lock().unwrap().push(Arc::clone(&host));
        let thread = spawn_local(pausable(frozen.clone(), async { LocalSet::new().run_until(thread.run()).await }));
        Ok(Process { shards: Shards::joined(host).await?, cut, frozen, thread })
    }

    pub async fn drain(&self, name: &str, draining: bool) {
        self.manager.set_draining(name.parse().unwrap(), draining, None).await.unwrap();
    }

    /// Moves everything from one of two hosts to the other.
    pub async fn move_all(&self, from: &str, to: &str) {
        self.drain(from, true).await;
        self.drain(to, false).await;
    }

    /// `shard-manager status` exits with 1 unless this is empty.
    pub async fn troubles(&self) -> String {
        self.manager.status(Detail::Brief).await.unwrap().troubles.join("\n")
    }

    pub async fn status(&self) -> ClusterStatus {
        self.manager.status(Detail::Full).await.unwrap()
    }

    /// Of the shards that admit calls, on any host.
    pub fn leases(&self) -> Vec<Lease> {
        self.hosts.lock().unwrap().iter().flat_map(|host| host.entries()).map(|entry| entry.lease().clone()).collect()
    }

    pub fn served(&self) -> Vec<u32> {
        self.leases().iter().map(Lease::shard).collect()
    }

    pub async fn explain(&self, shard: u32) -> String {
        self.manager.explain(ShardId(shard)).await.unwrap().because.join("\n")
    }
}
