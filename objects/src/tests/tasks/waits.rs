//! What counts against a task's timeout, and what uses a try. Time is paused.

use crate::testkit::TestStore;
use crate::{Kind, Method, MethodResult, Methods, Task, TaskDefinition, TaskFailure, Turn};
use leasehold_shards::Quotas;
use leasehold_shards::testkit::{Quota, TestShards};
use std::time::Duration;
use tokio::time::sleep;

type Ends = Vec<String>;

const SECOND: Duration = Duration::from_secs(1);
const JOBS: Kind<Ends> = Kind::new("job");
const START: Method<Ends> = JOBS.method("start");
const SLOW: Method<Ends, (u64,)> = JOBS.method("slow");
const DONE: Method<Ends, ((),)> = JOBS.method("done");
const FAILED: Method<Ends, (TaskFailure,)> = JOBS.method("failed");
const LONG: TaskDefinition<Ends, (), ()> = JOBS.task("long").tries(1).then(DONE).on_failure(FAILED);
const WORK: TaskDefinition<Ends, (), ()> =
    JOBS.task("work").tries(1).timeout(Duration::from_secs(3)).then(DONE).on_failure(FAILED);

fn start(job: &mut Turn<Ends>) -> MethodResult {
    Ok(job.start(WORK, ())?)
}

async fn slow(_: &mut Turn<Ends>, ms: u64) -> MethodResult {
    sleep(Duration::from_millis(ms)).await;
    Ok(())
}

fn done(job: &mut Turn<Ends>, (): ()) -> MethodResult {
    job.state.push("done".to_owned());
    Ok(())
}

fn failed(job: &mut Turn<Ends>, failure: TaskFailure) -> MethodResult {
    job.state.push(failure.error);
    Ok(())
}

struct Tasks(TestShards<()>, TestStore);

impl Tasks {
    /// So many tasks of one object run `work`, with `quota` under the name `q`.
    async fn start<F>(count: usize, quota: Quota, work: fn(Task<Ends>, Quotas) -> F) -> Self
    where
        F: Future<Output = MethodResult> + Send + 'static,
    {
        let cluster = TestShards::new((), 1);
        cluster.define_quota("q", quota);
        cluster.assign(0).await.unwrap();
        let (test, quotas) = (TestStore::start(&cluster.shards()).await, cluster.shards().quotas().clone());
        let long = |task: Task<Ends>| async move { MethodResult::Ok(task.call(SLOW, (45_000,)).await?) };
        let methods =
            Methods::new().method(START, start).async_method(SLOW, slow).method(DONE, done).method(FAILED, failed);
        test.store().serve(methods.task(LONG, long).task(WORK, move |task| work(task, quotas.clone()))).unwrap();
        for _ in 0..count {
            test.store().client().call(START, "a", ()).await.unwrap();
        }
        Self(cluster, test)
    }

    async fn ends(&self) -> Ends {
        self.1.advance(10 * SECOND).await;
        let mut ends = self.1.store().client().at(JOBS, "a").read().await.unwrap();
        ends.sort();
        ends
    }
}

async fn in_slot(_: Task<Ends>, quotas: Quotas) -> MethodResult {
    Ok(quotas.reserve("q", 1).await?.guard(sleep(2 * SECOND)).await?)
}

#[tokio::test(start_paused = true)]
async fn j12_waiting_for_a_quota_does_not_count() {
    assert_eq!(Tasks::start(10, Quota::concurrency(1), in_slot).await.ends().await, ["done"; 10]);
}

#[tokio::test(start_paused = true)]
async fn j12_a_reservation_waits_through_an_outage_and_a_lost_slot_uses_no_try() {
    let tasks = Tasks::start(3, Quota::concurrency(1), in_slot).await;
    sleep(SECOND).await;
    tasks.0.freeze();
    sleep(20 * SECOND).await;
    tasks.0.thaw().await;
    tasks.0.assign(0).await.unwrap();
    assert_eq!(tasks.ends().await, ["done"; 3]);
}

#[tokio::test(start_paused = true)]
async fn j12_waiting_for_a_quota_counts_while_the_task_holds_another() {
    let nested = |task, quotas: Quotas| async move {
        let _held = quotas.reserve("q", 1).await?;
        in_slot(task, quotas).await
    };
    assert_eq!(Tasks::start(1, Quota::concurrency(1), nested).await.ends().await, ["Timeout"]);
}

#[tokio::test(start_paused = true)]
async fn j12_a_spent_budget_uses_a_try() {
    assert_eq!(Tasks::start(2, Quota::capacity(1), in_slot).await.ends().await, ["OVERLOADED", "done"]);
}

async fn call<const TIMES: u32, const MS: u64>(task: Task<Ends>, _: Quotas) -> MethodResult {
    for _ in 0..TIMES {
        task.call(SLOW, (MS,)).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn j12_the_time_of_a_called_method_counts_and_the_wait_for_its_turn_does_not() {
    let unused = Quota::concurrency(1);
    assert_eq!(Tasks::start(1, unused, call::<1, 20_000>).await.ends().await, ["Timeout"]);
    assert_eq!(Tasks::start(1, unused, call::<100, 100>).await.ends().await, ["Timeout"]);
    assert_eq!(Tasks::start(10, unused, call::<5, 400>).await.ends().await, ["done"; 10]);
}

#[tokio::test(start_paused = true)]
async fn a_method_that_a_task_calls_may_outlast_the_deadline_of_an_ordinary_call() {
    let tasks = Tasks::start(0, Quota::concurrency(1), in_slot).await;
    tasks.1.store().kind(JOBS).unwrap().open("a", async |job| job.start(LONG, ())).await.unwrap();
    assert_eq!(tasks.ends().await, ["done"]);
}
