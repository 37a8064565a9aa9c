//! Methods, entries, messages and followers, through Rust's API and its testkit.

use super::HOUR;
use crate::testkit::TestStore;
use crate::{Client, CursorLoss, Error, Kind, KindOptions, Method, MethodResult, Methods, Page, Start, Timer, Turn};
use axum::body::Body;
use futures::future::join_all;
use futures::{FutureExt, StreamExt, TryStreamExt};
use leasehold_rpc::middleware::{CALL_PATH, PROOF};
use leasehold_shards::testkit::TestShards;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

const COUNTS: Kind<u32> = Kind::new("count");
const ADD: Method<u32, (u32,), u32> = COUNTS.method("add");
const FAIL: Method<u32, (String,)> = COUNTS.method("fail");
const SAY: Method<u32, (String, Option<u32>), u64> = COUNTS.method("say");
const PASS: Method<u32, (String, u32)> = COUNTS.method("pass");
const TICK: Method<u32> = COUNTS.method("tick");
const DELETE: Method<u32> = COUNTS.method("delete");
const TRIM: Method<u32, (u64,), usize> = COUNTS.method("trim");
const NEST: Method<u32, (), String> = COUNTS.method("nest");
/// Time is paused, so this passes at once when nothing else can happen.
const MOMENT: Duration = Duration::from_millis(50);

fn add(count: &mut Turn<u32>, amount: u32) -> MethodResult<u32> {
    count.state += amount;
    Ok(count.state)
}

fn fail(count: &mut Turn<u32>, how: String) -> MethodResult {
    count.state += 1000;
    count.send(ADD, "other", (1,))?;
    match &*how {
        "panic" => panic!("a user's bug"),
        _ => Ok(how.parse::<u8>().map(drop)?),
    }
}

fn say(count: &mut Turn<u32>, text: String, times: Option<u32>) -> MethodResult<u64> {
    let mut chat = count.log("chat");
    (0..times.unwrap_or(1)).try_for_each(|_| chat.append(&text).map(drop))?;
    Ok(chat.last())
}

fn pass(count: &mut Turn<u32>, to: String, messages: u32) -> MethodResult {
    Ok((0..messages).try_for_each(|number| count.send(SAY, &to, (number.to_string(), None)))?)
}

fn delete(count: &mut Turn<u32>) -> MethodResult {
    count.send(ADD, "deleted", (1,))?;
    count.delete();
    Ok(())
}

async fn trim(count: &mut Turn<u32>, before: u64) -> MethodResult<usize> {
    Ok(count.log::<String>("chat").delete_range(Page::first(10_000).before(before)).await?)
}

async fn nest(_: &mut Turn<u32>, client: Client) -> MethodResult<String> {
    client.at(COUNTS, "a").read().await?;
    Ok(client.call(ADD, "b", (1,)).await.unwrap_err().code().to_owned())
}

fn methods(client: Client) -> Methods {
    let plain = Methods::new().method(ADD, add).method(FAIL, fail).method(SAY, say).method(PASS, pass);
    plain.method(DELETE, delete).async_method(TRIM, trim).async_method_with(NEST, client, nest)
}

async fn start() -> (TestShards<()>, TestStore, Client) {
    let (cluster, test, _) = super::start::<u32>().await;
    let client = test.store().client();
    test.store().serve(methods(client.clone())).unwrap();
    (cluster, test, client)
}

/// Holds the turn of `a` until the result is dropped. Then it runs `last`.
async fn hold(test: &TestStore, last: fn(&mut Turn<u32>)) -> oneshot::Sender<()> {
    let (counts, (gate, opened)) = (test.store().kind(COUNTS).unwrap(), oneshot::channel());
    let block = async move |count: &mut Turn<u32>| {
        opened.await.ok();
        last(count);
        Ok::<_, Error>(())
    };
    tokio::spawn(async move { counts.open("a", block).await });
    sleep(MOMENT).await;
    gate
}

/// Makes the calls wait for `a` in this order, and then lets them run.
async fn queued<R: Send + 'static, C>(test: &TestStore, calls: impl IntoIterator<Item = C>) -> Vec<Result<R, Error>>
where
    C: IntoFuture<Output = Result<R, Error>, IntoFuture: Send + 'static>,
{
    let (gate, mut tasks) = (hold(test, |_| ()).await, Vec::new());
    for call in calls {
        tasks.push(tokio::spawn(call.into_future()));
        sleep(Duration::from_millis(1)).await;
    }
    drop(gate);
    join_all(tasks).await.into_iter().map(Result::unwrap).collect()
}

