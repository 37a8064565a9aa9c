//! What only Rust's API and its testkit have. `tests/contract` and `tests/system/objects` have the rules that all languages share.

mod calls;
mod cluster;
mod constants;
mod contract;
mod copies;
mod crashes;
mod deadlines;
mod declared;
mod deletions;
mod faults;
#[cfg(feature = "sqlite")]
mod hangs;
mod inbox;
mod live;
#[path = "../../tests/system/objects/manual.rs"]
mod manual;
#[path = "../../tests/system/objects/manual_documents.rs"]
mod manual_documents;
#[cfg(feature = "websocket")]
#[path = "../../tests/system/objects/manual_live.rs"]
mod manual_live;
#[path = "../../tests/system/objects/manual_tables.rs"]
mod manual_tables;
#[cfg(feature = "sqlite")]
mod tables;
mod tasks;
mod values;

use crate::testkit::TestStore;
use crate::{Error, Objects, State};
use axum::body::Body;
use futures::StreamExt;
use leasehold_persistence::objects::Written;
use leasehold_shards::testkit::TestShards;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tower::ServiceExt;

const HOUR: Duration = Duration::from_secs(3600);

/// Writes each span of this thread to the file when it closes, until the guard is dropped.
fn log_spans() -> (tempfile::NamedTempFile, impl Sized) {
    // With only one subscriber in the process, a test on another thread that reaches a span first would turn it off.
    let second = tracing::Dispatch::new(tracing_subscriber::registry());
    let log = tempfile::NamedTempFile::new().unwrap();
    let logging = tracing_subscriber::fmt().with_span_events(tracing_subscriber::fmt::format::FmtSpan::CLOSE).json();
    let guard = tracing::subscriber::set_default(logging.with_writer(log.reopen().unwrap()).finish());
    (log, (guard, second))
}

async fn start<T: State>() -> (TestShards<()>, TestStore, Objects<T>) {
    let cluster = TestShards::new((), 1);
    cluster.assign(0).await.unwrap();
    let test = TestStore::start(&cluster.shards()).await;
    let objects = test.store().objects("count").unwrap();
    (cluster, test, objects)
}

async fn add(counts: &Objects<u32>, request: &str) -> Result<u32, Error> {
    let turn = counts.once("a", request, async |count| {
        count.state += 1;
        Ok(count.state)
    });
    turn.await
}

/// Begins a turn that adds 10 and then waits for `gate`.
async fn hold(counts: &Objects<u32>, gate: impl Future<Output = ()> + Send + 'static) -> JoinHandle<Result<(), Error>> {
    let (counts, (begun, has_begun)) = (counts.clone(), oneshot::channel());
    let turn = tokio::spawn(async move {
        let turn = counts.open("a", async move |count| {
            count.state += 10;
            begun.send(()).unwrap();
            gate.await;
            Ok(())
        });
        turn.await
    });
    has_begun.await.unwrap();
    turn
}

#[tokio::test]
async fn k2_a_frozen_owner_serves_no_cached_read() {
    let (cluster, _test, counts) = start().await;
    add(&counts, "1").await.unwrap();
    cluster.freeze();
    assert!(matches!(counts.read("a").await, Err(Error::NotMine(_))));
}

#[tokio::test]
async fn k3_a_request_that_has_entered_the_shard_keeps_its_place_through_a_hand_over() {
    let (cluster, _test, counts) = start().await;
    let lease = cluster.shards().enter_shard(0).unwrap().lease().clone();
    let first = hold(&counts, async move { lease.ending().await }).await;
    let handler = async |counts: axum::extract::State<_>| add(&counts, "1").await.map(drop);
    let routes = axum::Router::new().route("/{key}", axum::routing::get(handler));
    let routes = routes.layer(cluster.shards().layer().key_from("path:/{key}").unwrap()).with_state(counts.clone());
    let mut entered = Box::pin(routes.oneshot(http::Request::get("/a").body(Body::empty()).unwrap()));
    let mut other = Box::pin(add(&counts, "2"));
    assert!(futures::poll!(&mut entered).is_pending() && futures::poll!(&mut other).is_pending());

    let (_, entered, other) = tokio::join!(cluster.revoke(0), entered, other);

    first.await.unwrap().unwrap();
    assert_eq!(entered.unwrap().status(), 200);
    assert!(matches!(other, Err(Error::NotMine(_))), "{other:?}");
    cluster.assign(0).await.unwrap();
    assert_eq!(counts.read("a").await, Ok(11));
}

#[tokio::test]
async fn k4_case_89_a_block_that_panics_or_is_dropped_changes_nothing_and_frees_its_key() {
    let (_cluster, _test, counts) = start().await;
    assert!(hold(&counts, async { panic!("a user's bug") }).await.await.unwrap_err().is_panic());
    hold(&counts, pending()).await.abort();
    assert_eq!(add(&counts, "1").await, Ok(1));
}

