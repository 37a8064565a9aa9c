//! What watchers of the routing table receive, and when.

use crate::world::{LEASE, Scripted, World, local};
use futures::{FutureExt, StreamExt};
use leasehold_model::ExecutorName;
use leasehold_model::routing::{Pace, Update};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::routing::{SharedUpdate, Updates, tables};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const MS: Duration = Duration::from_millis(1);

/// The updates that wait for a watcher.
fn waiting(updates: &mut Updates) -> Vec<SharedUpdate> {
    std::iter::from_fn(|| Some(updates.next().now_or_never()??.unwrap())).collect()
}

/// A watcher that has received its table.
async fn watcher(w: &World, pace: Pace) -> Updates {
    let mut updates = w.manager.watch_routing(pace).await.unwrap();
    assert!(matches!(updates.next().await.unwrap().unwrap().update(), Update::Table(_)));
    updates
}

/// A commit that changes the revision and no route. `e2` must own nothing.
async fn commit_without_a_move(w: &World, draining: bool) {
    w.manager.set_draining(ExecutorName::new("e2").unwrap(), draining, None).await.unwrap();
    sleep(MS).await;
}

async fn one_shard_and_two_executors() -> World {
    let (w, e1, e2) = (World::new(1).await, Scripted::new(1), Scripted::new(2));
    w.join(&[&e1]).await;
    w.join(&[&e2]).await;
    assert_eq!(w.owned(&e1), 1);
    w
}

#[tokio::test(start_paused = true)]
async fn all_watchers_get_the_same_table_and_then_the_same_differences() {
    local(async {
        let w = World::new(8).await;
        let watch = async || w.manager.watch_routing(Pace::AtOnce).await.unwrap();
        let (mut first, mut second) = (watch().await, watch().await);
        let (mut one, mut other) = (waiting(&mut first), waiting(&mut second));
        w.join(&[&Scripted::new(1), &Scripted::new(2)]).await;
        one.extend(waiting(&mut first));
        other.extend(waiting(&mut second));

        assert!(one.len() > 1 && one.len() == other.len());
        assert!(one.iter().zip(&other).all(|(one, other)| std::ptr::eq(one.update(), other.update())));
        assert!(one[1..].iter().all(|it| matches!(it.update(), Update::Difference(_))));
        let applied = tables(futures::stream::iter(one).map(Ok).boxed()).next().await.unwrap().unwrap();
        assert_eq!(applied.table, w.manager.routing().await.unwrap().table);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn gateways_hear_of_each_change_at_once_and_hosts_every_100_ms() {
    local(async {
        let w = one_shard_and_two_executors().await;
        let (mut gateway, mut host) = (watcher(&w, Pace::AtOnce).await, watcher(&w, Pace::Coalesced).await);
        for n in 3..=11 {
            let newcomer = Scripted::new(n);
            w.place(&newcomer);
            newcomer.register(&w.manager).await.unwrap();
            sleep(10 * MS).await;
            assert_eq!((waiting(&mut gateway).len(), waiting(&mut host).len()), (1, usize::from(n == 3)), "{n}");
        }
        sleep(12 * MS).await;
        let rest = waiting(&mut host);
        assert!(rest.len() == 1 && matches!(rest[0].update(), Update::Difference(it) if it.owners.len() == 8));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_gateways_hear_of_a_commit_that_changes_no_route() {
    local(async {
        let w = one_shard_and_two_executors().await;
        let mut gateway = watcher(&w, Pace::AtOnce).await;
        let mut host = tables(w.manager.watch_routing(Pace::Coalesced).await.unwrap());
        host.next().await.unwrap().unwrap();
        commit_without_a_move(&w, true).await;
        assert!(waiting(&mut gateway).len() == 1 && host.next().now_or_never().is_none());

        w.join(&[&Scripted::new(3)]).await;
        assert_eq!(host.next().await.unwrap().unwrap().table.owners.len(), 3, "the skipped revision is no gap");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_falls_behind_gets_the_table_again_and_then_differences() {
    local(async {
        let w = one_shard_and_two_executors().await;
        let mut slow = watcher(&w, Pace::AtOnce).await;
        for n in 0..300 {
            commit_without_a_move(&w, n % 2 == 0).await;
        }
        let (heard, now) = (waiting(&mut slow), w.stored().revision);
        assert!(heard.len() == 1 && matches!(heard[0].update(), Update::Table(it) if it.table.revision == now));
        commit_without_a_move(&w, true).await;
        assert!(matches!(waiting(&mut slow)[0].update(), Update::Difference(it) if it.base == now));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_kept_once_the_last_watcher_has_left() {
    local(async {
        let w = one_shard_and_two_executors().await;
        let updates = watcher(&w, Pace::AtOnce).await;
        let table = Arc::downgrade(&w.manager.routing().await.unwrap().table);
        assert!(table.upgrade().is_some());
        drop(updates);
        sleep(MS).await;
        assert!(table.upgrade().is_none());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_differences_ends_with_the_leadership() {
    local(async {
        let w = one_shard_and_two_executors().await;
        let watchers = [watcher(&w, Pace::AtOnce).await, watcher(&w, Pace::Coalesced).await];
        w.manager.stop().await;
        sleep(200 * MS).await;
        for mut updates in watchers {
            assert!(matches!(updates.next().now_or_never(), Some(None)));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn gateways_hear_of_a_lapse_also_if_they_watch_anew_and_not_of_an_orderly_move() {
    let failed = |updates: &mut Updates| {
        let failures =
            |it: SharedUpdate| if let Update::Failures(all) = it.update() { all.clone() } else { Vec::new() };
        Vec::from_iter(waiting(updates).into_iter().flat_map(failures).map(|failure| failure.executor))
    };
    local(async {
        let (w, e1, e2) = (World::new(8).await, Scripted::new(1), Scripted::new(2));
        let (mut gateway, mut host) = (watcher(&w, Pace::AtOnce).await, watcher(&w, Pace::Coalesced).await);
        w.join(&[&e1]).await;
        w.join(&[&e2, &e1]).await;
        assert!(w.owned(&e2) > 0 && failed(&mut gateway).is_empty());
        w.live(&[&e1], 2 * LEASE).await;
        assert_eq!((failed(&mut gateway), failed(&mut host)), (vec![e2.id], vec![]));
        assert_eq!(failed(&mut watcher(&w, Pace::AtOnce).await), [e2.id]);
    })
    .await;
}
