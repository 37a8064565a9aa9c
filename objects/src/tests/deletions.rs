//! How long the record of a deletion lasts. `tests/contract` has what it does to messages and connections.

use super::cluster::{Cluster, SHARDS, Service};
use crate::{Kind, Method, MethodResult, Methods, Timer, Turn};
use leasehold_objects_storage::{Change, Commit, Encoded, ObjectId};
use leasehold_persistence::objects::memos::{Action, MemoChange, Sort};
use std::time::Duration;
use tokio::time::sleep;

const COUNTS: Kind<u32> = Kind::new("count");
const ADD: Method<u32> = COUNTS.method("add");
const DELETE: Method<u32> = COUNTS.method("delete");
/// Sets a timer that adds to a key after so many seconds.
const PLAN: Method<u32, (String, u64)> = COUNTS.method("plan");

/// Enough for a sweep.
const MINUTES: Duration = Duration::from_secs(130);

fn methods() -> Methods {
    fn add(count: &mut Turn<u32>) -> MethodResult {
        count.state += 1;
        Ok(())
    }
    fn delete(count: &mut Turn<u32>) -> MethodResult {
        count.delete();
        Ok(())
    }
    fn plan(count: &mut Turn<u32>, key: String, seconds: u64) -> MethodResult {
        Ok(count.schedule(Timer::after(Duration::from_secs(seconds)), ADD, &key, ())?)
    }
    Methods::new().method(ADD, add).method(DELETE, delete).method(PLAN, plan)
}

fn count_memos(service: &Service, sort: Sort) -> usize {
    service.stores().iter().map(|store| store.memo_values(sort).len()).sum()
}

#[tokio::test(start_paused = true)]
async fn a5_a_deletion_is_remembered_only_while_an_older_timer_waits_in_any_partition() {
    let cluster = Cluster::start(&Service::with_partitions(SHARDS, |_| methods())).await;
    let store = &cluster.executors[0].store;
    let client = store.client();
    let keys_of = |shard| (0..).map(|it: u32| it.to_string()).filter(move |key| store.shards.shard_of(key) == shard);
    let sender = keys_of(0).next().unwrap();
    let [awaited, unawaited] = Vec::from_iter(keys_of(1).take(2)).try_into().unwrap();

    client.call(PLAN, &sender, (awaited.clone(), 200)).await.unwrap();
    for key in [&awaited, &unawaited] {
        client.call(ADD, key, ()).await.unwrap();
        client.call(DELETE, key, ()).await.unwrap();
    }
    client.call(PLAN, &sender, (unawaited, 3600)).await.unwrap();
    assert_eq!(count_memos(&cluster.service, Sort::Deletion), 2);

    sleep(MINUTES).await;
    assert_eq!(count_memos(&cluster.service, Sort::Deletion), 1);

    sleep(2 * MINUTES).await;
    assert_eq!(count_memos(&cluster.service, Sort::Deletion), 0);
    assert_eq!(count_memos(&cluster.service, Sort::KeptMessage), 1);
    assert_eq!(client.at(COUNTS, &awaited).read().await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a5_a_timer_heeds_a_deletion_that_a_restore_has_brought_back_unnoticed() {
    let cluster = Cluster::start(&Service::new(|_| methods())).await;
    let client = cluster.executors[0].store.client();
    let receiver = ObjectId { kind: "count".into(), key: "a".into() };
    let owner = &cluster.executors[cluster.executors[0].store.shards.shard_of("a") as usize].store;
    let storage = &owner.cache.storage;
    let lease = owner.shards.lease(owner.shards.shard_of("a")).unwrap();
    client.call(PLAN, "sender", ("a".to_owned(), 10)).await.unwrap();
    assert_eq!(storage.deleted_at(&lease, &receiver).await, Ok(None));

    // The memo has the receiver's fingerprint, and comes without a deleting commit.
    let memo =
        MemoChange { sort: Sort::Deletion, id: "c3fe7f8abccb18b6061488399ac8bd60".into(), action: Action::PutTime };
    let restore = Commit { memos: vec![memo], ..Commit::new(receiver, 0, Change::Keep) };
    storage.commit(&lease, &restore, storage.deadline()).await.unwrap();

    sleep(Duration::from_secs(15)).await;
    assert_eq!(client.at(COUNTS, "a").read().await.unwrap(), 0);
    assert_eq!(count_memos(&cluster.service, Sort::KeptMessage), 1);
}

#[tokio::test(start_paused = true)]
async fn a5_a_deleted_document_is_remembered_until_it_is_created() {
    let cluster = Cluster::start(&Service::new(|_| methods())).await;
    let store = &cluster.executors[0].store;
    let storage = &store.cache.storage;
    let lease = store.shards.lease(0).unwrap();
    let note = ObjectId { kind: "note".into(), key: "a".into() };
    let commit = async |version, change| {
        storage.commit(&lease, &Commit::new(note.clone(), version, change), storage.deadline()).await.unwrap();
    };
    let create = Change::Save { state: Some(Encoded::Json("1".into())), alarm: None };

    storage.declare_documents(&note.kind);
    commit(0, create.clone()).await;
    commit(1, Change::Delete).await;
    sleep(MINUTES).await;
    assert!(storage.is_deleted_document(&lease, &note).await.unwrap());

    commit(0, create).await;
    assert_eq!(count_memos(&cluster.service, Sort::DeletedDocument), 0);
}

#[tokio::test]
async fn a5_a_method_cannot_both_create_and_require_its_object() {
    let (_cluster, test, _) = super::start::<u32>().await;
    let methods = Methods::new().method(ADD.creates().must_exist(), |_: &mut Turn<u32>| -> MethodResult { Ok(()) });
    assert!(test.store().serve(methods).unwrap_err().to_string().contains("exclude each other"));
}
