//! What is cut looks cut (F5).

use crate::kit::{App, Handle, MINUTE, Page, SECOND, get, post, problem, text, verdict};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use http::StatusCode;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const EVENT: &str = "data: 1\n\n";

/// `count` events, each after `pause`. The body keeps `kept`.
fn trickle(count: usize, pause: Duration, kept: impl Send + 'static) -> Body {
    let next = move |kept| async move {
        sleep(pause).await;
        Some((Ok::<_, Infallible>(EVENT), kept))
    };
    Body::from_stream(stream::unfold(kept, next).take(count))
}

async fn events(count: usize, pause: Duration) -> App {
    let answer =
        move |page: Page| ([("content-type", "text/event-stream; charset=utf-8")], trickle(count, pause, page));
    App::new(move |page| std::future::ready(answer(page).into_response())).await
}

async fn store(page: Page, body: String) {
    page.lock().unwrap().push(body);
}

async fn assert_unknown(answer: Response) {
    assert_eq!(verdict(&answer), (504, None));
    assert_eq!(answer.headers()["leasehold-outcome"], "unknown");
    let problem = problem(answer).await;
    assert!(problem["reason"] == "OUTCOME_UNKNOWN" && problem["may_have_run"] == true, "{problem}");
}

#[tokio::test(start_paused = true)]
async fn the_event_stream_of_a_get_ends_cleanly_and_at_once() {
    for is_lost in [false, true] {
        let app = events(9, MINUTE).await;
        let reading = tokio::spawn(text(app.call(get(&app.path(0))).await));
        sleep(MINUTE + SECOND).await;
        let began = Instant::now();
        if is_lost {
            app.test.lose(0).await
        } else {
            _ = app.hand_over().await
        }
        assert_eq!(reading.await.unwrap().unwrap(), EVENT);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn the_event_stream_of_a_post_finishes_or_breaks_in_time_for_the_flush() {
    for (count, expected) in [(7, (7000, Some(EVENT.repeat(7)))), (8, (7500, None))] {
        let app = events(count, SECOND).await;
        let answer = app.call(post(&app.path(0), ())).await;
        assert_eq!(tokio::join!(app.hand_over(), text(answer)), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_reads_nothing_does_not_cost_the_flush() {
    let app = App::new(async |page: Page| trickle(1, SECOND, page)).await;
    let answer = app.call(get(&app.path(0))).await;
    assert_eq!(app.hand_over().await, 7500);
    assert_eq!(text(answer).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_has_gone_holds_up_nothing() {
    let app = events(9, MINUTE).await;
    drop(app.call(post(&app.path(0), ())).await);
    assert_eq!(app.hand_over().await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_slow_handler_is_cut_in_time_for_the_flush() {
    let app = App::new(async |_page: Page| sleep(MINUTE).await).await;
    // Nobody waits for this upload, so it does not count as stalled.
    let call = app.begin(post(&app.path(0), trickle(1, MINUTE, ()))).await;
    assert_eq!(app.hand_over().await, 7500);
    assert_unknown(call.await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_by_hand_is_not_cut() {
    let handler = async |shards: Handle| {
        let _page = shards.enter_shard(0).unwrap();
        sleep(MINUTE).await;
    };
    let app = App::new(handler).await;
    let call = app.begin(get("/")).await;
    app.test.revoke(0).await;
    assert_eq!(call.await.unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upload_holds_up_a_move_for_a_second_and_its_endpoint_never_begins() {
    let app = App::new(store).await;
    let call = app.begin(post(&app.path(0), trickle(1, MINUTE, ()))).await;
    sleep(MINUTE - 2 * SECOND).await;
    assert_eq!(app.hand_over().await, 1000);
    assert_unknown(call.await.unwrap()).await;
    assert!(app.flushed().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_steady_upload_finishes_during_a_hand_over() {
    let app = App::new(store).await;
    let call = app.begin(post(&app.path(0), trickle(8, SECOND * 9 / 10, ()))).await;
    app.hand_over().await;
    assert_eq!(call.await.unwrap().status(), 200);
    assert_eq!(app.flushed(), [EVENT.repeat(8)]);
}

#[tokio::test(start_paused = true)]
async fn a_handler_does_not_resume_after_a_pause_that_outlasted_the_lease() {
    let handler = async |page: Page| {
        sleep(SECOND).await;
        store(page, "late".into()).await;
    };
    let app = App::new(handler).await;
    let (call, page) = (app.begin(get(&app.path(0))).await, app.test.shards().enter_shard(0).unwrap());
    app.test.freeze();
    assert_unknown(call.await.unwrap()).await;
    assert!(page.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn after_the_lease_a_success_is_withheld_and_a_failure_is_not() {
    let handler = async |page: Page, status: String| {
        page.lease().fenced(9);
        (status.parse::<StatusCode>().unwrap(), "as it was")
    };
    let app = App::new(handler).await;
    assert_unknown(app.call(post(&app.path(0), "200")).await).await;
    let app = App::new(handler).await;
    assert_eq!(text(app.call(post(&app.path(0), "503")).await).await.unwrap(), "as it was");
}

#[tokio::test(start_paused = true)]
async fn bytes_that_were_made_as_the_lease_ended_are_withheld() {
    let handler = async |page: Page| {
        Body::from_stream(stream::iter([Ok::<_, Infallible>("done")]).inspect(move |_| page.lease().fenced(9)))
    };
    let app = App::new(handler).await;
    let answer = app.call(post(&app.path(0), ())).await;
    assert!(answer.into_body().into_data_stream().next().await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_handler_behind_slow_middleware_does_not_begin_after_the_flush_or_the_lease() {
    let slow = async |request: axum::extract::Request, next: axum::middleware::Next| {
        sleep(20 * SECOND).await;
        next.run(request).await
    };
    for is_frozen in [false, true] {
        let mut app = App::new(async || ()).await;
        let (began, mut begun) = tokio::sync::mpsc::channel(1);
        let routes = axum::Router::new().fallback(async move || began.send(()).await.unwrap());
        let layer = app.test.shards().layer().key_from("query:key").unwrap();
        app.routes = routes.layer(axum::middleware::from_fn(slow)).layer(layer);
        let call = app.begin(get(&app.path(0))).await;
        if is_frozen {
            app.test.freeze();
        } else {
            app.hand_over().await;
        }
        assert_eq!(call.await.unwrap().status(), 504);
        sleep(30 * SECOND).await;
        assert!(begun.try_recv().is_err());
    }
}
