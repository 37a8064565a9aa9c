//! Attempts through moves, stops, freezes and kills. Time is paused, so each wait passes when nothing else can happen.

use crate::tests::HOUR;
use crate::tests::cluster::{Cluster, Departure, LEASE, ProcessId, STOP, Service, TICK, paused_runtime};
use crate::{Client, Error, Kind, Method, MethodResult, Methods, Task, TaskDefinition, Timer, Turn, lock};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

type Notes = Vec<String>;

const KEY: &str = "a";
const LIMIT: usize = 4;
const SECOND: Duration = Duration::from_secs(1);

const JOBS: Kind<Notes> = Kind::new("job");
const START: Method<Notes, (usize,)> = JOBS.method("start");
const START_UNNAMED: Method<Notes, (usize,)> = JOBS.method("start_unnamed");
const CANCEL: Method<Notes> = JOBS.method("cancel");
const NOTE: Method<Notes, (String,)> = JOBS.method("note");
const WORK: TaskDefinition<Notes, (), String> =
    JOBS.task("work").tries(1).timeout(Duration::from_secs(600)).limit(LIMIT as u32).then(NOTE);

fn start(job: &mut Turn<Notes>, tasks: usize) -> MethodResult {
    Ok((0..tasks).try_for_each(|name| job.start_with(Timer::now().name(name.to_string()), WORK, ()))?)
}

fn start_unnamed(job: &mut Turn<Notes>, tasks: usize) -> MethodResult {
    Ok((0..tasks).try_for_each(|_| job.start(WORK, ()))?)
}

fn cancel(job: &mut Turn<Notes>) -> MethodResult {
    job.cancel("0")?;
    note(job, "cancel".into())
}

fn note(job: &mut Turn<Notes>, text: String) -> MethodResult {
    job.state.push(text);
    Ok(())
}

/// An attempt whose function waits for the test.
struct Attempt {
    task: Task<Notes>,
    process: ProcessId,
    result: oneshot::Sender<String>,
}

impl Attempt {
    async fn note(&self, text: &str) -> Result<(), Error> {
        self.task.call(NOTE, (text.into(),)).await
    }

    fn finish(self) {
        self.result.send("then".into()).expect("it was told to stop");
    }

    async fn expect_stop(&mut self) {
        timeout(SECOND, self.result.closed()).await.expect("it was not told to stop");
    }
}

struct Attempts(mpsc::UnboundedReceiver<Attempt>);

impl Attempts {
    async fn next(&mut self, within: Duration) -> Attempt {
        timeout(within, self.0.recv()).await.expect("no attempt has begun").unwrap()
    }

    async fn all(&mut self, within: Duration) -> Vec<Attempt> {
        sleep(within).await;
        std::iter::from_fn(|| self.0.try_recv().ok()).collect()
    }
}

fn service() -> (Arc<Service>, Attempts) {
    let (begun, attempts) = mpsc::unbounded_channel();
    let methods = move |process| {
        let begun = begun.clone();
        let work = move |task| {
            let (result, returned) = oneshot::channel();
            begun.send(Attempt { task, process, result }).unwrap();
            async { MethodResult::Ok(returned.await?) }
        };
        Methods::new()
            .method(START, start)
            .method(START_UNNAMED, start_unnamed)
            .method(CANCEL, cancel)
            .method(NOTE, note)
            .task(WORK, work)
    };
    (Service::new(methods), Attempts(attempts))
}

/// These are about [`KEY`].
impl Cluster {
    async fn with_tasks(service: &Arc<Service>, tasks: usize) -> Self {
        let cluster = Self::start(service).await;
        // Otherwise they would count as inherited, and begin as the breaker's trials.
        sleep(SECOND).await;
        cluster.client().call(START, KEY, (tasks,)).await.unwrap();
        cluster
    }

    fn shard(&self) -> u32 {
        self.executors[0].store.shards.shard_of(KEY)
    }

    fn owner(&self) -> usize {
        self.owners[self.shard() as usize]
    }

