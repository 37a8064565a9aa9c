//! A new message travels to its receiver as a copy, which must never run in the place of a row that is gone.

use super::cluster::network::Mishap;
use super::cluster::{Cluster, SHARDS, Service};
use crate::{Kind, Method, MethodResult, Methods, Turn, lock};
use leasehold_objects_calls::Operation;
use leasehold_persistence::objects::Fault;
use leasehold_persistence::objects::messages::{Note, Waiting};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const COUNTS: Kind<u32> = Kind::new("count");
/// Adds 1, after so many milliseconds.
const ADD: Method<u32, (u64,)> = COUNTS.method("add");
const DELETE: Method<u32> = COUNTS.method("delete");
/// Sends `ADD` to each of the keys.
const SEND: Method<u32, (Vec<String>, u64)> = COUNTS.method("send");

const SECOND: Duration = Duration::from_secs(1);
/// Enough for any delivery and its repeat.
const PATIENCE: Duration = Duration::from_secs(20);

/// The key of each run of `ADD` that has begun.
type Runs = Arc<Mutex<Vec<String>>>;

struct World {
    cluster: Cluster,
    runs: Runs,
}

fn methods(runs: Runs) -> Methods {
    async fn add(count: &mut Turn<u32>, runs: Runs, ms: u64) -> MethodResult {
        lock(&runs).push(count.key().to_string());
        sleep(Duration::from_millis(ms)).await;
        count.state += 1;
        Ok(())
    }
    fn send(count: &mut Turn<u32>, keys: Vec<String>, ms: u64) -> MethodResult {
        Ok(keys.iter().try_for_each(|key| count.send(ADD, key, (ms,)))?)
    }
    fn delete(count: &mut Turn<u32>) -> MethodResult {
        count.delete();
        Ok(())
    }
    Methods::new().async_method_with(ADD, runs, add).method(DELETE, delete).method(SEND, send)
}

impl World {
    async fn start(partitions: u32) -> Self {
        let runs = Runs::default();
        let own = Arc::clone(&runs);
        let cluster = Cluster::start(&Service::with_partitions(partitions, move |_| methods(Arc::clone(&own)))).await;
        sleep(SECOND).await;
        Self { cluster, runs }
    }

    fn keys_of(&self, shard: u32) -> impl Iterator<Item = String> {
        let shards = &self.cluster.executors[0].store.shards;
        (0..).map(|it: u32| it.to_string()).filter(move |key| shards.shard_of(key) == shard)
    }

    /// A key of the executor that does not send.
    fn receiver(&self) -> String {
        self.keys_of(1).next().unwrap()
    }

    async fn send(&self, keys: Vec<String>, ms: u64) {
        let sender = self.keys_of(0).next().unwrap();
        self.cluster.executors[0].store.client().call(SEND, &sender, (keys, ms)).await.unwrap();
    }

    fn waiting(&self) -> Vec<Waiting> {
        self.cluster.service.store_of(0).waiting_messages()
    }

    /// Sends 100 slow messages, and returns one whose delivery has not begun.
    async fn queue_one_of_100(&self) -> Waiting {
        self.send(self.keys_of(1).take(100).collect(), 2000).await;
        sleep(SECOND / 4).await;

        let has_begun = |message: &Waiting| lock(&self.runs).iter().any(|key| **key == *message.pair.to.key);
        self.waiting().into_iter().rfind(|it| !has_begun(it)).unwrap()
    }

    async fn drop_message(&self, message: &Waiting) {
        let client = self.cluster.executors[0].store.cache.calls.client();
        let sender = message.pair.from.clone();
        assert!(client.operate(sender, Operation::DropMessage(message.id), SECOND).await.unwrap());
    }

    /// How often `ADD` has begun for `key`, and how often it has taken effect.
    async fn runs_and_effects(&self, key: &str) -> (usize, u32) {
        let effects = self.cluster.executors[0].store.client().at(COUNTS, key).read().await.unwrap();
        (lock(&self.runs).iter().filter(|it| *it == key).count(), effects)
    }
}

