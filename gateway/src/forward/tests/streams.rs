//! Slow bodies, and owners that fail under them (F4, F6).

use super::world::{Act, SECOND, World, owned_by, request};
use axum::body::Body;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn f4_the_default_deadline_does_not_run_while_an_upload_moves() {
    let world = World::scripted(&[]).await;
    for (request, gap, status) in [
        (request("PUT", 0), 20, 200),
        (request("PUT", 0), 40, 504),
        (request("PUT", 0).header("leasehold-timeout", "30s"), 20, 504),
    ] {
        let upload = stream::iter(0..5).then(move |_| sleep(gap * SECOND).map(|()| std::io::Result::Ok("part")));
        assert_eq!(world.send(request, Body::from_stream(upload)).await.status(), status);
    }
}

#[tokio::test(start_paused = true)]
async fn f4_a_slow_download_and_a_quiet_stream_are_not_cut() {
    let world = World::scripted(&[Act::Stream(4)]).await;
    let mut body = world.send(request("GET", 0).header("leasehold-timeout", "1s"), ().into()).await.into_body();
    let mut read = 0;
    while read < 4 << 20 {
        let bytes = body.frame().await.unwrap().unwrap().into_data().unwrap().len() as u32;
        sleep(SECOND * bytes / 1000).await;
        read += bytes;
    }
    assert!(timeout(3600 * SECOND, body.frame()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn f6_a_failed_owners_streams_break_and_its_requests_end_as_unknown() {
    let world = World::scripted(&[Act::Stream(0), Act::Hang]).await;
    let mut stream = world.send(request("GET", 0), ().into()).await.into_body();
    let (post, get) = (world.ask(request("POST", 0)), world.ask(request("GET", 0)));
    // The host loses another shard first.
    for route in [owned_by(0), owned_by(1)] {
        sleep(SECOND).await;
        world.reroute(route, Some(0));
    }
    let (frame, post, get) = timeout(SECOND, async { tokio::join!(stream.frame(), post, get) }).await.unwrap();
    assert!(frame.unwrap().is_err());
    assert_eq!((post.0, post.1["may_have_run"].as_bool(), get.0, world.runs()), (504, Some(true), 200, [3, 1, 0]));

    world.host(0).script = vec![Act::Answer(5)];
    world.reroute(owned_by(0), None);
    sleep(SECOND).await;
    assert_eq!((world.ask(request("POST", 0)).await.0, world.runs()[0]), (200, 4), "it serves again");
}

#[tokio::test(start_paused = true)]
async fn f6_after_an_orderly_move_an_answer_under_way_may_finish() {
    let world = World::scripted(&[Act::Answer(5)]).await;
    let answer = world.ask(request("GET", 0));
    sleep(SECOND).await;
    world.reroute(owned_by(1), None);
    assert_eq!((answer.await.0, world.runs()), (200, [1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn an_answer_with_a_thousand_headers_is_passed_on() {
    let answer = World::scripted(&[Act::ManyHeaders]).await.send(request("GET", 0), ().into()).await;
    assert_eq!(answer.headers().get_all("set-cookie").iter().count(), 1000);
}