    fn client(&self) -> Client {
        self.executors[self.owner()].store.client()
    }

    /// The state, once no task and no result is left. That must not wait for a lease of silence.
    async fn notes(&self) -> Notes {
        let deadline = Instant::now() + LEASE / 4;
        while let [left, ..] = &self.service.rows.waiting_messages()[..] {
            assert!(Instant::now() < deadline, "this is left: {left:?}");
            sleep(TICK).await;
        }
        self.client().at(JOBS, KEY).read().await.unwrap()
    }
}

async fn one_attempt() -> (Cluster, Attempts, Attempt) {
    let (service, mut attempts) = service();
    let (cluster, first) = (Cluster::with_tasks(&service, 1).await, attempts.next(SECOND).await);
    (cluster, attempts, first)
}

/// Runs a cluster until `life` returns, and then kills all its processes.
fn killed_after<R>(cluster: impl Future<Output = Cluster>, life: impl AsyncFnOnce(&Cluster) -> R) -> R {
    paused_runtime().block_on(async { life(&cluster.await).await })
}

#[tokio::test(start_paused = true)]
async fn j2_a_cancel_at_another_owner_stops_the_attempt_within_a_second() {
    let (mut cluster, _attempts, mut attempt) = one_attempt().await;
    cluster.move_shard(cluster.shard(), Departure::HandedOver).await;
    sleep(5 * SECOND).await;
    cluster.client().call(CANCEL, KEY, ()).await.unwrap();
    attempt.expect_stop().await;
}

#[test]
fn j2_case_101_a_frozen_attempt_that_wakes_beside_the_next_stores_nothing_and_is_told_to_stop() {
    for (regains_shard, returns) in [(false, false), (true, false), (false, true)] {
        let (frozen, other) = (paused_runtime(), paused_runtime());
        let (mut old, mut attempts, mut first) = frozen.block_on(one_attempt());
        frozen.block_on(first.note("in time")).unwrap();
        let (mut new, second) =
            other.block_on(async { (Cluster::start(&old.service).await, attempts.next(2 * LEASE).await) });
        frozen.block_on(async move {
            if regains_shard {
                old.assign(old.shard(), old.owner()).await;
            }
            if returns {
                first.result.send("late".into()).unwrap();
            } else {
                assert_eq!(first.note("late").await.unwrap_err().code(), "ATTEMPT_ENDED");
                first.expect_stop().await;
            }
            sleep(SECOND).await;
        });
        other.block_on(async move {
            new.assign(new.shard(), new.owner()).await;
            second.finish();
            assert_eq!(new.notes().await, ["in time", "then"]);
        });
    }
}

#[tokio::test(start_paused = true)]
async fn j3_case_99_a_then_never_takes_effect_after_a_cancel_that_comes_as_its_task_returns() {
    let (service, mut attempts) = service();
    let (mut cluster, mut thens) = (Cluster::with_tasks(&service, 0).await, 0);
    for round in 0..200 {
        cluster.client().call(START, KEY, (1,)).await.unwrap();
        let attempt = attempts.next(LEASE).await;
        if round >= 100 {
            cluster.move_shard(cluster.shard(), Departure::HandedOver).await;
        }
        sleep(TICK).await;
        attempt.finish();
        if round % 100 >= 50 {
            sleep(Duration::from_millis(1)).await;
        }
        for _ in 0..round % 50 {
            tokio::task::yield_now().await;
        }
        cluster.client().call(CANCEL, KEY, ()).await.unwrap();
        sleep(TICK).await;
        let notes = cluster.notes().await;
        assert_eq!(notes.last().unwrap(), "cancel", "in round {round}");
        thens = notes.len() - round - 1;
    }
    assert!((1..200).contains(&thens), "the two never raced: {thens} results came first");
}

#[tokio::test(start_paused = true)]
async fn j4_moves_do_not_cut_an_attempt_that_outlasts_many_leases() {
    let (mut cluster, mut attempts, attempt) = one_attempt().await;
    for how in [Departure::HandedOver, Departure::HandedOver, Departure::Lost] {
        cluster.move_shard(cluster.shard(), how).await;
        assert!(attempts.all(2 * LEASE).await.is_empty());
        attempt.note("call").await.unwrap();
    }
    attempt.finish();
    assert_eq!(cluster.notes().await, ["call", "call", "call", "then"]);
}