#[tokio::test(start_paused = true)]
async fn m8_the_receiver_of_a_new_message_reads_neither_its_row_nor_a_deletion() {
    let world = World::start(0).await;
    world.send(vec![world.receiver()], 0).await;
    sleep(SECOND).await;

    let reads = world.cluster.service.rows.messages_and_memos_read();
    world.send(vec![world.receiver()], 0).await;
    sleep(SECOND).await;
    assert_eq!(world.cluster.service.rows.messages_and_memos_read(), reads);
    assert_eq!(world.runs_and_effects(&world.receiver()).await, (2, 2));
}

#[tokio::test(start_paused = true)]
async fn m9_a_message_that_is_dropped_while_it_is_queued_never_runs() {
    let world = World::start(0).await;
    let queued = world.queue_one_of_100().await;
    world.drop_message(&queued).await;
    sleep(PATIENCE).await;
    assert_eq!(world.runs_and_effects(&queued.pair.to.key).await, (0, 0));
    assert_eq!(lock(&world.runs).len(), 99);
}

#[tokio::test(start_paused = true)]
async fn a5_a_copy_does_not_create_a_receiver_that_is_deleted_while_it_is_queued() {
    let world = World::start(0).await;
    world.send(world.keys_of(1).take(100).collect(), 0).await;
    sleep(SECOND).await;
    lock(&world.runs).clear();

    let queued = world.queue_one_of_100().await;
    world.cluster.executors[0].store.client().call(DELETE, &queued.pair.to.key, ()).await.unwrap();
    sleep(PATIENCE).await;
    assert_eq!(world.runs_and_effects(&queued.pair.to.key).await, (0, 0));
    assert_eq!(lock(&world.runs).len(), 99);
}

#[tokio::test(start_paused = true)]
async fn m9_a_copy_does_not_hide_the_crash_marks_of_its_message_from_the_next_owner() {
    let mut world = World::start(0).await;
    let queued = world.queue_one_of_100().await;
    let storage = &world.cluster.executors[0].store.cache.storage;
    assert!(storage.note(0, queued.id, Note::Marks(100)).await.unwrap());

    world.cluster.crash(1).await;
    sleep(PATIENCE).await;
    assert_eq!(world.runs_and_effects(&queued.pair.to.key).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn m9_a_message_that_is_dropped_while_it_runs_does_not_run_again() {
    let world = World::start(0).await;
    world.send(vec![world.receiver()], 2000).await;
    sleep(SECOND).await;

    world.drop_message(&world.waiting()[0]).await;
    sleep(PATIENCE).await;
    assert_eq!(world.runs_and_effects(&world.receiver()).await, (1, 0));
}

#[tokio::test(start_paused = true)]
async fn m8_a_copy_that_arrives_while_its_message_runs_does_not_run() {
    let world = World::start(0).await;
    lock(&world.cluster.network.mishaps).push_back(Mishap::Late);
    world.send(vec![world.receiver()], 2000).await;
    while lock(&world.runs).is_empty() {
        sleep(SECOND / 10).await;
    }

    world.cluster.network.land_late_requests().await;
    sleep(PATIENCE).await;
    assert_eq!(world.runs_and_effects(&world.receiver()).await, (1, 1));
}

#[tokio::test(start_paused = true)]
async fn m8_a_copy_that_arrives_after_its_message_has_no_effect_in_any_partition() {
    for partitions in [0, SHARDS] {
        let world = World::start(partitions).await;
        lock(&world.cluster.network.mishaps).push_back(Mishap::Late);
        world.send(vec![world.receiver()], 0).await;
        sleep(PATIENCE).await;
        assert_eq!(world.runs_and_effects(&world.receiver()).await, (1, 1));

        world.cluster.network.land_late_requests().await;
        let (_, effects) = world.runs_and_effects(&world.receiver()).await;
        assert_eq!(effects, 1, "with {partitions} partitions");
    }
}

#[tokio::test(start_paused = true)]
async fn m8_a_delivery_whose_commit_gets_no_answer_looks_it_up_and_runs_once() {
    for fault in [Fault::AnswerLost, Fault::Delayed] {
        let world = World::start(0).await;
        world.send(vec![world.receiver()], 100).await;
        world.cluster.service.rows.fail_next_write(fault, false);
        sleep(SECOND / 2).await;

        world.cluster.service.deliver_late_writes();
        assert_eq!(world.waiting(), [], "{fault:?}");
        assert_eq!(world.runs_and_effects(&world.receiver()).await, (1, 1), "{fault:?}");
    }
}
