//! A series of requests that keeps its connection, as the heartbeats of an attempt do (C3).

use super::world::{Act, SECOND, Server, World, owned_by, request};
use crate::direct::{Direct, KeptConnection, Reuse};
use http_body_util::BodyExt;
use leasehold_rpc::tunnel::Body;
use tokio::time::{sleep, timeout};

/// Makes one attempt for shard 0, which must be answered within a second.
async fn send(direct: &Direct, reuse: Reuse<'_>) {
    let build = || request("POST", 0).body(Body::empty()).unwrap();
    let key = build().headers()["leasehold-key"].to_str().unwrap().to_owned();
    let chosen = direct.course(&key, true).locate().1.unwrap();

    let response = timeout(SECOND, direct.send(&chosen, reuse, || Ok(build()))).await.unwrap().unwrap();
    assert_eq!(response.status(), 200);
    response.into_body().collect().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn c3_a_kept_connection_waits_behind_no_new_one_and_no_other_request_takes_it() {
    let world = World::scripted(&[]).await;
    let direct = world.direct().await;
    let kept = KeptConnection::default();
    send(&direct, Reuse::Kept(&kept)).await;
    send(&direct, Reuse::Pooled).await;
    assert_eq!(world.host(0).connections, 2);

    world.host(0).server = Server::Busy(60);
    for pause in [10, 0, 0] {
        sleep(pause * SECOND).await;
        send(&direct, Reuse::Kept(&kept)).await;
    }
    assert_eq!(world.host(0).connections, 2);
}

#[tokio::test(start_paused = true)]
async fn c3_a_kept_connection_that_the_server_closes_is_reopened_within_the_attempt() {
    let world = World::scripted(&[Act::CloseIfReused]).await;
    let direct = world.direct().await;
    let kept = KeptConnection::default();
    for _ in 0..3 {
        send(&direct, Reuse::Kept(&kept)).await;
    }
    assert_eq!(world.host(0).connections, 3);
    assert_eq!(world.runs(), [3, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn c3_a_kept_connection_is_replaced_when_the_key_gets_another_owner() {
    let world = World::scripted(&[]).await;
    let direct = world.direct().await;
    let kept = KeptConnection::default();
    send(&direct, Reuse::Kept(&kept)).await;

    world.reroute(owned_by(1), None);
    sleep(SECOND).await;
    send(&direct, Reuse::Kept(&kept)).await;
    assert_eq!(world.runs(), [1, 1, 0]);
}
