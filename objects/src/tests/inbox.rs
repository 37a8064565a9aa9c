//! An order of events that random faults are too unlikely to reach.

use super::cluster::{Cluster, SHARDS, Service};
use crate::{Error, Methods};
use leasehold_objects_storage::{Change, Commit, ObjectId, random_id};
use leasehold_persistence::objects::effects::Effects;
use leasehold_persistence::objects::messages::NewMessage;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

fn commit(id: &ObjectId, fill: impl FnOnce(&mut Effects)) -> Commit {
    let mut effects = Effects { receipt: random_id(), receipt_kept_ms: 60_000, ..Effects::default() };
    fill(&mut effects);
    Commit { effects: Some(Arc::new(effects)), ..Commit::new(id.clone(), 0, Change::Keep) }
}

#[tokio::test(start_paused = true)]
async fn d3_an_id_is_kept_while_an_earlier_delivery_can_still_commit() {
    let cluster = Cluster::start(&Service::with_partitions(SHARDS, |_| Methods::new())).await;
    let [(sender, sending), (receiver, receiving)] = [0, 1].map(|shard| {
        let store = &cluster.executors[shard as usize].store;
        (&store.cache.storage, store.shards.lease(shard).unwrap())
    });
    // After the outbox's first look, so that only the test delivers it.
    sleep(Duration::from_secs(1)).await;
    let (to, method, args) = (ObjectId { kind: "cart".into(), key: "a".into() }, "add".into(), "[]".into());
    let sent = NewMessage {
        id: 7,
        to: to.clone(),
        method,
        args,
        due: 0,
        is_timer: false,
        name: None,
        trace: None,
        max_backlog: 1,
    };
    sender.commit(&sending, &commit(&to, |it| it.sends.push(sent)), sender.deadline()).await.unwrap();
    let receive = async || receiver.receive((&receiving, &to), (0, 7), None, 0).await.unwrap().remove(0).0;
    let (quick, slow) = (receive().await, receive().await);
    let late = commit(&to, move |it| slow.add_to(it));

    receiver.commit(&receiving, &commit(&to, |it| quick.add_to(it)), receiver.deadline()).await.unwrap();
    receiver.acknowledge(&[quick]).await.unwrap();
    receiver.look_for_work(1);
    sleep(Duration::from_secs(5)).await;

    let second = receiver.commit(&receiving, &late, receiver.deadline()).await;
    assert!(matches!(second, Err(Error::VersionConflict(_))), "M8: it took effect twice: {second:?}");
    drop(late);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.service.store_of(1).received(), [], "D3: it is never forgotten");
}