#[tokio::test(start_paused = true)]
async fn j4_an_attempt_that_its_owner_does_not_hear_for_a_lease_is_replaced_and_uses_no_try() {
    let (mut cluster, mut attempts, mut first) = one_attempt().await;
    // Each new owner listens for a whole lease.
    for _ in 0..2 {
        let other = cluster.executors.iter().position(|it| it.process != first.process).unwrap();
        cluster.assign(cluster.shard(), other).await;
        lock(&cluster.network.owners).clear();
        cluster.end_stale_leases().await;
        assert!(attempts.all(LEASE - SECOND).await.is_empty());
    }
    let second = attempts.next(5 * SECOND).await;
    assert!(second.process != first.process && second.task.id() == first.task.id() && second.task.may_have_begun());
    sleep(LEASE / 2).await;
    first.expect_stop().await;
    second.finish();
    assert_eq!(cluster.notes().await, ["then"]);
}

#[test]
fn j4_case_102_a_task_ends_without_any_call_after_all_processes_were_killed() {
    let (service, mut attempts) = service();
    killed_after(Cluster::with_tasks(&service, 1), async |_| attempts.next(SECOND).await);
    killed_after(Cluster::start(&service), async |cluster| {
        attempts.next(LEASE + 5 * SECOND).await.finish();
        assert_eq!(cluster.notes().await, ["then"]);
    });
}

#[tokio::test(start_paused = true)]
async fn j5_a_stop_hands_its_shards_over_and_waits_only_until_its_attempt_has_ended() {
    let (mut cluster, mut attempts, attempt) = one_attempt().await;
    let stopping = cluster.stop(cluster.owner()).await;
    assert!(attempts.all(STOP / 2).await.is_empty() && !stopping.is_finished());
    attempt.note("call").await.unwrap();
    attempt.finish();
    timeout(SECOND, stopping).await.unwrap().unwrap();
    assert_eq!(cluster.notes().await, ["call", "then"]);
}

#[tokio::test(start_paused = true)]
async fn j5_case_100_a_task_with_one_try_begins_again_at_once_after_each_of_three_stops() {
    let (mut cluster, mut attempts, mut attempt) = one_attempt().await;
    for count in 2..=4 {
        let began = Instant::now();
        cluster.stop(cluster.owner()).await.await.unwrap();
        assert_eq!(began.elapsed().as_secs(), STOP.as_secs());
        attempt.expect_stop().await;
        attempt = attempts.next(SECOND / 2).await;
        assert_eq!((attempt.task.attempt(), attempt.process), (count, cluster.executors[cluster.owner()].process));
    }
    attempt.finish();
    assert_eq!(cluster.notes().await, ["then"]);
}

#[test]
fn j5_each_crash_halves_the_suspects_that_run_together_and_uses_no_try() {
    let (service, mut attempts) = service();
    killed_after(Cluster::with_tasks(&service, 4), async |_| attempts.all(SECOND).await);
    let together = [(); 2].map(|()| {
        killed_after(Cluster::start(&service), async |_| {
            let (_first, others) = (attempts.next(2 * LEASE).await, attempts.all(5 * SECOND).await);
            1 + others.len()
        })
    });
    assert_eq!(together, [4, 2]);
    killed_after(Cluster::start(&service), async |cluster| {
        for _ in 0..4 {
            attempts.next(HOUR).await.finish();
        }
        assert_eq!(cluster.notes().await, ["then"; 4]);
    });
}

