//! Definitions, errors and spans of tasks, and what the testkit does with them.

use crate::testkit::TestStore;
use crate::tests::{HOUR, start};
use crate::{Error, Kind, Method, MethodResult, Methods, Objects, Task, TaskDefinition, TaskFailure, Turn};
use leasehold_shards::testkit::TestShards;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TEXTS: Kind<String> = Kind::new("count");
const OTHERS: Kind<String> = Kind::new("other");
const DONE: Method<String, (f64,)> = TEXTS.method("done");
const GAVE_UP: Method<String, (TaskFailure,)> = TEXTS.method("gave_up");
const WORK: TaskDefinition<String, (String,), f64> = TEXTS.task("work").tries(2).then(DONE).on_failure(GAVE_UP);

async fn work(task: Task<String>, what: String) -> MethodResult<f64> {
    match &*what {
        "panic" => panic!("a user's bug"),
        "hang" => std::future::pending().await,
        "other kind" => Ok(task.call(OTHERS.method("done"), ()).await?),
        "call" => Ok(task.call(DONE, (0.0,)).await.map(|()| 1.0)?),
        number => Ok(number.parse()?),
    }
}

fn done(text: &mut Turn<String>, result: f64) -> MethodResult {
    text.state = result.to_string();
    Ok(())
}

fn gave_up(text: &mut Turn<String>, failure: TaskFailure) -> MethodResult {
    text.state = format!("{}: {}", failure.error, failure.message);
    Ok(())
}

fn methods() -> Methods {
    Methods::new().method(DONE, done).method(GAVE_UP, gave_up)
}

async fn working(what: &str) -> (TestShards<()>, TestStore, Objects<String>) {
    let (cluster, test, texts) = start().await;
    test.store().serve(methods().merge(Methods::new().task(WORK, work))).unwrap();
    texts.open("a", async |it| it.start(WORK, (what.into(),))).await.unwrap();
    (cluster, test, texts)
}

#[tokio::test]
async fn j1_a_bad_definition_or_start_is_refused_by_its_field() {
    let (_cluster, test, texts) = start().await;
    for (task, words) in [
        (WORK.tries(0), "task count.work: tries"),
        (WORK.timeout(Duration::from_micros(999)), "timeout"),
        (WORK.timeout(Duration::MAX), "timeout"),
        (WORK.limit(10_001), "limit"),
        (WORK.then::<()>(TEXTS.method("lost")), "then: count.lost has no handler"),
        (WORK.on_failure::<()>(OTHERS.method("gave_up")), "on_failure: other.gave_up is of another kind"),
        (TEXTS.task("a b"), "task: expected"),
        (WORK, "count.work has two handlers"),
    ] {
        let error = test.store().serve(methods().task(task, work).task(WORK, work)).unwrap_err();
        assert!(error.code() == "INVALID_FIELD" && error.to_string().contains(words), "{error:?}");
    }
    let starts = texts.open("a", async |it| {
        let other = it.start(OTHERS.task::<(), ()>("work"), ());
        it.delete();
        Ok::<_, Error>([other, it.start(WORK, ("1".into(),))].map(|it| it.unwrap_err().to_string()))
    });
    let [other, late] = starts.await.unwrap();
    assert!(other.contains("task: other.work is not of") && late.contains("task: this turn has called delete()"));
}

#[tokio::test(start_paused = true)]
async fn j1_a_task_waits_without_failing_until_the_methods_are_served() {
    let (_cluster, test, texts) = start().await;
    texts.open("a", async |it| it.start(WORK, ("7".into(),))).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    test.store().serve(methods().task(WORK, work)).unwrap();
    test.advance(HOUR).await;
    assert_eq!(texts.read("a").await.unwrap(), "7");
}

#[tokio::test(flavor = "multi_thread")]
async fn j3_on_failure_gets_a_panic_an_error_of_any_type_and_a_result_that_cannot_be_stored() {
    for (what, expected) in [
        ("panic", "panic: a user's bug"),
        ("x", "ParseFloatError: invalid float literal"),
        ("NaN", "INVALID_STATE: count.work: result"),
        ("other kind", "INVALID_FIELD: method: other.done is not of this object's kind"),
    ] {
        let (_cluster, test, texts) = working(what).await;
        test.advance(HOUR).await;
        let text = texts.read("a").await.unwrap();
        assert!(text.starts_with(expected), "{text:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn j4_the_timeout_stands_still_while_a_call_waits_for_an_owner() {
    let (cluster, test, texts) = start().await;
    let late = async |task, what| {
        sleep(Duration::from_secs(1)).await;
        work(task, what).await
    };
    test.store().serve(methods().task(WORK.tries(1), late)).unwrap();
    texts.open("a", async |it| it.start(WORK, ("call".into(),))).await.unwrap();
    test.advance_without_waiting_for_tasks(Duration::ZERO).await;
    cluster.revoke(0).await;
    sleep(HOUR / 6).await;
    cluster.assign(0).await.unwrap();
    test.deliver().await;
    assert_eq!(texts.read("a").await.unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn j5_with_no_executor_left_a_stop_gives_its_attempts_back_at_once() {
    let (cluster, test, _) = working("hang").await;
    test.advance_without_waiting_for_tasks(Duration::ZERO).await;
    let began = Instant::now();
    cluster.shards().leave().await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1));
    assert!(cluster.shards().metrics().contains(r#"task_attempts_total{outcome="given_back"} 1"#));
}

#[tokio::test]
#[should_panic(expected = "the task count.work of \"b\" failed: count.work: argument 1: invalid type")]
async fn j8_a_task_whose_arguments_do_not_fit_fails_the_test() {
    let (_cluster, test, texts) = working("1").await;
    texts.open("b", async |it| it.start(TEXTS.task::<_, ()>("work"), (1,))).await.unwrap();
    test.deliver().await;
    std::mem::forget(test);
}

#[tokio::test]
async fn j8_the_calls_of_an_attempt_are_in_its_span() {
    let (log, _logging) = crate::tests::log_spans();
    let (_cluster, test, _) = working("call").await;
    test.deliver().await;
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(text.lines().any(|line| line.contains("call count.done") && line.contains("task count.work")), "{text}");
}
