//! Connections, tasks and what callbacks can reach (E10), through the public testkit.

use super::service::{FOREVER, SECOND, Service, Step};
use crate::testkit::{Quota, TestShards};
use crate::{Handler, Lease, Lost, OrRefuse, Over, Refusal, Reservation, lock};
use std::io::{Read, Seek};
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// Logs as the host `task` when it is dropped.
struct Dropped(Service, Lease);

impl Dropped {
    fn new(test: &TestShards<Service>, lease: &Lease) -> Self {
        Self(Service { name: "task", ..test.shards().handler().clone() }, lease.clone())
    }
}

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.log(&self.1, Step::TaskEnded);
    }
}

fn unflushed<H: Handler>(test: &TestShards<H>) -> u32 {
    let metrics = test.shards().metrics();
    let count = metrics.lines().find_map(|line| line.strip_prefix("leasehold_executor_unflushed_handovers_total "));
    count.unwrap().parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_connection_hears_a_hand_over_begin_and_a_loss() {
    let test = TestShards::new(Service::default(), 1);
    let connection = async || {
        let entry = test.shards().enter("a").unwrap();
        entry.lease().ending().await;
        entry.lease().valid_for()
    };
    test.assign(0).await.unwrap();
    assert_eq!(tokio::join!(biased; connection(), test.revoke(0)), (10 * SECOND, Over::HandedOver));
    test.assign(0).await.unwrap();
    assert!(tokio::join!(biased; connection(), test.lose(0)).0.is_zero());
}

#[tokio::test(start_paused = true)]
async fn a_task_is_told_is_aborted_at_half_the_grace_and_ends_before_on_revoked() {
    for (needs, gets) in [(2 * SECOND, 2 * SECOND), (FOREVER, 5 * SECOND)] {
        let test = TestShards::new(Service::default(), 1);
        let lease = test.assign(0).await.unwrap();
        let dropped = Dropped::new(&test, &lease);
        lease.spawn(async move {
            dropped.1.ending().await;
            // A task that starts during the hand-over is waited for too.
            dropped.1.clone().spawn(async move {
                sleep(needs).await;
                drop(dropped);
            });
        });
        sleep(60 * SECOND).await;
        let began = Instant::now();
        assert_eq!((test.revoke(0).await, began.elapsed()), (Over::HandedOver, gets));
        assert_eq!(test.shards().handler().journal.steps()[2..], [Step::TaskEnded, Step::Revoked, Step::Flushed]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_aborts_a_task_at_once() {
    let test = TestShards::new(Service::default(), 1);
    let (lease, began) = (test.assign(0).await.unwrap(), Instant::now());
    let dropped = Dropped::new(&test, &lease);
    lease.spawn(async move {
        sleep(FOREVER).await;
        drop(dropped);
    });
    test.lose(0).await;
    assert_eq!(test.shards().handler().journal.only("task", Step::TaskEnded).at, began);
}

#[tokio::test(start_paused = true)]
async fn no_task_starts_beside_on_revoked() {
    let test = TestShards::new(Service::default(), 1);
    test.shards().handler().script().flush = 2 * SECOND;
    let lease = test.assign(0).await.unwrap();
    let (started, was_started) = tokio::sync::oneshot::channel();
    tokio::join!(test.revoke(0), async {
        sleep(SECOND).await;
        lease.spawn(async move { started.send(()).unwrap() });
    });
    assert!(was_started.await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_panics_gives_its_shard_back_in_order() {
    let test = TestShards::new(Service::default(), 2);
    let (lease, other) = (test.assign(0).await.unwrap(), test.assign(1).await.unwrap());
    lease.spawn(async { panic!("a bug in the loop") });
    let why = tokio::time::timeout(SECOND, test.given_back(0)).await.unwrap();
    assert_eq!((why.as_str(), lease.over().await), ("a task panicked: a bug in the loop", Over::HandedOver));
    assert_eq!(test.shards().enter_shard(0).unwrap_err().status(), 421);
    assert!(other.admits());
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_without_its_flush_is_logged_as_an_error_and_counted() {
    let log = Arc::new(tempfile::tempfile().unwrap());
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_ansi(false);
    let _subscribed = tracing::subscriber::set_default(subscriber.with_writer(Arc::clone(&log)).finish());
    let test = TestShards::new(Service::default(), 1);
    let shards = test.shards();

    // Neither a complete hand-over counts, nor a loss, nor a move of a shard that has no state yet.
    test.assign(0).await.unwrap();
    test.revoke(0).await;
    test.assign(0).await.unwrap();
    test.lose(0).await;
    shards.handler().script().load = SECOND;
    let (loaded, _) = tokio::join!(biased; test.assign(0), test.revoke(0));
    assert_eq!((loaded.unwrap_err(), unflushed(&test)), (Over::Lost(Lost::MovedWhileLoading), 0));

    test.assign(0).await.unwrap();
    let entry = shards.enter("a").unwrap();
    lock(&entry).push("buffered");
    assert_eq!((test.revoke(0).await, unflushed(&test)), (Over::Lost(Lost::GraceOver), 1));

    shards.handler().script().flush = FOREVER;
    test.assign(0).await.unwrap();
    tokio::join!(test.revoke(0), async {
        sleep(SECOND).await;
        test.lose(0).await;
    });
    assert_eq!(unflushed(&test), 2);

    let mut text = String::new();
    (&*log).rewind().unwrap();
    (&*log).read_to_string(&mut text).unwrap();
    let lines: Vec<_> = text.lines().filter(|line| line.contains("ended without its flush")).collect();
    assert!(lines.len() == 2 && lines[0].contains("an Entry") && lines[1].contains("on_revoked"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_service_without_a_handler_misses_no_flush() {
    let test = TestShards::new((), 1);
    test.assign(0).await.unwrap();
    let _entry = test.shards().enter("a").unwrap();

    assert_eq!(test.revoke(0).await, Over::Lost(Lost::GraceOver));
    assert_eq!(unflushed(&test), 0);
}

/// Refuses shard 0 with an `anyhow::Error`, and shard 1 with a boxed error.
struct Failing;

impl Handler for Failing {
    type State = ();

    async fn on_assigned(&self, lease: &Lease) -> Result<(), Refusal> {
        if lease.shard() == 0 {
            Err(anyhow::anyhow!("disk gone").context("cannot load")).or_refuse()?;
        }
        Err(Box::<dyn std::error::Error + Send + Sync>::from("no tenant")).or_refuse()
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

#[tokio::test(start_paused = true)]
async fn anyhow_and_boxed_errors_refuse_a_shard_with_their_whole_text() {
    let test = TestShards::new(Failing, 2);
    for (shard, why) in [(0, "cannot load: disk gone"), (1, "no tenant")] {
        assert_eq!(test.assign(shard).await.unwrap_err(), Over::Refused(Refusal::elsewhere(why)));
    }
}

/// Keeps a slot for each shard, and declares the process unfit when there is none.
struct Licensed;

impl Handler for Licensed {
    type State = Reservation;

    async fn on_assigned(&self, lease: &Lease) -> Result<Reservation, Refusal> {
        let slot = lease.quotas().reserve("licences", 1).await;
        Ok(slot.inspect_err(|_| lease.shards::<Self>().unwrap().unfit("no licence"))?)
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

#[tokio::test(start_paused = true)]
async fn callbacks_reach_the_quotas_and_the_shards() {
    let test = TestShards::new(Licensed, 2);
    test.define_quota("licences", Quota::concurrency(1).rejecting());
    let lease = test.assign(0).await.unwrap();
    assert!(test.assign(1).await.is_err());
    assert_eq!(test.unfit_reason().as_deref(), Some("no licence"));
    test.shards().fit();
    assert!(test.shards().ready(), "dropping a callback's handle does not leave the cluster");
    assert!(lease.shards::<Failing>().is_none());
}

#[tokio::test(start_paused = true)]
async fn the_testkit_promotes_a_prepared_shard_loads_one_that_was_called_off_and_counts_load() {
    let test = TestShards::new(Service::default(), 1);
    let service = test.shards().handler().clone();
    assert_eq!(test.prepare(0).await.unwrap_err().to_string(), "the handler has no on_prepare");
    service.script().prepare = Some(SECOND);
    test.prepare(0).await.unwrap();
    assert!(test.shards().enter("a").is_err());
    test.assign(0).await.unwrap();
    test.shards().enter("a").unwrap().lease().add_cost(9);
    assert_eq!(test.load_of(0), 10);
    test.revoke(0).await;
    test.prepare(0).await.unwrap();
    test.call_off(0);
    test.assign(0).await.unwrap();
    let steps = [Step::Promoted, Step::Loaded, Step::Revoked, Step::Flushed, Step::Begin, Step::Loaded];
    assert_eq!(service.journal.steps(), steps);
}