fn commits(cluster: &TestShards<()>) -> u32 {
    let metrics = cluster.shards().metrics();
    let line = metrics.lines().find_map(|it| it.strip_prefix(r#"leasehold_objects_commits_total{outcome="applied"} "#));
    line.map_or(0, |count| count.parse().unwrap())
}

#[tokio::test(start_paused = true)]
async fn m1_a_bad_call_is_refused_by_name_and_a_caller_waits_until_the_methods_are_served() {
    let (_cluster, test, _) = super::start::<u32>().await;
    let (client, store) = (test.store().client(), test.store());
    let early = tokio::spawn(client.call(ADD, "a", (2,)).into_future());
    sleep(MOMENT).await;
    store.serve(methods(client.clone())).unwrap();
    assert_eq!(early.await.unwrap(), Ok(2));

    let object = client.at(COUNTS, "a");
    for (method, args, code, words) in [
        ("add", vec![json!("x")], "INVALID_ARGUMENT", "count.add: argument 1: invalid type"),
        ("add", vec![], "INVALID_ARGUMENT", "argument 1: it is missing"),
        ("add", vec![json!(1), json!(2)], "INVALID_ARGUMENT", "it takes 1, and got 2"),
        ("new", vec![], "UNKNOWN_METHOD", "count.new"),
    ] {
        let error = object.call(method, &args).await.unwrap_err();
        assert!(error.code() == code && error.to_string().contains(words), "{error:?}");
    }
    assert_eq!(object.call("say", &[json!("an Option may be left out")]).await, Ok(json!(1)));
    let other_release = client.call(COUNTS.method::<(u32,), String>("add"), "a", (1,)).await;
    assert_eq!((other_release.unwrap_err().code(), object.read().await), ("INVALID_RESULT", Ok(3)));
    assert!(store.serve(Methods::new()).is_err() && store.kind(Kind::<String>::new("count")).is_err());
    assert!(store.serve(methods(client).method(ADD, add)).unwrap_err().to_string().contains("count.add has two"));
}

#[tokio::test(start_paused = true)]
async fn m2_case_92_the_caller_gets_a_panic_or_the_type_of_an_error() {
    let (_cluster, _test, client) = start().await;
    for (how, name, message) in
        [("panic", "panic", "a user's bug"), ("x", "ParseIntError", "invalid digit found in string")]
    {
        let expected = Error::MethodError { name: name.into(), message: message.into() };
        assert_eq!(client.call(FAIL, "a", (how.into(),)).await, Err(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn m3_a_turn_may_read_but_not_call() {
    let (_cluster, _test, client) = start().await;
    assert_eq!(client.call(NEST, "a", ()).await.as_deref(), Ok("NESTED_TURN"));
}

#[tokio::test(start_paused = true)]
async fn m3_a_leaving_shard_admits_only_the_calls_of_requests_that_hold_one() {
    let (cluster, _test, client) = start().await;
    let (own, lease) = (client.clone(), cluster.shards().enter_shard(0).unwrap().lease().clone());
    let handler = async move || {
        lease.ending().await;
        sleep(MOMENT).await;
        own.call(ADD, "a", (1,)).await.map(drop)
    };
    let routes = axum::Router::new().route("/{key}", axum::routing::get(handler));
    let routes = routes.layer(cluster.shards().layer().key_from("path:/{key}").unwrap());
    let entered = tokio::spawn(routes.oneshot(http::Request::get("/a").body(Body::empty()).unwrap()));
    sleep(MOMENT).await;

    let (_, other) = tokio::join!(cluster.revoke(0), client.call(ADD, "a", (10,)).timeout(4 * MOMENT).into_future());

    assert_eq!((entered.await.unwrap().unwrap().status().as_u16(), other.unwrap_err().code()), (200, "UNREACHABLE"));
    cluster.assign(0).await.unwrap();
    assert_eq!(client.at(COUNTS, "a").read().await, Ok(1));
}

#[tokio::test]
async fn m4_the_reserved_path_needs_a_proof_and_enters_no_shard() {
    let (cluster, test, _) = start().await;
    cluster.revoke(0).await;
    let routes = axum::Router::new().fallback(async || "the application").layer(test.store().layer());
    let shards = cluster.shards().layer().patience(Duration::ZERO);
    let routes = routes.layer(shards.key(|head| head.headers.contains_key(PROOF).then(|| "a".to_owned())));
    for (path, proof, bytes, status) in [
        ("/", None, 0, 200),
        (CALL_PATH, None, 0, 403),
        (CALL_PATH, Some("AAAA"), 0, 403),
        (CALL_PATH, Some("AAAA"), 5 << 20, 413),
    ] {
        let request = proof.into_iter().fold(http::Request::post(path), |it, proof| it.header(PROOF, proof));
        let answer = routes.clone().oneshot(request.body(Body::from(vec![b' '; bytes])).unwrap()).await;
        assert_eq!(answer.unwrap().status(), status, "{path} {proof:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn m5_plain_methods_share_a_commit_and_one_that_fails_leaves_nothing() {
    let (cluster, test, client) = start().await;
    let object = client.at(COUNTS, "a");
    let calls =
        [("add", json!(1)), ("say", json!("x")), ("fail", json!("panic")), ("add", json!(2)), ("say", json!("y"))];
    let results = queued(&test, calls.map(|(method, argument)| object.call(method, &[argument]))).await;
    let results = Vec::from_iter(results.into_iter().map(|it| it.ok()?.as_u64()));
    assert_eq!((results, commits(&cluster)), (vec![Some(1), Some(1), None, Some(3), Some(2)], 1));
    assert_eq!(object.log("chat").page(Page::first(9)).await, Ok(vec![(1, 'x'), (2, 'y')]));
}

#[tokio::test(start_paused = true)]
async fn m6_a_long_page_takes_one_read_and_a_second_only_if_its_entries_are_large() {
    let (_cluster, test, client) = start().await;
    for (key, entry_bytes, reads) in [("small", 200, 1), ("large", 1000, 2)] {
        client.call(SAY, key, ("x".repeat(entry_bytes), Some(1000))).await.unwrap();
        let reads_before = test.rows.pages_read();

        let page = client.at(COUNTS, key).log::<String>("chat").page(Page::last(1000)).await.unwrap();

        assert_eq!(page.len(), 1000, "{key}");
        assert_eq!(test.rows.pages_read() - reads_before, reads, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn m5_a_shared_commit_ends_at_a_delete_and_before_a_limit() {
    let (cluster, test, client) = start().await;
    let say = |times| client.call(SAY, "a", ("x".into(), Some(times))).into_future();
    let calls =
        [say(6000), say(6000), client.call(DELETE, "a", ()).into_future().map(|it| it.map(|()| 0)).boxed(), say(1)];
    assert_eq!(queued(&test, calls).await, [Ok(6000), Ok(12_000), Ok(0), Ok(1)]);
    test.deliver().await;
    assert_eq!((client.at(COUNTS, "deleted").read().await, commits(&cluster)), (Ok(1), 4));
}

#[tokio::test(start_paused = true)]
async fn m5_m9_a_shared_commit_that_is_refused_fails_only_the_method_that_caused_it() {
    let (_cluster, test, client) = start().await;
    let _receiver_is_busy = {
        let gate = hold(&test, |_| ()).await;
        client.call(PASS, "b", ("a".into(), 1000)).await.unwrap();
        gate
    };
    let (counts, object) = (test.store().kind(COUNTS).unwrap(), client.at(COUNTS, "b"));
    let calls = [("add", vec![json!(1)]), ("pass", vec![json!("a"), json!(1)]), ("add", vec![json!(2)])];
    let calls = join_all(calls.map(|(method, args)| object.call(method, &args).into_future()));
    let busy = counts.open("b", async |_| {
        sleep(MOMENT).await;
        Ok::<_, Error>(())
    });
    let results = Vec::from_iter(tokio::join!(busy, calls).1.into_iter().map(|it| it.map_err(|it| it.code())));
    assert_eq!(results, [Ok(json!(1)), Err("BACKLOG_FULL"), Ok(json!(3))]);
}

#[tokio::test(start_paused = true)]
async fn m7_followers_share_a_request_outlive_a_move_and_are_told_of_a_trim() {
    let (cluster, _test, client) = start().await;
    let (chat, say) = (client.at(COUNTS, "a").log::<String>("chat"), |n| client.call(SAY, "a", ("x".into(), Some(n))));
    say(2).await.unwrap();
    let mut followers = join_all((0..40).map(|_| chat.follow(Start::Last(0)).map(Result::unwrap))).await;
    assert!(timeout(MOMENT, join_all(followers.iter_mut().map(StreamExt::next))).await.is_err());
    assert!(cluster.shards().metrics().contains("leasehold_objects_long_polls 1\n"));

    cluster.lose(0).await;
    sleep(HOUR).await;
    cluster.assign(0).await.unwrap();
    say(1).await.unwrap();
    let seen = join_all(followers.iter_mut().map(|it| it.try_next().map(|it| it.unwrap().unwrap()))).await;
    assert!(seen.iter().all(|it| it.number == 3 && Arc::ptr_eq(&it.value, &seen[0].value)));

    assert!(timeout(MOMENT, followers[0].next()).await.is_err());
    drop(followers);
    sleep(MOMENT).await;
    assert!(cluster.shards().metrics().contains("leasehold_objects_long_polls 0\n"));
    say(2).await.unwrap();
    let after = || chat.follow(Start::After(seen[0].cursor.clone()));
    assert_eq!(after().await.unwrap().try_next().await.unwrap().unwrap().number, 4);
    assert_eq!(client.call(TRIM, "a", (5,)).await, Ok(4));
    assert!(matches!(after().await.err(), Some(Error::CursorLost(CursorLoss::LogTrimmed, _))));
}

#[tokio::test(start_paused = true)]
async fn m7_a_new_follower_gets_nothing_from_an_earlier_life() {
    let (_cluster, _test, client) = start().await;
    let chat = client.at(COUNTS, "a").log::<String>("chat");
    let mut followers = Vec::new();
    for text in ["first life", "second life"] {
        let mut follower = chat.follow(Start::Oldest).await.unwrap();
        client.call(SAY, "a", (text.into(), None)).await.unwrap();
        assert_eq!(*follower.try_next().await.unwrap().unwrap().value, text);
        client.call(DELETE, "a", ()).await.unwrap();
        followers.push(follower);
    }
}

#[tokio::test(start_paused = true)]
async fn m7_a_watcher_outlives_a_move_uses_the_kinds_migration_and_ends_when_the_process_leaves() {
    let (cluster, _test, client) = start().await;
    let negated =
        Kind::<i64>::new("count").options(|| KindOptions::default().migrate(|it| *it = json!(it.as_i64().map(|n| -n))));
    let mut states = client.at(negated, "a").watch().await.unwrap();
    assert_eq!(states.next().await, Some(Ok(0)));
    cluster.revoke(0).await;
    assert!(timeout(HOUR, states.next()).await.is_err());
    cluster.assign(0).await.unwrap();
    client.call(ADD, "a", (2,)).await.unwrap();
    assert_eq!(states.next().await, Some(Ok(-2)));
    cluster.shards().leave().await.unwrap();
    assert_eq!(states.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn m10_a_timer_that_waits_in_the_queue_does_not_begin_once_it_is_cancelled() {
    let ((_cluster, test, _), (began, mut has_begun)) = (super::start::<u32>().await, tokio::sync::mpsc::channel(1));
    let note = move |_: &mut Turn<u32>| Ok(began.try_send(())?);
    test.store().serve(Methods::new().method(TICK, note)).unwrap();
    let counts = test.store().kind(COUNTS).unwrap();
    counts.open("a", async |it| it.schedule(Timer::after(HOUR).name("tick"), TICK, "a", ())).await.unwrap();
    let gate = hold(&test, |count| count.cancel("tick").unwrap()).await;
    assert!(timeout(MOMENT, test.advance(HOUR)).await.is_err());
    drop(gate);
    test.deliver().await;
    assert!(has_begun.try_recv().is_err());
}

#[tokio::test]
#[should_panic(expected = "a message or timer has failed: count \"b\" in shard 0")]
async fn m13_a_message_that_fails_fails_the_test() {
    let (_cluster, test, _) = start().await;
    let counts = test.store().kind(COUNTS).unwrap();
    counts.open("a", async |it| it.send(FAIL, "b", ("x".into(),))).await.unwrap();
    test.deliver().await;
    std::mem::forget(test);
}

#[tokio::test]
async fn m13_a_running_clock_also_stops_at_each_timer() {
    let (_cluster, test, counts) = super::start::<u32>().await;
    let hourly = |count: &mut Turn<u32>| {
        count.state += 1;
        Ok(count.schedule(Timer::after(HOUR), TICK, "a", ())?)
    };
    test.store().serve(Methods::new().method(TICK, hourly)).unwrap();
    test.store().client().call(TICK, "a", ()).await.unwrap();
    test.advance(24 * HOUR + HOUR / 2).await;
    assert_eq!(counts.read("a").await, Ok(25));
}

#[tokio::test]
async fn m12_a_run_has_a_span_for_each_step() {
    let (log, _logging) = super::log_spans();
    let (_cluster, _test, client) = start().await;
    client.call(ADD, "a", (1,)).await.unwrap();
    let (text, name) =
        (std::fs::read_to_string(&log).unwrap(), |span: &serde_json::Value| span["name"].as_str().map(str::to_owned));
    let lines = text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    assert_eq!(
        Vec::from_iter(lines.filter_map(|it| name(&it["span"]))),
        ["load", "wait", "method", "commit", "run", "call"]
    );
    assert!(text.contains("run count.add") && text.contains("call count.add"));
}