#[tokio::test]
async fn k5_case_90_a_commit_that_the_testkit_fails_is_applied_once_and_watchers_go_on() {
    for stored in [true, false] {
        let (_cluster, test, counts) = start().await;
        let mut states = counts.watch("a").await.unwrap();
        test.fail_next_commit(stored);
        assert!(matches!(add(&counts, "1").await, Err(Error::OutcomeUnknown(_))));
        assert_eq!(states.next().await, Some(Ok(u32::from(stored))));
        assert_eq!(test.rows.deliver_late_writes(), Vec::from_iter((!stored).then_some(Written::OtherFence)));
        assert_eq!(add(&counts, "1").await, Ok(1));
    }
}

#[tokio::test]
async fn k6_a_result_expires_by_the_testkits_clock() {
    let (_cluster, test, counts) = start().await;
    for (hours, count) in [(0, 1), (23, 1), (1, 2)] {
        test.advance(hours * HOUR).await;
        assert_eq!(add(&counts, "1").await, Ok(count));
    }
}

#[tokio::test]
async fn k7_an_alarm_that_panics_runs_again_and_costs_no_shard() {
    let ((_cluster, test, counts), calls) = (start::<u32>().await, Arc::new(AtomicU32::new(0)));
    let seen = Arc::clone(&calls);
    let callback = move |_, _| {
        assert!(seen.fetch_add(1, Ordering::Relaxed) > 0, "a user's bug");
        async { Ok::<_, Error>(()) }
    };
    counts.on_alarm(1, callback).unwrap();
    let set = counts.open("a", async |count| {
        count.set_alarm(counts.now() + 2 * HOUR);
        Ok::<_, Error>(())
    });
    set.await.unwrap();
    test.advance(HOUR).await;
    assert_eq!(calls.load(Ordering::Relaxed), 0);
    for _ in 0..3 {
        test.advance(HOUR).await;
    }
    assert_eq!(calls.load(Ordering::Relaxed), 2);
    assert_eq!(counts.open("a", async |count| Ok::<_, Error>(count.alarm())).await, Ok(None));
}

#[tokio::test]
async fn k10_a_state_that_could_not_be_read_again_is_not_stored() {
    let (_cluster, _test, numbers) = start::<f64>().await;
    let refused = numbers.open("a", async |it| Ok::<_, Error>(std::mem::replace(&mut it.state, f64::NAN))).await;
    assert_eq!(refused.unwrap_err().code(), "INVALID_STATE");
    assert_eq!(numbers.read("a").await, Ok(0.0));
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_keeps_others_waiting_for_long_is_logged_once() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish());
    let (_cluster, _test, counts) = start().await;
    let _stuck = hold(&counts, pending()).await;
    for warnings in [0, 1, 1] {
        tokio::time::timeout(Duration::from_secs(10), add(&counts, "1")).await.unwrap_err();
        assert_eq!(std::fs::read_to_string(&log).unwrap().matches("a turn holds up others").count(), warnings);
    }
}

#[tokio::test]
async fn k8_one_commit_to_2000_watchers_does_not_hold_up_other_tasks() {
    const WATCHERS: u32 = 2000;
    let ((_cluster, _test, counts), served) = (start::<u32>().await, Arc::new(AtomicU32::new(0)));
    let mut unread = counts.watch("a").await.unwrap();
    for _ in 0..WATCHERS {
        let (mut states, served) = (counts.watch("a").await.unwrap(), Arc::clone(&served));
        assert_eq!(states.next().await, Some(Ok(0)));
        tokio::spawn(async move { served.fetch_add(states.next().await.unwrap().unwrap(), Ordering::Relaxed) });
    }
    assert!(futures::poll!(unread.next()).is_pending());
    add(&counts, "1").await.unwrap();
    let mut before = 0;
    while before < WATCHERS {
        let served = Arc::clone(&served);
        let now = tokio::spawn(async move { served.load(Ordering::Relaxed) }).await.unwrap();
        assert!(now - before < 100, "a task waited for {} watchers", now - before);
        before = now;
    }
    assert_eq!(unread.next().await, Some(Ok(1)));
}

#[tokio::test]
async fn k8_watchers_that_ask_for_it_share_one_decoded_or_encoded_state() {
    let (_cluster, _test, counts) = start::<u32>().await;
    let (mut first, mut second) = (counts.watch_shared("a").await.unwrap(), counts.watch_shared("a").await.unwrap());
    let mut encoded = counts.watch_encoded("a").await.unwrap();
    for count in 0..2 {
        let (one, other) = (first.next().await.unwrap().unwrap(), second.next().await.unwrap().unwrap());
        assert!(*one == count && Arc::ptr_eq(&one, &other));
        assert_eq!(encoded.next().await.unwrap().unwrap().as_bytes(), count.to_string().as_bytes());
        add(&counts, &count.to_string()).await.unwrap();
    }
}
