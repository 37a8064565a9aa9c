//! A refusal promises that nothing ran (F1).

use crate::kit::{App, Handle, Page, SECOND, get, text, verdict};
use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, StatusCode};
use leasehold_shards::NotMine;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::sleep;

#[track_caller]
fn assert_ordinary_failure(answer: &Response) {
    assert_eq!(answer.status(), 500);
    for name in ["leasehold-shard", "leasehold-owner", "leasehold-epoch", "retry-after"] {
        assert!(!answer.headers().contains_key(name), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_after_the_layer_has_entered_is_a_failure_but_not_in_the_next_request_of_the_connection() {
    let app = App::new(async |shards: Handle| shards.enter_shard(1).map(drop)).await;
    assert_ordinary_failure(&app.call(get(&app.path(0))).await);
    let (mut connection, mut answers) = (app.connect(), String::new());
    let requests = format!("GET {} HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\nConnection: close\r\n\r\n", app.path(0));
    connection.write_all(requests.as_bytes()).await.unwrap();
    connection.read_to_string(&mut answers).await.unwrap();
    assert!(answers.starts_with("HTTP/1.1 500") && answers.contains("HTTP/1.1 421"), "{answers}");
}

#[tokio::test(start_paused = true)]
async fn a_refusal_after_an_entry_by_hand_is_a_failure_also_on_another_thread() {
    let transfer = |shards: Handle| shards.enter_shard(0).map(drop).and_then(|()| shards.enter_shard(1)).map(drop);
    assert_ordinary_failure(&App::new(async move |shards: Handle| transfer(shards)).await.call(get("/")).await);
    let on_a_thread =
        move |shards: Handle| async move { tokio::task::spawn_blocking(move || transfer(shards)).await.unwrap() };
    assert_ordinary_failure(&App::new(on_a_thread).await.call(get("/")).await);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_after_an_entry_in_a_shared_task_is_a_failure() {
    for (first, expected) in [(0, (500, None)), (1, (421, Some("1")))] {
        let (jobs, mut queue) = tokio::sync::mpsc::channel(1);
        let app = App::new(async move || {
            let (tell, told) = oneshot::channel::<Result<(), NotMine>>();
            jobs.send(tell).await.unwrap();
            told.await.unwrap()
        })
        .await;
        let shards = app.test.shards();
        tokio::spawn(async move {
            let tell = queue.recv().await.unwrap();
            tell.send(shards.enter_shard(first).and_then(|_| shards.enter_shard(1)).map(drop)).unwrap();
        });
        assert_eq!(verdict(&app.call(get("/")).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn what_other_tasks_enter_meanwhile_does_not_turn_a_requests_own_refusal_into_a_failure() {
    let handler = async |shards: Handle| {
        sleep(SECOND).await;
        shards.enter_shard(1).map(drop)
    };
    let app = App::new(handler).await;
    let call = app.begin(get("/")).await;
    assert!(app.test.shards().enter_shard(0).is_ok() && app.test.shards().enter_shard(1).is_err());
    assert_eq!(verdict(&call.await.unwrap()), (421, Some("1")));
}

#[tokio::test(start_paused = true)]
async fn an_expect_that_the_gateway_added_is_hidden_and_the_body_is_still_asked_for() {
    let handler = async |seen: HeaderMap, body: String| {
        format!("{} {} {body}", seen.contains_key("expect"), seen.contains_key("leasehold-expect"))
    };
    let app = App::new(handler).await;
    for (more, expected) in [("Leasehold-Expect: added\r\n", "false false a"), ("", "true false a")] {
        let (mut connection, mut start, mut rest) = (app.connect(), [0; 12], String::new());
        let fields = format!("Expect: 100-continue\r\nContent-Length: 1\r\nConnection: close\r\n{more}");
        connection.write_all(format!("POST {} HTTP/1.1\r\n{fields}\r\n", app.path(0)).as_bytes()).await.unwrap();
        connection.read_exact(&mut start).await.unwrap();
        connection.write_all(b"a").await.unwrap();
        connection.read_to_string(&mut rest).await.unwrap();
        assert!(&start == b"HTTP/1.1 100" && rest.ends_with(expected), "{rest}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_relayed_refusal_is_a_failure_and_an_ordinary_503_stays() {
    let app =
        App::new(async || (StatusCode::SERVICE_UNAVAILABLE, [("leasehold-shard", "0"), ("retry-after", "1")])).await;
    assert_ordinary_failure(&app.call(get(&app.path(0))).await);
    let app = App::new(async || StatusCode::SERVICE_UNAVAILABLE).await;
    assert_eq!(verdict(&app.call(get(&app.path(0))).await), (503, None));
}

#[tokio::test(start_paused = true)]
async fn an_outer_layer_knows_what_an_inner_one_has_entered() {
    let mut app = App::new(async || "ran").await;
    let afterwards = async |shards: Handle, answer: Response| shards.enter_shard(1).map(|_| answer);
    let between = axum::middleware::map_response_with_state(app.test.shards(), afterwards);
    app.routes = app.routes.layer(between).layer(app.test.shards().layer());
    assert_ordinary_failure(&app.call(get(&app.path(0))).await);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_comes_before_100_continue() {
    let app = App::new(async |body: String| body).await;
    for (shard, expected) in [(1, b"HTTP/1.1 421"), (0, b"HTTP/1.1 100")] {
        let (mut connection, mut start) = (app.connect(), [0; 12]);
        let head = format!("POST {} HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n", app.path(shard));
        connection.write_all(head.as_bytes()).await.unwrap();
        connection.read_exact(&mut start).await.unwrap();
        assert_eq!(&start, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_enters_again_during_a_hand_over_only_while_it_holds_an_entry() {
    let handler = async |shards: Handle| {
        let first = shards.enter_shard(0).unwrap();
        drop(shards.enter_shard(0));
        first.lease().ending().await;
        let while_held = shards.enter_shard(0).is_ok();
        drop(first);
        format!("{while_held} {}", shards.enter_shard(0).is_ok())
    };
    let app = App::new(handler).await;
    let (call, of_another) = (app.begin(get("/")).await, app.test.shards().enter_shard(0).unwrap());
    of_another.lease().give_back("enough");
    assert!(app.test.shards().enter_shard(0).is_err());
    assert_eq!(text(call.await.unwrap()).await.unwrap(), "true false");
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_enter_again_after_the_lease() {
    let handler = async |shards: Handle| {
        let _first = shards.enter_shard(0).unwrap();
        sleep(SECOND).await;
        shards.enter_shard(0).is_ok().to_string()
    };
    let app = App::new(handler).await;
    let call = app.begin(get("/")).await;
    app.test.freeze();
    assert_eq!(text(call.await.unwrap()).await.unwrap(), "false");
}

#[tokio::test(start_paused = true)]
async fn a_streamed_body_belongs_to_its_request_and_a_task_of_the_lease_does_not() {
    let handler = async |shards: Handle, page: Page| {
        let (of_task, (tell, told)) = (shards.clone(), oneshot::channel());
        page.lease().give_back("enough");
        page.lease().spawn(async move { tell.send(of_task.enter_shard(0).is_ok()).unwrap() });
        let line = async move { told.await.map(|task| format!("{} {task}", shards.enter_shard(0).is_ok())) };
        Body::from_stream(futures::stream::once(line))
    };
    let app = App::new(handler).await;
    assert_eq!(text(app.call(get(&app.path(0))).await).await.unwrap(), "true false");
}
