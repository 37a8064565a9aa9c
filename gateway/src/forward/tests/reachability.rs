//! What the gateway tells the leader of its hosts (C3), and calls to a host that has vanished.

use super::world::{Act, LIMIT, SECOND, Server, World, owned_by, owner, request};
use futures::future::join_all;
use http_body_util::BodyExt;
use leasehold_model::reachability::{Finding, Report};
use tokio::time::{sleep, timeout};

async fn probing(first: Server) -> World {
    let world = World::start(|settings| settings.probes_regularly = true);
    world.host(0).server = first;
    sleep(SECOND).await;
    world
}

/// The unreachable hosts of the last report, each with `fails_calls` and `fails_probes`.
fn faults(world: &World) -> Vec<(usize, bool, bool)> {
    let faults = world.leader().reports.last().map(|it| it.unreachable.clone()).unwrap_or_default();
    (0..3).filter_map(|n| faults.get(&owner(n).executor).map(|it| (n, it.fails_calls, it.fails_probes))).collect()
}

fn blames_somebody(report: &Report) -> bool {
    report.unreachable.values().any(|fault| fault.fails_probes)
}

#[tokio::test(start_paused = true)]
async fn c3_a_host_that_fails_its_probes_is_reported_until_it_passes_one() {
    for server in [Server::Nobody, Server::Stranger, Server::AnotherMember, Server::Frozen] {
        let world = probing(Server::Member).await;
        world.host(0).server = server;
        sleep(25 * SECOND).await;
        assert_eq!(faults(&world), [(0, false, true)], "{server:?}");
        world.host(0).server = Server::Member;
        world.leader().reports.clear();
        sleep(5 * SECOND).await;
        assert_eq!(faults(&world), []);
        assert!(world.leader().reports.iter().any(|it| it.findings.contains_key(&owner(0).executor)));
    }
}

#[tokio::test(start_paused = true)]
async fn c3_a_host_without_middleware_is_reachable_and_is_served_also_if_no_leader_hears_reports() {
    for is_old in [false, true] {
        let world = World::start(|settings| settings.probes_regularly = true);
        (world.host(0).server, world.leader().is_old) = (Server::Stranger, is_old);
        assert_eq!(timeout(SECOND / 2, world.ask(request("POST", 0))).await.unwrap().0, 200);
        sleep(30 * SECOND).await;
        assert_eq!(faults(&world), []);
        let reports = &world.leader().reports;
        assert!(reports.iter().any(|it| it.findings.get(&owner(0).executor) == Some(&Finding::Answered)));
        assert!(reports.len() < 35, "{} reports", reports.len());
    }
}

#[tokio::test(start_paused = true)]
async fn c3_a_busy_moment_and_a_slow_shard_are_no_failed_probe() {
    let world = probing(Server::Frozen).await;
    world.host(1).script = vec![Act::Hang];
    sleep(6 * SECOND).await;
    world.host(0).server = Server::Member;
    for _ in 0..10 {
        world.ask(request("POST", 1).header("leasehold-timeout", "3s")).await;
    }
    assert!(world.leader().reports.iter().all(|it| it.unreachable.is_empty()));
}

/// Has host 0 begin an answer that never ends, and reads it in the background.
async fn read_stream(world: &World, act: Act) {
    world.host(0).script = vec![act];
    let response = world.send(request("GET", 0), ().into()).await;
    assert_eq!(response.status(), 200);
    tokio::spawn(response.into_body().collect());
}

