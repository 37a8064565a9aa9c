//! Bodies that come without a length (F10).

use super::world::{Act, SECOND, World, request};
use axum::body::Body;
use futures::channel::mpsc;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use serde_json::Value;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

async fn echoing(buffer_space_mib: Option<u32>) -> World {
    let world = World::new(|settings| settings.buffer_space_mib = buffer_space_mib).await;
    world.host(0).script = vec![Act::Echo];
    world
}

/// A body that comes in parts of 10 KiB, with a `gap` before each.
fn upload(sent: &[u8], gap: Duration) -> Body {
    let parts = Vec::from_iter(sent.chunks(10 * KIB).map(<[u8]>::to_vec));
    Body::from_stream(stream::iter(parts).then(move |part| sleep(gap).map(|()| io::Result::Ok(part))))
}

/// Checks that the service gets all the bytes. Returns whether it was told their number.
async fn gets_length(world: &World, bytes: usize, gap: Duration) -> bool {
    let sent = Vec::from_iter((0..bytes).map(|at| (at % 251) as u8));
    let (head, body) = world.send(request("POST", 0), upload(&sent, gap)).await.into_parts();
    assert!(body.collect().await.unwrap().to_bytes() == sent, "{bytes} bytes: {}", head.status);
    head.headers.get("x-length").inspect(|length| assert_eq!(**length, bytes.to_string())).is_some()
}

async fn refusal(world: &World, body: Body) -> (u16, Value) {
    let (head, body) = world.send(request("POST", 0), body).await.into_parts();
    let problem: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(problem["may_have_run"], false, "{problem}");
    (head.status.as_u16(), problem)
}

#[tokio::test(start_paused = true)]
async fn f10_a_small_body_that_arrives_promptly_gets_a_length_and_any_other_is_streamed() {
    let (world, quick) = (echoing(None).await, SECOND / 100);
    for (bytes, gap, expected) in
        [(0, quick, true), (7, quick, true), (64 * KIB, quick, true), (64 * KIB + 1, quick, false), (7, SECOND, false)]
    {
        assert_eq!(gets_length(&world, bytes, gap).await, expected, "{bytes} bytes, {gap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn f10_buffer_uploads_gives_a_length_to_long_and_slow_bodies_and_frees_their_space() {
    let world = echoing(Some(2)).await;
    for (bytes, gap) in [(7, 4 * SECOND), (64 * KIB + 1, SECOND), (2 * MIB, SECOND), (2 * MIB, Duration::ZERO)] {
        assert!(gets_length(&world, bytes, gap).await, "{bytes} bytes, {gap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn f10_a_caller_that_waits_for_the_answer_before_it_sends_more_gets_it() {
    for (space, first, timeout, within) in
        [(None, 3, "30s", 1), (Some(1), 3, "30s", 6), (Some(1), 200 * KIB, "30s", 6), (Some(1), 3, "2s", 2)]
    {
        let (world, began, (caller, body)) = (echoing(space).await, Instant::now(), mpsc::unbounded());
        let send = |part: &[u8]| caller.unbounded_send(io::Result::Ok(part.to_vec())).unwrap();
        send(&vec![b'a'; first]);
        let request = request("POST", 0).header("leasehold-timeout", timeout);
        let mut answer = world.send(request, Body::from_stream(body)).await;
        assert!(answer.status() == 200 && began.elapsed() < within * SECOND, "{space:?} {first}");
        for (expected, next) in [(vec![b'a'; first], b"b"), (b"b".to_vec(), b"c")] {
            let mut echoed = Vec::new();
            while echoed.len() < expected.len() {
                echoed.extend(answer.frame().await.unwrap().unwrap().into_data().unwrap());
            }
            assert!(echoed == expected, "{space:?} {first}");
            send(next);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_beyond_the_buffer_space_is_refused_and_does_not_run() {
    let world = echoing(Some(1)).await;
    let (status, problem) = refusal(&world, upload(&vec![0; 2 * MIB], Duration::ZERO)).await;
    assert!(status == 413 && problem["detail"].as_str().unwrap().contains("route.buffer_space_mib"), "{problem}");
    let second = sleep(10 * SECOND).then(|()| refusal(&world, upload(&[0; 100 * KIB], Duration::ZERO)));
    let (first, (status, _)) = tokio::join!(gets_length(&world, 200 * KIB, SECOND), second);
    assert_eq!((first, status, world.runs()), (true, 429, [1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_breaks_off_while_it_is_collected_does_not_reach_the_service() {
    let world = echoing(None).await;
    let parts = stream::iter([Ok("a=1"), Err(io::Error::other("gone"))]);
    let (status, problem) = refusal(&world, Body::from_stream(parts)).await;
    assert_eq!((status, problem["field"].as_str(), world.runs()), (400, Some("body"), [0; 3]));
}
