//! What is sent again, and what the caller is told (F1 to F3).

use super::world::{Act, SECOND, Server, World, owned_by, request};
use crate::parts::{Part, in_parts};
use axum::http::Request;
use futures::future::join_all;
use leasehold_model::message::Route;
use rand::prelude::*;
use tokio::time::sleep;

const LOADING: Act = Act::Refuse("HANDOFF_IN_PROGRESS", 0);

#[tokio::test(start_paused = true)]
async fn f1_a_refusal_of_another_shard_is_an_unknown_outcome_and_is_not_repeated() {
    for request in [request("POST", 0), request("GET", 0), request("PUT", 0).header("idempotency-key", "a")] {
        let world = World::scripted(&[LOADING, Act::RefuseAnotherShard]).await;
        let (status, problem) = world.ask(request).await;
        assert_eq!((status, problem["may_have_run"].as_bool(), world.runs()), (504, Some(true), [1, 0, 0]));
    }
}

#[tokio::test(start_paused = true)]
async fn f2_an_unknown_outcome_gets_one_more_try_and_refusals_do_not_use_it_up() {
    for unknown in [Act::Crash, Act::Withhold] {
        for (request, runs) in
            [(request("POST", 0), 1), (request("GET", 0), 2), (request("POST", 0).header("idempotency-key", "a"), 2)]
        {
            let world = World::scripted(&[LOADING, unknown, LOADING, LOADING, unknown]).await;
            let (status, problem) = world.ask(request).await;
            assert_eq!((status, problem["may_have_run"].as_bool(), world.runs()[0]), (504, Some(true), runs));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a3_a_repeat_is_marked_if_it_may_have_run_and_may_write() {
    for (method, first, is_marked) in
        [("POST", Act::Crash, true), ("PUT", Act::Withhold, true), ("POST", LOADING, false), ("GET", Act::Crash, false)]
    {
        let world = World::scripted(&[first, Act::Mirror]).await;
        let answer = world.send(request(method, 0).header("idempotency-key", "a"), Vec::new().into()).await;
        assert_eq!((answer.status().as_u16(), answer.headers().contains_key("leasehold-repeat")), (200, is_marked));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_from_the_middleware_is_not_blamed_on_a_lost_shard_alone() {
    let world = World::scripted(&[Act::Withhold]).await;
    let (_, problem) = world.ask(request("POST", 0)).await;
    let why = problem["why"].as_str().unwrap();
    assert!(why.contains("lost the shard") && why.contains("a call or commit of its handler"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn f2_closed_pooled_connections_do_not_use_up_the_one_more_try() {
    let world = World::scripted(&[Act::Answer(1)]).await;
    join_all((0..5).map(|_| world.ask(request("GET", 0)))).await;
    world.host(0).script = vec![Act::CloseIfReused];
    assert_eq!((world.ask(request("GET", 0)).await.0, world.runs()[0]), (200, 6));
}

#[tokio::test(start_paused = true)]
async fn f10_a_connection_is_not_used_again_after_an_answer_of_500() {
    let world = World::scripted(&[Act::Raise, Act::Answer(0)]).await;
    let (status, body) = world.ask(request("POST", 0)).await;
    assert_eq!((status, body["raised"].as_bool()), (500, Some(true)));
    sleep(SECOND / 10).await;
    assert_eq!(world.ask(request("POST", 0)).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn f3_a_request_that_was_only_refused_ends_with_that_refusal_and_its_cause() {
    let ends_with = async |world: World, reason: &str, cause: &str| {
        let (status, problem) = world.ask(request("POST", 0).header("leasehold-timeout", "7s")).await;
        assert!(status == 503 && problem["reason"] == reason && problem["may_have_run"] == false, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    };
    for patience in [0, 2] {
        let world = World::scripted(&[Act::Refuse("HANDOFF_IN_PROGRESS", patience)]).await;
        ends_with(world, "HANDOFF_IN_PROGRESS", "its owner says: it is loading").await;
    }
    let world = World::scripted(&[Act::Refuse("SHARDING_NOT_READY", 0)]).await;
    world.lose_leader();
    ends_with(world, "SHARDING_NOT_READY", "no leader").await;
    let world = World::scripted(&[]).await;
    world.host(0).server = Server::Nobody;
    ends_with(world, "UNREACHABLE", "no connection to the executor").await;
}

#[tokio::test(start_paused = true)]
async fn f3_a_new_owner_is_tried_even_when_there_is_no_time_for_another_slow_refusal() {
    let world = World::scripted(&[Act::Refuse("HANDOFF_IN_PROGRESS", 2)]).await;
    let answer = world.ask(request("POST", 0).header("leasehold-timeout", "4s"));
    sleep(3 * SECOND).await;
    world.reroute(owned_by(1), None);
    assert_eq!(answer.await.0, 200);
}

/// Sends one random request through random faults. Returns what the caller was told of `may_have_run`, and the runs.
async fn random_request(seed: u64) -> (Option<bool>, usize) {
    use Act::{Answer, CloseIfReused, Crash, Hang, NoShard, Refuse, RefuseAnotherShard, Withhold};
    let rng = &mut StdRng::seed_from_u64(seed);
    let world = World::new(|settings| settings.probes_regularly = rng.random()).await;
    join_all((0..3).map(|shard| world.ask(request("GET", shard)))).await;
    let (refusals, others) = (
        [LOADING, Refuse("WRONG_OWNER", 1), Refuse("SHARDING_NOT_READY", 2), NoShard],
        [Answer(0), Answer(3), RefuseAnotherShard, Withhold, Crash, Hang, CloseIfReused],
    );
    for number in 0..3 {
        let mut host = world.host(number);
        let mut act = || *if rng.random_bool(0.6) { &refusals[..] } else { &others[..] }.choose(rng).unwrap();
        (host.runs, host.script) = (0, vec![act(), act(), act()]);
    }
    let (method, has_key) = (*["GET", "POST", "DELETE"].choose(rng).unwrap(), rng.random_bool(0.3));
    let mut request = if rng.random_bool(0.8) { request(method, 0) } else { Request::builder().method(method) };
    request = request.header("leasehold-timeout", format!("{}ms", rng.random_range(1..12_000)));
    request = if has_key { request.header("idempotency-key", "a") } else { request };
    let body = vec![0; *[0, 10, 100_000].choose(rng).unwrap()];
    let faults = async {
        for _ in 0..6 {
            let (host, other) = (rng.random_range(0..3), owned_by(rng.random_range(0..3)));
            world.host(host).server = *[Server::Member, Server::Nobody, Server::AnotherMember].choose(rng).unwrap();
            sleep(SECOND.mul_f64(rng.random_range(0.0..2.0))).await;
            let route = [other.clone(), other, Route::Unassigned, Route::Releasing(0)].choose(rng).unwrap().clone();
            world.reroute(route, rng.random_bool(0.5).then_some(host));
        }
    };
    let answer = async {
        let body = world.send(request, body.into()).await.into_body();
        axum::body::to_bytes(axum::body::Body::new(body), 4096).await.unwrap()
    };
    let ((), answer) = tokio::join!(faults, answer);
    // Whatever is still on its way arrives.
    sleep(60 * SECOND).await;
    let runs = world.runs().iter().sum();
    assert!(runs <= 1 + usize::from(method == "GET" || has_key), "seed {seed}: a {method} ran {runs} times");
    (serde_json::from_slice::<serde_json::Value>(&answer).ok().map(|it| it["may_have_run"].as_bool().unwrap()), runs)
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn may_have_run_false_is_never_wrong_for_a_forwarded_request(part: Part) {
    let mut seen = std::collections::BTreeSet::new();
    for seed in part.of(0..1000) {
        let (may_have_run, runs) = random_request(seed).await;
        assert!(may_have_run != Some(false) || runs == 0, "seed {seed}: it ran {runs} times");
        assert!(may_have_run.is_some() || runs > 0, "seed {seed}: an answer without a run");
        seen.insert((may_have_run, runs));
    }
    let wanted = [(Some(false), 0), (Some(true), 1), (Some(true), 2), (None, 1), (None, 2)];
    assert!(wanted.iter().all(|end| seen.contains(end)), "the faults reached only {seen:?}");
}
in_parts!(may_have_run_false_is_never_wrong_for_a_forwarded_request: a b c);
