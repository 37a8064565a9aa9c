//! When the items of an output are stored, and what their reader costs. Time is paused, so all delays are exact.

use crate::tests::cluster::{Cluster, Service};
use crate::tests::start;
use crate::{
    Client, Error, Kind, Method, MethodResult, Methods, Output, OutputEvent, Task, TaskDefinition, TaskEnd, TaskRef,
    Timer, Turn,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

const KEY: &str = "a";
const NAME: &str = "answer";
const SECOND: Duration = Duration::from_secs(1);
/// Allows for the test's network, and is far less than the time between two batches.
const AT_ONCE: Duration = Duration::from_millis(30);

const JOBS: Kind<u32> = Kind::new("count");
const ASK: Method<u32> = JOBS.method("ask");
const CANCEL: Method<u32> = JOBS.method("cancel");
const ANSWER: TaskDefinition<u32> = JOBS.task("answer").tries(1).output();

type Begun = (Task<u32>, oneshot::Sender<()>);

fn ask(job: &mut Turn<u32>) -> MethodResult {
    Ok(job.start_with(Timer::now().name(NAME), ANSWER, ())?)
}

fn cancel(job: &mut Turn<u32>) -> MethodResult {
    Ok(job.cancel(NAME)?)
}

/// The task's function gives its attempt to the test, and returns when the test says so.
fn methods(begun: mpsc::UnboundedSender<Begun>) -> Methods {
    let answer = move |task| {
        let (finish, finished) = oneshot::channel();
        begun.send((task, finish)).unwrap();
        async { MethodResult::Ok(finished.await?) }
    };
    Methods::new().method(ASK, ask).method(CANCEL, cancel).task(ANSWER, answer)
}

fn item(text: &str) -> OutputEvent<String> {
    OutputEvent::Item { value: text.to_owned() }
}

/// A running task, through which the test emits, and the reader of its output.
struct Answer {
    client: Client,
    task: Task<u32>,
    finish: Option<oneshot::Sender<()>>,
    events: BoxStream<'static, Result<Output<String>, Error>>,
}

impl Answer {
    async fn start(client: Client, attempts: &mut mpsc::UnboundedReceiver<Begun>) -> Self {
        client.call(ASK, KEY, ()).await.unwrap();
        let (task, finish) = attempts.recv().await.unwrap();
        let events = client.at(JOBS, KEY).output_of(ANSWER, TaskRef::Name(NAME), None).await.unwrap();
        Self { client, task, finish: Some(finish), events }
    }

    async fn in_cluster() -> (Cluster, Self) {
        let (begun, mut attempts) = mpsc::unbounded_channel();
        let cluster = Cluster::start(&Service::new(move |_| methods(begun.clone()))).await;
        // Otherwise the task would count as inherited, and begin as the breaker's trial.
        sleep(SECOND).await;

        let answer = Self::start(cluster.executors[0].store.client(), &mut attempts).await;
        (cluster, answer)
    }

    async fn emit(&self, text: &str) {
        self.task.emit(text.to_owned()).await.unwrap();
    }

    /// Waits for the next event, which must be `expected`. Returns how long that took.
    async fn expect(&mut self, expected: OutputEvent<String>) -> Duration {
        let began = Instant::now();
        let next = self.events.next().await.unwrap().unwrap();
        assert!(*next.event == expected, "another event has come at {}", next.cursor);
        began.elapsed()
    }

    /// Emits an item, and returns how long the reader has waited for it.
    async fn pass(&mut self, text: &str) -> Duration {
        self.emit(text).await;
        self.expect(item(text)).await
    }
}

#[tokio::test(start_paused = true)]
async fn j13_the_first_item_leaves_at_once_and_so_does_one_after_a_pause() {
    let (_cluster, mut answer) = Answer::in_cluster().await;
    assert!(answer.pass("first").await < AT_ONCE);

    let second = answer.pass("second").await;
    assert!(AT_ONCE < second && second < Duration::from_millis(100) + AT_ONCE, "{second:?}");

    sleep(Duration::from_millis(100)).await;
    assert!(answer.pass("after a short pause").await < AT_ONCE);
    sleep(30 * SECOND).await;
    assert!(answer.pass("after a long pause").await < AT_ONCE);
}

#[tokio::test(start_paused = true)]
async fn j13_a_steady_stream_costs_ten_commits_a_second_and_its_reader_one_read_for_each() {
    let (cluster, mut answer) = Answer::in_cluster().await;
    answer.pass("first").await;
    let pages_before = cluster.service.rows.pages_read();

    let emit_for_six_seconds = async {
        for number in 0..300 {
            answer.task.emit(number.to_string()).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    let read = answer.events.by_ref().take(300).try_collect::<Vec<_>>();
    let ((), events) = tokio::join!(emit_for_six_seconds, read);

    let mut commits = BTreeSet::new();
    for (number, output) in events.unwrap().iter().enumerate() {
        assert_eq!(*output.event, item(&number.to_string()));
        // A cursor ends with the id of the commit that has stored its item.
        commits.insert(output.cursor.rsplit('-').next().unwrap().to_owned());
    }
    assert!((55..=61).contains(&commits.len()), "{} commits", commits.len());

    let pages = cluster.service.rows.pages_read() - pages_before;
    assert!(pages <= commits.len() + 1, "{pages} reads for {} commits", commits.len());
}

#[tokio::test(start_paused = true)]
async fn j13_a_buffer_that_is_full_of_items_or_of_bytes_commits_at_once() {
    for (text, count) in [("x".to_owned(), 1000), ("x".repeat(1 << 19), 2)] {
        let (_cluster, mut answer) = Answer::in_cluster().await;
        answer.pass("first").await;

        let began = Instant::now();
        for _ in 0..count {
            answer.emit(&text).await;
        }
        answer.expect(item(&text)).await;
        assert!(began.elapsed() < AT_ONCE, "{count} items took {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn j13_the_end_of_a_task_commits_its_last_items_at_once() {
    let (_cluster, mut answer) = Answer::in_cluster().await;
    answer.pass("first").await;

    answer.emit("last").await;
    answer.finish.take().unwrap().send(()).unwrap();
    assert!(answer.expect(item("last")).await < AT_ONCE);
    assert!(answer.expect(OutputEvent::End(TaskEnd::Succeeded)).await < AT_ONCE);
}

#[tokio::test(start_paused = true)]
async fn j13_a_reader_that_has_every_item_learns_of_a_cancel_at_once() {
    let (_cluster, mut answer) = Answer::in_cluster().await;
    answer.pass("first").await;

    answer.client.call(CANCEL, KEY, ()).await.unwrap();
    assert!(answer.expect(OutputEvent::End(TaskEnd::Cancelled)).await < AT_ONCE);
}

#[tokio::test(start_paused = true)]
async fn j13_in_the_testkit_no_item_waits_for_later_ones() {
    let (_cluster, test, _) = start::<u32>().await;
    let (begun, mut attempts) = mpsc::unbounded_channel();
    test.store().serve(methods(begun)).unwrap();

    let mut answer = Answer::start(test.store().client(), &mut attempts).await;
    for text in ["first", "second", "third"] {
        assert!(answer.pass(text).await < AT_ONCE, "{text}");
    }
}
