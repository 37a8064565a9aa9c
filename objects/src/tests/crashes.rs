//! Crash marks, slow callbacks and backlogs (K7). A lease that is lost during a callback stands in for a crash.

use super::{HOUR, start};
use crate::testkit::TestStore;
use crate::{Error, Objects};
use leasehold_shards::testkit::TestShards;
use std::time::{Duration, SystemTime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// Time is paused, so this passes at once when nothing else can happen.
const LONG: Duration = Duration::from_secs(5);

/// Each call of the callback returns when the test drops its sender.
struct Calls {
    cluster: TestShards<()>,
    test: TestStore,
    counts: Objects<u32>,
    calls: mpsc::UnboundedReceiver<(String, oneshot::Sender<()>)>,
}

impl Calls {
    async fn start(max_alarms: u32) -> Self {
        let ((cluster, test, counts), (called, calls)) = (start().await, mpsc::unbounded_channel());
        let callback = move |_, key| {
            let (running, ended) = oneshot::channel();
            called.send((key, running)).unwrap();
            async {
                ended.await.ok();
                Ok::<_, Error>(())
            }
        };
        counts.on_alarm(max_alarms, callback).unwrap();
        Self { cluster, test, counts, calls }
    }

    async fn set(&self, key: &str, at: SystemTime) {
        let set = self.counts.open(key, async |count| {
            count.set_alarm(at);
            Ok::<_, Error>(())
        });
        set.await.unwrap();
    }

    /// The calls that begin once every pause is over.
    async fn running(&mut self) -> Vec<(String, oneshot::Sender<()>)> {
        sleep(LONG).await;
        self.test.store.cache.storage.advance_clock(60_000);
        let mut running = Vec::new();
        while let Ok(Some(call)) = timeout(LONG, self.calls.recv()).await {
            running.push(call);
        }
        running
    }

    async fn crash(&self) {
        self.cluster.lose(0).await;
        self.cluster.assign(0).await.unwrap();
    }

    fn has_metric(&self, line: &str) -> bool {
        self.cluster.shards().metrics().contains(&format!("\nleasehold_objects_{line}"))
    }
}

#[tokio::test(start_paused = true)]
async fn k7_suspects_run_alone_and_only_lone_crashes_stop_an_alarm() {
    let mut it = Calls::start(8).await;
    it.set("poison", it.counts.now()).await;
    it.set("innocent", it.counts.now()).await;
    for _ in 0..3 {
        let running = it.running().await;
        assert_eq!(running.len(), 2);
        it.set("poison", it.counts.now() - HOUR).await;
        it.crash().await;
    }
    let mut called = Vec::new();
    for _ in 0..3 {
        let mut running = it.running().await;
        assert_eq!(running.len(), 1, "one suspect at a time");
        let (key, _call) = running.remove(0);
        if key == "poison" {
            it.crash().await;
        }
        called.push(key);
    }
    called.sort();
    assert_eq!(called, ["innocent", "poison", "poison"]);
    it.set("poison", it.counts.now()).await;
    assert!(it.running().await.is_empty());
    assert!(it.has_metric("alarms_stopped{kind=\"count\"} 1"));
}

#[tokio::test(start_paused = true)]
async fn k7_hand_overs_that_cancel_a_callback_never_stop_it() {
    let mut it = Calls::start(8).await;
    it.set("a", it.counts.now()).await;
    let _running = it.running().await;
    it.crash().await;
    for _ in 0..8 {
        let running = it.running().await;
        assert_eq!(running.len(), 1);
        it.cluster.revoke(0).await;
        it.cluster.assign(0).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn k7_a_slow_callback_is_named_and_keeps_its_slot() {
    let mut it = Calls::start(1).await;
    it.set("a\"b", it.counts.now() - HOUR).await;
    it.set("c", it.counts.now()).await;
    let slow = it.running().await;
    assert!(it.running().await.is_empty());
    assert!(!it.has_metric("key="));
    assert!(it.has_metric("alarms_slow{kind=\"count\"} 1"));
    drop(slow);
    assert_eq!(it.calls.recv().await.unwrap().0, "c");
    assert!(it.has_metric("alarms_slow{kind=\"count\"} 0"));
}

#[tokio::test(start_paused = true)]
async fn k7_a_backlog_and_the_alarms_that_fall_due_now_take_turns() {
    let mut it = Calls::start(1).await;
    it.set("first", it.counts.now() - 2 * HOUR).await;
    let first = it.running().await;
    for (key, hours) in [("old 1", 9), ("old 2", 8), ("old 3", 7), ("old 4", 6), ("new", 0)] {
        it.set(key, it.counts.now() - hours * HOUR).await;
    }
    drop(first);
    let mut order = Vec::new();
    while order.len() < 5 {
        order.push(it.calls.recv().await.unwrap().0);
    }
    let place = |key| order.iter().position(|it| it == key).unwrap();
    assert!(place("new") < 3 && place("old 1") < 2, "{order:?}");
}