#[test]
fn j5_long_suspects_all_run_after_quiet_periods_and_no_crash_in_company_counts_as_lone() {
    let (service, mut attempts) = service();
    killed_after(Cluster::with_tasks(&service, 2), async |_| attempts.all(SECOND).await);
    let quiet_s = [(); 4].map(|()| {
        killed_after(Cluster::start(&service), async |_| {
            // Two lone crashes would stop a task for a minute, and show it as failing.
            let (first, began) = (attempts.next(2 * LEASE).await, Instant::now());
            assert_eq!(service.rows.failed_messages(), []);
            let (second, waited) = (attempts.next(LEASE).await, began.elapsed());
            first.note("its record has changed").await.unwrap();
            (waited.as_secs() / 10 * 10, first, second)
        })
        .0
    });
    assert_eq!(quiet_s, [0, 10, 20, 40]);
}

#[test]
fn j5_a_task_that_keeps_killing_its_process_is_stopped_for_a_doubling_pause() {
    let (service, mut attempts) = service();
    killed_after(Cluster::with_tasks(&service, 1), async |_| attempts.next(SECOND).await);
    let minutes = [(); 6].map(|()| {
        killed_after(Cluster::start(&service), async |_| {
            let (began, _attempt) = (Instant::now(), attempts.next(HOUR).await);
            (began.elapsed() + SECOND - LEASE).as_secs() / 60
        })
    });
    assert_eq!(minutes, [0, 0, 0, 1, 2, 4]);
}

#[tokio::test(start_paused = true)]
async fn j6_the_limit_holds_for_each_process_and_the_rest_wait_in_the_database() {
    let (service, mut attempts) = service();
    let mut cluster = Cluster::with_tasks(&service, 2 * LIMIT + 1).await;
    let first = attempts.all(2 * LEASE).await;
    cluster.move_shard(cluster.shard(), Departure::HandedOver).await;
    let second = attempts.all(2 * LEASE).await;
    assert_eq!((first.len(), second.len()), (LIMIT, LIMIT));
    first.into_iter().for_each(Attempt::finish);
    assert!(attempts.all(LEASE).await.is_empty());
    second.into_iter().for_each(Attempt::finish);
    attempts.next(SECOND).await.finish();
    assert_eq!(cluster.notes().await, ["then"; 2 * LIMIT + 1]);
}

#[tokio::test(start_paused = true)]
async fn m15_new_tasks_take_turns_with_a_backlog_that_does_not_fit_into_memory() {
    let (service, mut attempts) = service();
    let cluster = Cluster::with_tasks(&service, 0).await;
    let mut keys = (0..).map(|it: u32| it.to_string()).filter(|it| cluster.executors[0].store.shards.shard_of(it) == 0);
    for key in keys.by_ref().take(50) {
        cluster.client().call(START, &key, (100,)).await.unwrap();
        sleep(TICK).await;
    }
    ten_others_begin(&cluster, &mut attempts, keys, async {}).await;
}

#[tokio::test(start_paused = true)]
async fn m15_an_object_that_keeps_starting_tasks_buries_those_of_no_other() {
    let (service, mut attempts) = service();
    let cluster = Cluster::with_tasks(&service, 0).await;
    let flood = async || {
        for _ in 0..6 {
            sleep(2 * TICK).await;
            cluster.client().call(START_UNNAMED, KEY, (100,)).await.unwrap();
        }
    };
    flood().await;
    let keys = (0..).map(|it: u32| it.to_string());
    let keys = keys.filter(|it| cluster.executors[0].store.shards.shard_of(it) == cluster.shard());
    ten_others_begin(&cluster, &mut attempts, keys, flood()).await;
}

/// Starts a task for each of ten keys, and awaits `then`. They must be among the next 60 that begin.
async fn ten_others_begin(
    cluster: &Cluster,
    attempts: &mut Attempts,
    keys: impl Iterator<Item = String>,
    then: impl Future,
) {
    let mut others = Vec::from_iter(keys.take(10));
    for key in &others {
        cluster.client().call(START, key, (1,)).await.unwrap();
    }
    then.await;
    sleep(SECOND).await;
    for _ in 0..60 {
        let attempt = attempts.next(LEASE).await;
        others.retain(|key| key != attempt.task.key());
        attempt.finish();
    }
    assert_eq!(others, [""; 0]);
}
