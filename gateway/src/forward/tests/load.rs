//! Hosts that are limited, full or overloaded, and hosts whose requests hang (B1, B3, B4).

use super::world::{Act, SECOND, Server, World, owned_by, owner, request};
use crate::UnitLinks;
use futures::future::join_all;
use http_body_util::BodyExt;
use leasehold_model::Address;
use leasehold_model::reachability::{Cause, Fault, Finding};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const MS: Duration = Duration::from_millis(1);

async fn probing() -> World {
    World::new(|settings| settings.probes_regularly = true).await
}

fn fault(world: &World) -> Option<Fault> {
    world.leader().reports.last().unwrap().unreachable.get(&owner(0).executor).cloned()
}

#[tokio::test(start_paused = true)]
async fn b1_a_429_passes_every_probe_and_the_request_is_sent() {
    let world = probing().await;
    world.host(0).server = Server::RefusesProbes(429);
    for _ in 0..5 {
        sleep(8 * SECOND).await;
        assert_eq!(timeout(MS, world.ask(request("POST", 0))).await.unwrap().0, 200);
    }
    assert!(world.leader().reports.iter().all(|it| it.unreachable.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn b1_after_a_503_the_connection_gets_no_request_and_the_gateway_does_not_vote() {
    let world = probing().await;
    world.host(0).server = Server::RefusesProbes(503);
    assert_eq!(world.ask(request("POST", 0)).await.1["may_have_run"], false);
    assert_eq!(world.runs(), [0; 3]);
    assert!(matches!(fault(&world), Some(Fault { cause: Cause::Full, fails_calls: true, fails_probes: false, .. })));

    let last_finding =
        || world.leader().reports.iter().rev().find_map(|it| it.findings.get(&owner(0).executor).copied());
    assert_eq!(last_finding(), Some(Finding::Skipped));

    world.host(0).server = Server::Member;
    sleep(12 * SECOND).await;
    assert_eq!((last_finding(), fault(&world)), (Some(Finding::Identified), None));
}

#[tokio::test(start_paused = true)]
async fn b1_a_full_host_whose_streams_flow_is_not_reported() {
    for server in [Server::RefusesProbes(503), Server::RefusesProbes(504), Server::Closes] {
        let world = probing().await;
        world.host(0).script = vec![Act::Drip];
        tokio::spawn(world.send(request("GET", 0), ().into()).await.into_body().collect());

        world.host(0).server = server;
        for _ in 0..2 {
            assert_eq!(world.ask(request("POST", 0)).await.1["reason"], "UNREACHABLE");
        }
        assert!(world.leader().reports.iter().all(|it| it.unreachable.is_empty()), "{server:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn c3_a_host_that_closes_each_connection_and_sends_nothing_fails_its_probes() {
    let world = probing().await;
    world.host(0).server = Server::Closes;
    sleep(25 * SECOND).await;
    assert!(fault(&world).unwrap().fails_probes);
}

#[tokio::test(start_paused = true)]
async fn b1_case_122_requests_that_hang_are_reported_while_probes_pass() {
    let world = probing().await;
    world.host(0).script = vec![Act::Hang];
    world.set_route(1, owned_by(0));
    for shard in [0, 1] {
        world.ask(request("POST", shard).header("leasehold-timeout", "3s")).await;
    }
    sleep(3 * SECOND).await;
    assert_eq!(fault(&world), None, "these callers have shortened their deadlines");

    let first = world.ask(request("POST", 0));
    sleep(3 * SECOND).await;
    tokio::join!(first, world.ask(request("POST", 1)));

    let probes = world.host(0).probes;
    sleep(25 * SECOND).await;
    assert!(matches!(fault(&world), Some(Fault { cause: Cause::Hanging, fails_calls: true, fails_probes: false, .. })));
    assert!((1..=4).contains(&(world.host(0).probes - probes)), "old failures cause no extra probes");

    world.host(0).script.clear();
    world.ask(request("POST", 0)).await;
    sleep(2 * SECOND).await;
    assert_eq!(fault(&world), None);
}

/// A unit whose own executor is host 0. It notes the hosts that were heard, and those to which calls have failed.
#[derive(Default)]
struct Links(Mutex<BTreeSet<(&'static str, Address)>>);

impl UnitLinks for Links {
    fn is_aside(&self) -> bool {
        false
    }

    fn is_of_other_unit(&self, address: &Address) -> bool {
        *address != owner(0).address
    }

    fn heard(&self, address: &Address) {
        self.0.lock().unwrap().insert(("heard", address.clone()));
    }

    fn call_failed(&self, address: &Address) {
        self.0.lock().unwrap().insert(("failed", address.clone()));
    }
}

#[tokio::test(start_paused = true)]
async fn b3_a_units_gateway_probes_the_executors_of_other_units_only_when_they_are_new_or_calls_fail() {
    let links = Arc::new(Links::default());
    let world = World::linked_unit(Some(links.clone()), |settings| settings.probes_regularly = true).await;
    sleep(60 * SECOND).await;
    assert!(world.host(0).probes > 5);
    assert_eq!((world.host(1).probes, world.host(2).probes), (1, 1));

    links.0.lock().unwrap().clear();
    world.host(2).server = Server::Frozen;
    world.ask(request("POST", 1)).await;
    drop(world.ask(request("POST", 2)));
    sleep(15 * SECOND).await;

    let told = links.0.lock().unwrap().clone();
    assert!(told.contains(&("heard", owner(1).address)) && told.contains(&("failed", owner(2).address)), "{told:?}");
    assert!(!told.contains(&("heard", owner(2).address)) && !told.contains(&("failed", owner(1).address)), "{told:?}");
    assert!(world.leader().reports.last().unwrap().unreachable[&owner(2).executor].fails_probes);
}

#[tokio::test(start_paused = true)]
async fn b1_a_units_gateway_does_not_report_a_full_server() {
    let world = World::linked_unit(Some(Arc::new(Links::default())), |settings| settings.probes_regularly = true).await;
    world.host(0).server = Server::RefusesProbes(503);
    assert_eq!(world.ask(request("POST", 0)).await.1["reason"], "UNREACHABLE");
    assert!(world.leader().reports.iter().all(|it| it.unreachable.is_empty()));
}

/// A host that does one thing at a time, and needs `cost` for a request.
async fn with_one_loop(cost: Duration) -> World {
    let world = World::roomy(|settings| settings.probes_regularly = true).await;
    world.host(0).script = vec![Act::Compute(cost)];
    world
}

/// Sends `rate` requests a second for `seconds`, whose callers leave after `patience`. Returns how many were served.
async fn flood(world: &World, rate: u32, seconds: u32, patience: Duration) -> usize {
    let began = Instant::now();
    let mut callers = Vec::new();
    for number in 0..rate * seconds {
        tokio::time::sleep_until(began + SECOND * number / rate).await;
        let world = world.clone();
        let call = async move { world.send(request("POST", 0), ().into()).await.status() == 200 };
        callers.push(tokio::spawn(timeout(patience, call)));
    }
    join_all(callers).await.into_iter().filter(|served| matches!(served, Ok(Ok(true)))).count()
}

#[tokio::test(start_paused = true)]
async fn b4_a_flooded_host_serves_most_of_its_capacity_and_recovers_at_once() {
    for (cost_ms, times, patience_s) in [(10, 3, 2), (10, 2, 5), (40, 5, 1), (100, 10, 2)] {
        let world = with_one_loop(cost_ms * MS).await;
        let (capacity, patience) = (1000 / cost_ms, patience_s * SECOND);
        let case = format!("{cost_ms} ms, {times} times, {patience_s} s");

        // The host must first finish what it has accepted before the first callers left.
        let (_, served) = tokio::join!(flood(&world, times * capacity, 40, patience), async {
            sleep(40 * SECOND).await;
            flood(&world, times * capacity, 10, patience).await
        });
        assert!(served * 10 >= 8 * 10 * capacity as usize, "{case}: {served}");
        assert!(!world.leader().reports.iter().any(|it| it.unreachable.values().any(|it| it.fails_probes)), "{case}");

        assert_eq!(flood(&world, capacity / 2, 2, patience).await, capacity as usize / 2 * 2, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn b4_a_request_whose_caller_has_left_the_queue_is_not_sent() {
    let world = with_one_loop(100 * MS).await;
    flood(&world, 30, 30, SECOND).await;
    sleep(60 * SECOND).await;
    assert!(world.runs()[0] < 400, "{} of 900 have run, with time for 300", world.runs()[0]);
}

#[tokio::test(start_paused = true)]
async fn b4_a_service_that_is_slow_by_nature_is_not_throttled_after_a_burst_of_cancelled_calls() {
    for probe_ms in [0, 60, 150, 250, 600] {
        let world = World::roomy(|settings| settings.probes_regularly = true).await;
        world.host(0).script = vec![Act::Answer(1)];
        world.host(0).probe_time = probe_ms * MS;

        let (_, _, served) =
            tokio::join!(flood(&world, 100, 1, SECOND / 2), flood(&world, 30, 40, 2 * SECOND), async {
                sleep(40 * SECOND).await;
                flood(&world, 30, 10, 2 * SECOND).await
            });
        assert_eq!(served, 300, "with probes of {probe_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn b4_a_burst_of_patient_callers_is_not_held_back() {
    let world = with_one_loop(20 * MS).await;
    let began = Instant::now();
    let answers = join_all((0..500).map(|_| world.ask(request("POST", 0)))).await;
    assert!(answers.iter().all(|(status, _)| *status == 200));
    assert!(began.elapsed() <= 500 * 22 * MS);
}

#[tokio::test(start_paused = true)]
async fn b4_long_polls_are_no_load_even_if_their_callers_keep_leaving() {
    let world = World::roomy(|settings| settings.probes_regularly = true).await;
    world.host(0).script = vec![Act::Hang];
    flood(&world, 100, 10, 2 * SECOND).await;
    assert_eq!(world.runs()[0], 1000);

    drop(Vec::from_iter((0..1000).map(|_| world.ask(request("POST", 0)))));
    sleep(MS).await;
    assert_eq!(world.runs()[0], 2000);
}
