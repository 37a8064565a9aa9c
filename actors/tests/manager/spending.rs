//! Quotas between real `LeaseHolder`s and a real leader. Limits are judged by what callers see.

use crate::following::holder_parts;
use crate::world::{World, local, settings};
use actix::Addr;
use futures::future::join_all;
use leasehold_actors::holder::lease_holder::{Crash, LeaseHolder, Shutdown};
use leasehold_actors::holder::lease_metrics::LeaseMetrics;
use leasehold_actors::labels::Outcome;
use leasehold_actors::quotas::{QuotaError, Quotas};
use leasehold_model::Ttl;
use leasehold_model::quota::WhenExhausted::{self, Reject, Wait};
use leasehold_model::quota::{Definition, Limit, QuotaChange};
use leasehold_persistence::cluster::MemoryClusterStore;
use leasehold_persistence::cluster::memory::Fault;
use leasehold_rpc::manager::Manager;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(3);
/// Far less than the time between two regular renewals.
const MOMENT: Duration = Duration::from_millis(50);

struct Executor {
    quotas: Quotas,
    holder: Addr<LeaseHolder>,
    metrics: LeaseMetrics,
}

impl Executor {
    fn renewals(&self) -> u64 {
        self.metrics.renewals.get_or_create(&Outcome { outcome: "granted" }).get()
    }

    /// Makes `count` calls together. Returns when each was served, if that took only a moment.
    async fn calls(&self, count: usize) -> Vec<Instant> {
        let call = async |_| self.quotas.reserve_within("r", 1, MOMENT).await.ok().map(|_| Instant::now());
        join_all((0..count).map(call)).await.into_iter().flatten().collect()
    }

    /// Makes calls of `length` one after the other, for ever, and notes their starts.
    async fn keep_busy(&self, length: Duration, starts: &RefCell<Vec<Instant>>) {
        loop {
            let _call = self.quotas.reserve("r", 1).await.unwrap();
            starts.borrow_mut().push(Instant::now());
            sleep(length).await;
        }
    }
}

fn per_minute(amount: u64, burst: u64) -> Limit {
    Limit::Rate { rate: format!("{amount}/min").parse().unwrap(), burst }
}

const fn slots(slots: u64) -> Limit {
    Limit::Concurrency { slots, linger_ms: 0 }
}

const fn capacity(amount: u64) -> Limit {
    Limit::Capacity { amount, renews: None }
}

async fn define(world: &World, limit: Limit, when_exhausted: WhenExhausted) {
    let change = QuotaChange::Set("r".parse().unwrap(), Definition { limit, when_exhausted });
    world.manager.change_quota(change).await.unwrap();
    sleep(MOMENT).await;
}

