//! Two executors on one store, on paused time. The test plays the manager.

pub mod network;

use crate::cache::Bounds;
use crate::{Database, Methods, Store, lock};
use leasehold_actors::extension::ShardsExt;
use leasehold_objects_storage::{self as storage, Storage, unix_ms};
use leasehold_persistence::objects::MemoryObjectStore;
use leasehold_shards::testkit::TestShards;
use network::Network;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub const SHARDS: u32 = 2;
/// The testkit's lease, and how long its stop waits for tasks.
pub const LEASE: Duration = Duration::from_secs(60);
pub const STOP: Duration = Duration::from_secs(10);
const TICK_MS: i64 = 100;
pub const TICK: Duration = Duration::from_millis(TICK_MS as u64);

/// Names one life of an application.
pub type ProcessId = u64;

#[derive(Debug, Clone, Copy)]
pub enum Departure {
    HandedOver,
    Lost,
    /// The old owner is not told, and goes on until the store refuses it.
    Unnoticed,
}

/// Timers go by the wall clock, which paused time does not move.
struct Clock {
    now_ms: i64,
    storages: Vec<Arc<Storage>>,
}

/// What outlasts all processes.
pub struct Service {
    pub rows: Arc<MemoryObjectStore>,
    /// Those of `rows`.
    pub partitions: Vec<Arc<MemoryObjectStore>>,
    methods: Box<dyn Fn(ProcessId) -> Methods + Send + Sync>,
    clock: Mutex<Clock>,
    last_epoch: AtomicU64,
    next_process: AtomicU64,
}

pub struct Executor {
    cluster: TestShards<()>,
    pub store: Store,
    pub process: ProcessId,
}

pub struct Cluster {
    pub service: Arc<Service>,
    pub network: Arc<Network>,
    pub executors: Vec<Executor>,
    /// The executor of each shard.
    pub owners: [usize; SHARDS as usize],
}

/// What runs on it is frozen outside `block_on`, and killed when it is dropped.
pub fn paused_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

impl Service {
    pub fn new(methods: impl Fn(ProcessId) -> Methods + Send + Sync + 'static) -> Arc<Self> {
        Self::with_partitions(0, methods)
    }

    pub fn with_partitions(count: u32, methods: impl Fn(ProcessId) -> Methods + Send + Sync + 'static) -> Arc<Self> {
        // The clock of a storage moves only forward, however slow the test is.
        let clock = Clock { now_ms: unix_ms(SystemTime::now() + super::HOUR), storages: Vec::new() }.into();
        let partitions = Vec::from_iter((0..count).map(|_| Arc::default()));
        let rows = Arc::new(MemoryObjectStore::with_partitions(&partitions));
        let (last_epoch, next_process) = Default::default();
        Arc::new(Self { rows, partitions, methods: Box::new(methods), clock, last_epoch, next_process })
    }

    /// Those that have objects.
    pub fn stores(&self) -> &[Arc<MemoryObjectStore>] {
        if self.partitions.is_empty() { std::slice::from_ref(&self.rows) } else { &self.partitions }
    }

    pub fn store_of(&self, shard: u32) -> &MemoryObjectStore {
        &self.stores()[shard as usize % self.stores().len()]
    }

    pub fn deliver_late_writes(&self) {
        self.stores().iter().for_each(|it| drop(it.deliver_late_writes()));
    }

    /// Ends the store's earlier application, if it has one.
    fn serve(&self, store: &Store) -> ProcessId {
        let process = self.next_process.fetch_add(1, Ordering::Relaxed);
        store.is_serving.store(false, Ordering::Relaxed);
        store.serve((self.methods)(process)).unwrap();
        process
    }

    async fn keep_time(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let mut clock = lock(&self.clock);
            clock.now_ms += TICK_MS;
            clock.storages.iter().for_each(|storage| storage.advance_clock(TICK_MS));
        }
    }
}

impl Cluster {
    /// It takes all shards, also from an earlier cluster of `service`.
    pub async fn start(service: &Arc<Service>) -> Self {
        let network = Arc::new(Network::new(TestShards::new((), SHARDS).shards().membership()));
        let mut own = Self { service: Arc::clone(service), network, executors: Vec::new(), owners: Default::default() };
        tokio::spawn(Arc::clone(service).keep_time());
        own.executors = vec![own.executor().await, own.executor().await];
        for shard in 0..SHARDS {
            own.assign(shard, shard as usize % 2).await;
        }
        own
    }

    async fn executor(&self) -> Executor {
        let (cluster, reached) = (TestShards::new((), SHARDS), storage::Database::for_test(self.service.rows.clone()));
        let store = Database { reached, cache: Bounds::default() }.start(&cluster.shards()).await.unwrap();
        store.cache.calls.client().set_test_network(self.network.clone());
        let (storage, mut clock) = (Arc::clone(&store.cache.storage), lock(&self.service.clock));
        storage.stop_clock();
        storage.advance_clock(clock.now_ms - storage.now_ms());
        clock.storages.push(storage);
        Executor { process: self.service.serve(&store), cluster, store }
    }

    pub async fn assign(&mut self, shard: u32, to: usize) {
        let (executor, last_epoch) = (&self.executors[to], &self.service.last_epoch);
        executor.lose(shard).await;
        let lease = executor.cluster.assign_above(shard, last_epoch.load(Ordering::Relaxed)).await.unwrap();
        last_epoch.store(lease.epoch(), Ordering::Relaxed);
        self.owners[shard as usize] = to;
        lock(&self.network.owners).insert(shard, Arc::clone(&executor.store.cache.calls));
    }

    /// The shard goes to the other executor.
    pub async fn move_shard(&mut self, shard: u32, how: Departure) {
        let owner = self.owners[shard as usize];
        match how {
            Departure::HandedOver => _ = self.executors[owner].cluster.revoke(shard).await,
            Departure::Lost => self.executors[owner].lose(shard).await,
            Departure::Unnoticed => {}
        }
        self.assign(shard, 1 - owner).await;
    }

    /// The testkit's leases never lapse by themselves.
    pub async fn end_stale_leases(&self) {
        for (owner, shard) in self.owners.iter().zip(0..) {
            self.executors[1 - owner].lose(shard).await;
        }
    }

    /// The executor is replaced, and what it had in memory is gone.
    pub async fn crash(&mut self, executor: usize) {
        self.executors[executor].store.cache.calls.set_runner(None);
        self.executors[executor] = self.executor().await;
        self.assign_again(executor).await;
    }

    /// Its open runs end without an answer, as when an application loses its holder.
    pub fn crash_runner(&mut self, executor: usize) {
        self.executors[executor].process = self.service.serve(&self.executors[executor].store);
    }

    /// The executor hands its shards over to a new one. The result ends when its process would.
    pub async fn stop(&mut self, executor: usize) -> JoinHandle<()> {
        let new = self.executor().await;
        let Executor { cluster, store, .. } = std::mem::replace(&mut self.executors[executor], new);
        let stopping = tokio::spawn(async move { cluster.shards().leave().await.unwrap() });
        store.shards.left().await;
        self.assign_again(executor).await;
        stopping
    }

    async fn assign_again(&mut self, executor: usize) {
        for shard in 0..SHARDS {
            if self.owners[shard as usize] == executor {
                self.assign(shard, executor).await;
            }
        }
    }
}

impl Executor {
    async fn lose(&self, shard: u32) {
        if self.store.shards.lease(shard).is_some() {
            self.cluster.lose(shard).await;
        }
    }
}
