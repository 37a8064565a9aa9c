//! Who gets a request (F7, F8).

use super::world::{Act, SECOND, Server, World, owned_by, request};
use axum::http::Request;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn f7_a_stranger_at_the_owners_address_gets_no_request() {
    for (server, probes) in
        [Server::Stranger, Server::AnotherMember].into_iter().flat_map(|it| [(it, true), (it, false)])
    {
        let world = World::new(|settings| settings.probes_regularly = probes).await;
        assert_eq!(world.ask(request("POST", 0).header("leasehold-member", "forged")).await.0, 200);
        sleep(5 * SECOND).await;
        world.host(0).server = server;
        let (_, problem) = world.ask(request("POST", 0)).await;
        assert!(problem["reason"] == "UNREACHABLE" && problem["may_have_run"] == false, "{server:?}: {problem}");
        let waiting = world.ask(request("POST", 0));
        sleep(SECOND).await;
        world.reroute(owned_by(1), Some(0));
        assert_eq!((waiting.await.0, world.runs()), (200, [1, 1, 0]));
    }
}

#[tokio::test(start_paused = true)]
async fn f7_a_host_whose_outer_middleware_answers_the_probe_is_still_served() {
    let world = World::start(|settings| settings.probes_regularly = true);
    world.host(0).server = Server::Guarded;
    for _ in 0..3 {
        assert_eq!(world.ask(request("POST", 0)).await.0, 200);
        sleep(5 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn m4_the_path_of_methods_is_refused_however_it_is_written() {
    let world = World::scripted(&[]).await;
    for path in
        ["/.well-known/leasehold-call", "/api/.well-known/leasehold-call?a=1", "/%2Ewell-known/leasehold%2dcall"]
    {
        assert_eq!(world.ask(Request::post(path)).await.0, 404, "{path}");
        assert_eq!(world.ask(Request::post(path).header("leasehold-key", "a")).await.0, 404, "{path}");
    }
    assert_eq!(world.runs(), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn f8_requests_without_a_key_are_spread_and_pass_over_hosts_that_cannot_take_them() {
    let world = World::scripted(&[]).await;
    let send = async || {
        for _ in 0..100 {
            assert_eq!(world.ask(Request::post("/login")).await.0, 200);
        }
        sleep(5 * SECOND).await;
        world.runs()
    };
    let [first, second, third] = send().await;
    assert!(first.min(second).min(third) > 0);
    world.host(0).server = Server::Nobody;
    world.host(1).script = vec![Act::NoShard];
    assert_eq!(send().await, [first, second, third + 100]);
}