/// Runs `test` on a cluster with one resource, `r`.
async fn cluster<const N: usize>(limit: Limit, mode: WhenExhausted, test: impl AsyncFnOnce(&World, &[Executor; N])) {
    local(async {
        let mut settings = settings(1);
        settings.leader.lease = Ttl::from_duration(LEASE).unwrap();
        let world = World::on(Arc::new(MemoryClusterStore::new()), settings).await;
        let executors = std::array::from_fn(|index| {
            let mut parts = holder_parts(&format!("e{index}"));
            parts.seed = index as u64;
            let (quotas, metrics) = (parts.quotas.clone(), parts.metrics.clone());
            Executor { quotas, metrics, holder: LeaseHolder::new(parts, Arc::new(world.manager.clone())).0.launch() }
        });
        define(&world, limit, mode).await;
        timeout(Duration::from_mins(10), test(&world, &executors)).await.expect("the test hangs");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn case_53_neither_the_busy_nor_the_quiet_executor_is_refused_below_the_limit() {
    cluster::<8>(per_minute(100, 100), Reject, async |world, [busy, .., quiet]| {
        // Every question to the manager takes this long.
        let question = 3 * MS;
        world.store.inject_when(move |_| vec![Fault::DelayAfter(question)]);
        let (began, mut served) = (Instant::now(), Vec::new());
        for group in 0..36 {
            sleep_until(began + group * 10 * SECOND).await;
            served.extend(busy.calls(10).await);
            for _ in 0..if group % 15 == 4 { 3 } else { 0 } {
                sleep(SECOND / 3).await;
                let asked = Instant::now();
                assert_eq!(quiet.calls(1).await.len(), 1, "the quiet one was refused after group {group}");
                assert!(asked.elapsed() < 2 * question, "it waited {:?} after group {group}", asked.elapsed());
            }
        }
        assert!(served.len() * 100 >= 360 * 98, "{} of 360 were served", served.len());
        sleep(60 * SECOND).await;
        let (first, second) = tokio::join!(busy.calls(150), quiet.calls(150));
        assert!((90..=100).contains(&(first.len() + second.len())), "{} + {}", first.len(), second.len());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn case_54_a_redefined_rate_holds_everywhere_without_a_fresh_burst() {
    cluster::<2>(per_minute(1000, 16), Wait, async |world, executors| {
        join_all(executors.iter().map(|executor| executor.calls(5))).await;
        sleep(60 * SECOND).await;
        for (limit, allowed) in [(per_minute(60, 1), 19..=21), (per_minute(600, 100), 190..=201)] {
            define(world, limit, Wait).await;
            let starts = RefCell::default();
            timeout(20 * SECOND, join_all(executors.iter().map(|it| it.keep_busy(MS, &starts)))).await.unwrap_err();
            assert!(allowed.contains(&starts.borrow().len()), "{} calls in 20 s at {limit}", starts.borrow().len());
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn case_54_a_redefined_capacity_keeps_what_was_used() {
    cluster(capacity(100), Reject, async |world, [a, b]| {
        assert_eq!(a.calls(40).await.len() + b.calls(40).await.len(), 80);
        for (amount, left) in [(50, 0), (120, 40)] {
            define(world, capacity(amount), Reject).await;
            assert_eq!(a.calls(30).await.len() + b.calls(30).await.len(), left, "at {amount}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn case_55_a_freed_slot_wakes_the_next_without_a_call_to_the_manager() {
    cluster(slots(2), Wait, async |_, [executor, _]| {
        let _long = executor.quotas.reserve("r", 1).await.unwrap();
        let (began, before) = (Instant::now(), executor.renewals());
        let call = async |_| {
            let _slot = executor.quotas.reserve("r", 1).await.unwrap();
            sleep(20 * MS).await;
            Instant::now()
        };
        let ends = join_all((0..500).map(call)).await;
        assert!(began.elapsed() < 12 * SECOND);
        assert!(ends.windows(2).all(|pair| pair[1] - pair[0] == 20 * MS), "in order, one at a time, with no gap");
        let renewals = executor.renewals() - before;
        assert!(renewals <= 29, "{renewals} renewals, of which about 22 are regular");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn case_56_a_large_reservation_is_served_and_blocks_nobody_once_cancelled() {
    cluster::<2>(slots(10), Wait, async |_, executors| {
        let (quotas, starts, longest) = (&executors[0].quotas, RefCell::default(), 200 * MS);
        let small = (0..24).map(|n| executors[n as usize % 2].keep_busy(longest - n * MS, &starts));
        let large = async {
            sleep(SECOND).await;
            assert!(matches!(quotas.reserve_within("r", 11, MS).await, Err(QuotaError::TooLarge { .. })));
            drop(quotas.reserve_within("r", 8, LEASE + 3 * longest).await.unwrap());

            // With three slots gone, eight never become free.
            let _three = quotas.reserve("r", 3).await.unwrap();
            timeout(LEASE, quotas.reserve("r", 8)).await.unwrap_err();
            starts.take();
            sleep(MOMENT).await;
            assert_eq!(starts.take().len(), 7, "the small ones take the other slots");
        };
        tokio::select! {
            () = large => {}
            _ = join_all(small) => unreachable!(),
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn q12_reject_mode_fetches_what_is_idle_elsewhere_before_it_refuses() {
    for limit in [slots(10), capacity(10)] {
        cluster(limit, Reject, async |_, [a, b]| {
            a.quotas.reserve("r", 10).await.unwrap().cancel();
            let _all = b.quotas.reserve_within("r", 10, MOMENT).await.unwrap();
            let refusal = timeout(MOMENT, a.quotas.reserve("r", 1)).await.unwrap();
            assert!(matches!(refusal, Err(QuotaError::Exhausted { used: 10, limit: 10, .. })), "{refusal:?}");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn q3_guarded_work_stops_when_the_lease_ends_or_the_holder_dies() {
    cluster(slots(2), Wait, async |world, [a, b]| {
        let (first, second) = (a.quotas.reserve("r", 1).await.unwrap(), b.quotas.reserve("r", 1).await.unwrap());
        first.guard(sleep(2 * LEASE)).await.unwrap();
        a.holder.do_send(Crash);
        timeout(MS, first.lost()).await.unwrap();
        world.manager.stop().await;
        second.guard(sleep(LEASE / 2)).await.unwrap();
        timeout(LEASE / 2, second.guard(std::future::pending::<()>())).await.unwrap().unwrap_err();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn q4_a_clean_stop_returns_all_that_was_not_spent() {
    cluster(capacity(100), Reject, async |_, [a, b]| {
        a.quotas.reserve("r", 60).await.unwrap().used(25);
        a.holder.do_send(Shutdown);
        sleep(MOMENT).await;
        assert_eq!(b.calls(100).await.len(), 75);
    })
    .await;
}
