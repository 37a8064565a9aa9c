//! Two executors on one store, on paused time.

use super::cell::{self, ARCHIVES, ASYNC, CELLS, Event, JOURNAL, Notes, Order, PLAIN};
use super::judge::{History, Record};
use super::network::Network;
use super::steps::{Departure, KEYS, SHARDS, Step};
use crate::cache::Bounds;
use crate::{Client, Database, Error, Page, Store, lock};
use leasehold_actors::extension::ShardsExt;
use leasehold_objects_storage::{self as storage, Storage};
use leasehold_persistence::objects::MemoryObjectStore;
use leasehold_shards::testkit::TestShards;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const TICK_MS: i64 = 100;
const TICK: Duration = Duration::from_millis(TICK_MS as u64);
/// After the last fault, all messages must have taken effect within this time.
const PATIENCE: Duration = Duration::from_secs(900);

struct Executor {
    cluster: TestShards<()>,
    store: Store,
}

/// Timers go by the wall clock, which paused time does not move.
#[derive(Default)]
struct Clock {
    ahead_ms: i64,
    storages: Vec<Arc<Storage>>,
}

pub struct World {
    rows: Arc<MemoryObjectStore>,
    network: Arc<Network>,
    notes: Arc<Notes>,
    clock: Arc<Mutex<Clock>>,
    executors: Vec<Executor>,
    /// Of each shard, the executor and its epoch.
    owners: [(usize, u64); SHARDS as usize],
    calls: Vec<(&'static str, JoinHandle<Result<u64, Error>>)>,
}

impl World {
    pub async fn start() -> Self {
        let network = Arc::new(Network::new(TestShards::new((), SHARDS).shards().membership()));
        let (rows, notes, clock, executors, owners, calls) = Default::default();
        let mut world = Self { rows, network, notes, clock, executors, owners, calls };
        let clock = Arc::clone(&world.clock);
        tokio::spawn(async move {
            loop {
                sleep(TICK).await;
                let mut clock = lock(&clock);
                clock.ahead_ms += TICK_MS;
                clock.storages.iter().for_each(|storage| storage.advance_clock(TICK_MS));
            }
        });
        world.executors = vec![world.executor().await, world.executor().await];
        for shard in 0..SHARDS {
            world.assign(shard, shard as usize % 2).await;
        }
        world
    }

    async fn executor(&self) -> Executor {
        let (cluster, reached) = (TestShards::new((), SHARDS), storage::Database::for_test(self.rows.clone()));
        let store = Database { reached, cache: Bounds::default() }.start(&cluster.shards()).await.unwrap();
        store.cache.calls.client().set_test_network(self.network.clone());
        store.serve(cell::methods(&self.notes)).unwrap();
        let mut clock = lock(&self.clock);
        store.cache.storage.advance_clock(clock.ahead_ms);
        clock.storages.push(Arc::clone(&store.cache.storage));
        Executor { cluster, store }
    }

    async fn assign(&mut self, shard: u32, to: usize) {
        let Executor { cluster, store } = &self.executors[to];
        if store.shards.lease(shard).is_some() {
            cluster.lose(shard).await;
        }
        let lease = cluster.assign_above(shard, self.owners[shard as usize].1).await.unwrap();
        self.owners[shard as usize] = (to, lease.epoch());
        lock(&self.network.owners).insert(shard, Arc::clone(&store.cache.calls));
    }

    pub async fn take(&mut self, step: Step) {
        match step {
            Step::Call { from, key, orders, is_keyed, timeout_ms } => {
                for order in orders {
                    let (client, id) = (self.executors[from].store.client(), self.calls.len());
                    let call = call(client, key, (id, order), is_keyed, Duration::from_millis(timeout_ms));
                    self.calls.push((key, tokio::spawn(call)));
                }
            }
            Step::Wait { ms } => sleep(Duration::from_millis(ms)).await,
            Step::Move { shard, how } => {
                let (owner, _) = self.owners[shard as usize];
                match how {
                    Departure::HandedOver => _ = self.executors[owner].cluster.revoke(shard).await,
                    Departure::Lost => self.executors[owner].cluster.lose(shard).await,
                    Departure::Unnoticed => {}
                }
                self.assign(shard, 1 - owner).await;
            }
            Step::Crash { executor } => {
                self.executors[executor].store.cache.calls.set_runner(None);
                self.executors[executor] = self.executor().await;
                for shard in 0..SHARDS {
                    if self.owners[shard as usize].0 == executor {
                        self.assign(shard, executor).await;
                    }
                }
            }
            Step::CrashRunner { executor } => {
                let store = &self.executors[executor].store;
                store.is_serving.store(false, Ordering::Relaxed);
                store.serve(cell::methods(&self.notes)).unwrap();
            }
            Step::FailCommit { fault, hides_outcome } => self.rows.fail_next_write(fault, hides_outcome),
            Step::LandLateCommits => _ = self.rows.deliver_late_writes(),
            Step::FailRequest(mishap) => lock(&self.network.mishaps).push_back(mishap),
            Step::LandLateRequests => _ = tokio::spawn(self.network.land_late_requests()),
        }
        // So that the next step may come in the middle of what this one has begun.
        for _ in 0..self.calls.len() % 8 {
            tokio::task::yield_now().await;
        }
    }

    /// Ends the faults, waits until nothing is left to do, and reads the rows.
    pub async fn finish(mut self) -> Record {
        let mut calls = Vec::new();
        for (key, call) in self.calls.drain(..) {
            calls.push((key, call.await.unwrap()));
        }
        lock(&self.network.mishaps).clear();
        // The second round comes after all that the first has caused.
        for _ in 0..2 {
            self.network.land_late_requests().await;
            self.rows.deliver_late_writes();
            let deadline = Instant::now() + PATIENCE;
            while !self.rows.waiting_messages().is_empty() && Instant::now() < deadline {
                sleep(TICK).await;
            }
        }
        let mut histories = Vec::new();
        for key in KEYS {
            // A commit that has hidden its outcome fails the next read.
            let history = || history(self.executors[0].store.client(), key);
            histories.push((key, if let Ok(history) = history().await { history } else { history().await.unwrap() }));
        }
        let begun_too_late = lock(&self.notes.begun_too_late).clone();
        Record { calls, histories, left: self.rows.waiting_messages(), begun_too_late }
    }
}

async fn call(
    client: Client,
    key: &str,
    args: (usize, Order),
    is_keyed: bool,
    timeout: Duration,
) -> Result<u64, Error> {
    let (method, idempotency_key) =
        (if args.1.is_async() { ASYNC } else { PLAIN }, is_keyed.then(|| args.0.to_string()));
    let attempt =
        || client.call(method, key, args.clone()).idempotency_key(idempotency_key.as_deref()).timeout(timeout);
    match attempt().await {
        // If the second call has not run, that says nothing about the first.
        Err(unknown @ Error::OutcomeUnknown(_)) if is_keyed => {
            attempt().await.map_err(|error| if matches!(error, Error::MethodError { .. }) { error } else { unknown })
        }
        ended => ended,
    }
}

async fn history(client: Client, key: &str) -> Result<History, Error> {
    let cell = client.at(CELLS, key);
    let (mut lives, counted) = (client.at(ARCHIVES, key).read().await?, cell.read().await?.events);
    let journal = cell.log::<Event>(JOURNAL).page(Page::first(1000)).await?;
    lives.push(journal.into_iter().map(|(_, event)| event).collect());
    Ok(History { lives, counted })
}