#[tokio::test(start_paused = true)]
async fn c3_a_probe_that_times_out_is_excused_while_a_stream_flows() {
    let world = probing(Server::Member).await;
    read_stream(&world, Act::Drip).await;
    world.host(0).server = Server::Busy(60);
    sleep(60 * SECOND).await;
    assert!(world.leader().reports.iter().all(|it| it.unreachable.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn c3_a_stream_that_is_open_and_silent_excuses_no_probe() {
    let world = probing(Server::Member).await;
    read_stream(&world, Act::Stream(1)).await;
    world.host(0).server = Server::Busy(60);
    sleep(25 * SECOND).await;
    assert_eq!(faults(&world), [(0, false, true)]);
}

#[tokio::test(start_paused = true)]
async fn c3_unmarked_bytes_excuse_a_probe_only_of_a_host_that_marks_nothing() {
    for (server, is_blamed) in [(Server::Member, true), (Server::Guarded, false)] {
        let world = probing(server).await;
        read_stream(&world, Act::DripUnmarked).await;
        world.host(0).server = Server::Frozen;
        sleep(25 * SECOND).await;
        assert_eq!(world.leader().reports.iter().any(blames_somebody), is_blamed, "{server:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn c3_a_failed_connect_or_a_stranger_fails_a_probe_although_a_stream_flows() {
    for server in [Server::Nobody, Server::Unresolved, Server::Stranger, Server::AnotherMember] {
        let world = probing(Server::Member).await;
        read_stream(&world, Act::Drip).await;
        world.host(0).server = server;
        sleep(25 * SECOND).await;
        assert_eq!(faults(&world), [(0, false, true)], "{server:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn c3_a_probe_is_excused_while_the_host_identifies_itself_on_the_connections_of_callers() {
    let world = probing(Server::Member).await;
    world.host(0).server = Server::Busy(5);
    world.host(0).script = vec![Act::Hang];
    for _ in 0..28 {
        drop(world.ask(request("POST", 0)));
        sleep(SECOND).await;
    }
    assert!(!world.leader().reports.iter().any(blames_somebody));
}

#[tokio::test(start_paused = true)]
async fn f7_a_request_keeps_its_place_at_a_busy_host_that_gives_its_id_on_another_connection() {
    let world = World::start(|settings| settings.probes_regularly = true);
    world.host(0).server = Server::Busy(2);
    sleep(SECOND).await;
    world.host(0).server = Server::Busy(5);
    assert_eq!(timeout(6 * SECOND, world.ask(request("POST", 0))).await.unwrap().0, 200);
}

#[tokio::test(start_paused = true)]
async fn c3_a_gateway_that_is_cut_off_blames_nobody_also_while_its_network_returns() {
    let world = probing(Server::Member).await;
    (0..3).for_each(|n| world.host(n).server = Server::Nobody);
    sleep(60 * SECOND).await;
    assert!(!world.leader().reports.last().unwrap().reaches_some);
    for n in 0..3 {
        world.host(n).server = Server::Member;
        sleep(SECOND).await;
    }
    sleep(5 * SECOND).await;
    assert!(!world.leader().reports.iter().any(blames_somebody));
}

#[tokio::test(start_paused = true)]
async fn c3_without_regular_probes_failed_calls_are_reported_but_not_one_slow_shard() {
    let world = World::scripted(&[]).await;
    let ask = |shard| world.ask(request("POST", shard).header("leasehold-timeout", "4s"));
    world.reroute(owned_by(1), None);
    (world.host(1).script, world.host(2).server) = (vec![Act::Hang], Server::Nobody);
    for _ in 0..3 {
        ask(1).await;
    }
    assert_eq!(world.leader().reports, []);
    ask(0).await;
    ask(2).await;
    assert_eq!(faults(&world), [(1, true, false), (2, true, false)]);
    world.host(1).script.clear();
    ask(1).await;
    sleep(2 * SECOND).await;
    assert_eq!(faults(&world), [(2, true, false)]);
    sleep(30 * SECOND).await;
    assert_eq!(faults(&world), []);
}

#[tokio::test(start_paused = true)]
async fn f7_a_stranger_does_not_get_a_gateways_first_request() {
    let running = probing(Server::Member).await;
    let new = World::start(|settings| settings.probes_regularly = true);
    new.leader().identified.push(owner(0).executor);
    for world in [new, running] {
        world.host(0).server = Server::Stranger;
        assert_eq!(world.ask(request("POST", 0)).await.1["reason"], "UNREACHABLE");
        assert_eq!(world.runs(), [0, 0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_stuck_on_a_vanished_host_delay_no_others_and_follow_the_table_at_once() {
    // A request that still waits for its connection follows an orderly move too.
    for (server, method, failed) in [(Server::Member, "GET", Some(0)), (Server::Frozen, "POST", None)] {
        let world = probing(Server::Member).await;
        world.host(0).server = server;
        world.host(0).script = vec![Act::Hang];
        let stuck = join_all((0..10 * LIMIT).map(|_| world.ask(request(method, 0))));
        sleep(7 * SECOND).await;
        assert_eq!(timeout(SECOND / 50, world.ask(request("POST", 1))).await.unwrap().0, 200);
        world.reroute(owned_by(1), failed);
        let answers = timeout(SECOND / 50, stuck).await.unwrap();
        assert_eq!(answers.iter().filter(|(status, _)| *status == 200).count(), LIMIT / 4 * 3);
    }
}
