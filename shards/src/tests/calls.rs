//! Calls, leases and responses, through the public testkit.

use super::service::{FOREVER, SECOND, Service, Step};
use crate::testkit::TestShards;
use crate::{Handler, Lease, Lost, Over, Refusal, lock};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::time::sleep;

/// E1, E2.
#[tokio::test(start_paused = true)]
async fn a_hand_over_waits_for_a_running_call_and_a_loss_does_not() {
    let test = TestShards::new(Service::default(), 1);
    let shards = test.shards();
    let last = || shards.handler().journal.steps().pop().unwrap();
    let lease = test.assign(0).await.unwrap();
    let entry = shards.enter("a").unwrap();
    let (over, ()) = tokio::join!(test.revoke(0), async {
        sleep(4 * SECOND).await;
        assert_eq!((last(), lease.valid_for()), (Step::Loaded, 6 * SECOND));
        assert_eq!(shards.enter("a").unwrap_err().reason(), "HANDOFF_IN_PROGRESS");
        drop(entry);
    });
    assert_eq!((over, last()), (Over::HandedOver, Step::Flushed));

    let lease = test.assign(0).await.unwrap();
    let entry = shards.enter("a").unwrap();
    let (work, (), ()) = tokio::join!(lease.guard(sleep(FOREVER)), test.lose(0), async {
        sleep(SECOND).await;
        assert_eq!(last(), Step::Lost(Lost::LeaseEnded));
        drop(entry);
    });
    assert_eq!((work, last()), (Err(Over::Lost(Lost::LeaseEnded)), Step::Lost(Lost::LeaseEnded)));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_admitted_or_resumed_after_a_freeze_even_before_on_lost() {
    let test = TestShards::new(Service::default(), 1);
    let lease = test.assign(0).await.unwrap();
    let (work, ()) = tokio::join!(lease.guard(sleep(2 * SECOND)), async {
        sleep(SECOND).await;
        test.freeze();
        sleep(2 * SECOND).await;
        assert_eq!(test.shards().enter("a").unwrap_err().reason(), "SHARDING_NOT_READY");
        test.thaw().await;
    });
    assert_eq!(work, Err(Over::Lost(Lost::LeaseEnded)));
    assert_eq!(test.assign(0).await.unwrap().epoch(), 3);
}

/// Blocks its thread in the first assignment of shard 0 until it is released.
struct Blocking(Notify, Mutex<mpsc::Receiver<()>>);

impl Handler for Blocking {
    type State = ();

    async fn on_assigned(&self, lease: &Lease) -> Result<(), Refusal> {
        if (lease.shard(), lease.epoch()) == (0, 1) {
            self.0.notify_one();
            lock(&self.1).recv_timeout(30 * SECOND)?;
        }
        Ok(())
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

/// E7, on a runtime with a single thread.
#[tokio::test]
async fn a_callback_that_blocks_its_thread_costs_its_own_shard_the_grace() {
    let (release, released) = mpsc::channel();
    let test = TestShards::with_grace(Blocking(Notify::new(), Mutex::new(released)), 2, SECOND / 50);
    let (blocked, ()) = tokio::join!(test.assign(0), async {
        test.shards().handler().0.notified().await;
        test.assign(1).await.unwrap();
        test.revoke(0).await;
    });
    assert_eq!(blocked.unwrap_err(), Over::Lost(Lost::GraceOver));
    test.assign(0).await.unwrap();
    release.send(()).unwrap();
}

#[test]
fn a_service_without_a_handler_gets_and_hands_over_shards_without_a_new_thread() {
    let threads = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&threads);
    let count = move || {
        counted.fetch_add(1, Ordering::Relaxed);
    };
    let runtime = Builder::new_current_thread().enable_all().on_thread_start(count).build().unwrap();

    runtime.block_on(async {
        let test = TestShards::new((), 1);
        test.assign(0).await.unwrap();
        assert_eq!(test.revoke(0).await, Over::HandedOver);
    });
    assert_eq!(threads.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn not_mine_is_421_with_the_owner_or_503_with_retry_after() {
    let test = TestShards::new(Service::default(), 1);
    let respond = |shard| http::Response::<String>::from(test.shards().enter_shard(shard).unwrap_err());
    let field = |name: &str| serde_json::from_str::<serde_json::Value>(respond(0).body()).unwrap()[name].clone();
    assert_eq!(respond(0).status(), 503);
    assert_eq!(respond(0).headers()["retry-after"], "1");
    assert_eq!(field("reason"), "SHARD_UNASSIGNED");
    test.shards().handler().script().refuse = Some((0, "no room"));
    assert_eq!(test.assign(0).await.unwrap_err(), Over::Refused(Refusal::elsewhere("no room")));
    assert_eq!(respond(0).status(), 421);
    for (name, value) in [
        ("leasehold-owner", "other other.invalid:1"),
        ("leasehold-shard", "0"),
        ("leasehold-epoch", "2"),
        ("content-type", "application/problem+json"),
    ] {
        assert_eq!(respond(0).headers()[name], value);
    }
    assert_eq!(field("address"), "other.invalid:1");
    assert_eq!(respond(1).status(), 400);
}

#[tokio::test(start_paused = true)]
async fn the_testkit_limits_reservations_and_a_freeze_loses_their_slots() {
    let test = TestShards::new(Service::default(), 1);
    test.define_quota("jobs", crate::testkit::Quota::concurrency(1).rejecting());
    let shards = test.shards();
    let slot = shards.quotas().reserve("jobs", 1).await.unwrap();
    assert_eq!(shards.quotas().reserve("jobs", 1).await.unwrap_err().code(), "QUOTA_EXHAUSTED");
    test.freeze();
    test.thaw().await;
    assert!(slot.is_lost());
    drop(slot);
    assert!(!shards.quotas().reserve("jobs", 1).await.unwrap().is_lost());
}
