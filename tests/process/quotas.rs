//! Quotas from end to end: configuration, gateway, executors, application and manager.

use crate::processes::{Process, wait_for};
use crate::quota_kit::{QuotaCluster, RESERVATIONS, wait_out_the_months_end};
use rustix::process::Signal;
use serde_json::json;

const BUDGET: &str = "capacity = 100\nwhen_exhausted = 'reject'";
/// So slow that no token is added during a test.
const BURST_OF_TEN: &str = "rate = '10/h'\nburst = 10\nwhen_exhausted = 'reject'";

/// The free slots, and those that executors and callers hold.
fn slots(cluster: &QuotaCluster) -> (u64, u64) {
    let shown = cluster.explain();
    (shown["free"].as_u64().unwrap(), shown["held"].as_u64().unwrap())
}

/// Case 49
#[test]
fn the_slot_of_a_killed_executor_comes_back_with_or_without_a_waiter() {
    let mut cluster = QuotaCluster::start("3s", "concurrency = 1", 1);
    let (first, second) = (cluster.agent_on("e0"), cluster.agent_on("e1"));
    cluster.run(&first);
    let _holding = cluster.request();
    cluster.run(&second);
    cluster.executors[0].kill();
    let next = cluster.request();
    let registered = cluster.place.status(&cluster.address).unwrap()["executors"].to_string();
    assert!(next.line.contains(&second) && !registered.contains("\"e0\""), "{} {registered}", next.line);

    cluster.executors[1].kill();
    cluster.place.served_by_nobody(&cluster.address);
    assert_eq!(slots(&cluster), (1, 0), "the commit that removes the executor frees its slot");
}

/// Case 50. `LEASEHOLD_ROUNDS=20` runs it at full size.
#[test]
fn a_frozen_holder_neither_frees_nor_uses_its_old_slot_when_it_wakes() {
    let cluster = QuotaCluster::start("3s", "concurrency = 1", 1);
    for _ in 0..std::env::var("LEASEHOLD_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap()) {
        let agent = cluster.agent_on("e0");
        let mut calls = vec![cluster.run(&agent)];
        let old = cluster.request();
        calls.extend([cluster.run(&agent), cluster.run(&cluster.agent_on("e1"))]);
        cluster.executors[0].signal(Signal::STOP);
        // A reservation holds the slot from here on: unlike a call, it is not cancelled when shards move back.
        let reserving = cluster.begin("POST", RESERVATIONS, "");
        let (status, reservation) = cluster.serve(vec![reserving]).1.remove(0);
        assert_eq!(status, 201, "{reservation}");
        cluster.executors[0].signal(Signal::CONT);
        old.answer(r#"{"answer": 1}"#);
        cluster.place.served(&cluster.address, 2);
        calls.push(cluster.run(&cluster.agent_on("e0")));
        wait_for("e0 to ask for the slot", || {
            assert!(cluster.try_request().is_none(), "a request began while the slot was taken");
            let holders = cluster.explain()["holders"].take();
            holders.as_array()?.iter().any(|holder| holder["name"] == "e0" && holder["waiting"] != 0).then_some(())
        });
        assert_eq!(slots(&cluster), (0, 1));
        let path = format!("{RESERVATIONS}/{}", reservation["id"].as_str().unwrap());
        assert_eq!(cluster.send("DELETE", &path, "").0, 204);
        assert!(cluster.serve(calls).1.iter().all(|(status, _)| *status == 200));
    }
}

/// Case 51
#[test]
fn concurrent_calls_cannot_overdraw_a_budget_and_its_rest_stays_available() {
    let cluster = QuotaCluster::start("30s", BUDGET, 30);
    let agents =
        (100..118).map(|number| format!("job/{number}")).chain(["e0", "e1"].map(|name| cluster.agent_on(name)));
    let (requests, mut answers) = cluster.serve(agents.map(|agent| cluster.run(&agent)).collect());
    answers.retain(|(status, _)| *status != 200);
    assert_eq!((requests, answers.len()), (3, 17));
    for (status, problem) in answers {
        let said = json!([status, problem["reason"], problem["used"], problem["limit"]]);
        assert_eq!(said, json!([429, "QUOTA_EXHAUSTED", "90", "100"]));
    }
    assert_eq!(cluster.send("POST", RESERVATIONS, r#"{"amount": 10}"#).0, 201);
    assert_eq!(cluster.send("POST", RESERVATIONS, "").0, 429);
}

/// Makes `calls` calls at once, and returns how many reached the application. The quota must have refused the others.
fn calls_served<M>(cluster: &QuotaCluster<M>, calls: usize) -> usize {
    let (requests, answers) = cluster.serve((0..calls).map(|number| cluster.run(&format!("job/{number}"))).collect());
    assert!(answers.iter().all(|(status, _)| [200, 429].contains(status)), "{answers:?}");
    requests
}

/// Of a burst of 10, uses 4, restarts everything, and returns how many of 20 more calls run.
fn calls_served_after_restarts(end: fn(&mut Process)) -> usize {
    let mut cluster = QuotaCluster::start("3s", BURST_OF_TEN, 1);
    assert_eq!(calls_served(&cluster, 4), 4);
    cluster.restart_all(end);
    calls_served(&cluster, 20)
}

/// Case 52
#[test]
fn restarting_every_process_gives_no_fresh_burst() {
    let killed = std::thread::spawn(|| calls_served_after_restarts(Process::kill));
    let stopped = calls_served_after_restarts(|process| {
        process.terminate();
        assert!(process.ended().success());
    });
    let killed = killed.join().unwrap();
    assert!((1..=6).contains(&stopped) && killed <= 6, "{stopped} after SIGTERM, {killed} after SIGKILL");
}

/// Uses 4 of the 10 calls that the quota allows, and kills the leader. Waits until `at_least` more calls have run, and returns
/// how many the quota allowed after the kill.
fn calls_served_after_the_leader_is_killed(quota: &str, amount: u64, at_least: usize) -> usize {
    let mut cluster = QuotaCluster::start_on_etcd(quota, amount);
    // A crash also loses the tokens that are on their way to an executor or back. With one call at a time, that is one at most.
    for _ in 0..4 {
        assert_eq!(calls_served(&cluster, 1), 1);
    }

    // These calls begin while nobody leads.
    cluster.manager.kill_leader();
    let mut served = calls_served(&cluster, 3);

    // A call can be refused while the other executor still holds the rest.
    cluster.manager.wait_for_leader();
    wait_for("the rest of the quota to be served", || {
        served += calls_served(&cluster, 20);
        (served >= at_least).then_some(())
    });

    served + calls_served(&cluster, 20)
}

#[test]
fn killing_the_leader_on_etcd_neither_refills_nor_loses_a_budget() {
    assert_eq!(calls_served_after_the_leader_is_killed(BUDGET, 10, 6), 6);
}

#[test]
fn killing_the_leader_on_etcd_gives_no_fresh_burst() {
    // A crash loses about a tenth of the burst, so fewer than 6 calls may be left.
    let served = calls_served_after_the_leader_is_killed(BURST_OF_TEN, 1, 4);
    assert!(served <= 6, "{served} calls ran after the first 4, with a burst of 10");
}

#[test]
fn killing_the_leader_on_etcd_frees_no_slot_that_is_in_use() {
    let mut cluster = QuotaCluster::start_on_etcd("concurrency = 2\nwhen_exhausted = 'reject'", 1);
    let first = cluster.agent_on("e0");
    let second = cluster.agent_on("e1");

    // A reservation holds one slot, and a running call holds the other.
    let (status, reservation) = cluster.send("POST", RESERVATIONS, r#"{"ttl": "10m"}"#);
    assert_eq!(status, 201, "{reservation}");
    let running = cluster.run(&first);
    let request = cluster.request();

    cluster.manager.kill_leader();
    let (requests, answers) = cluster.serve(vec![cluster.run(&second), cluster.begin("POST", RESERVATIONS, "")]);
    assert_eq!(requests, 0, "a call began while both slots were taken");
    assert!(answers.iter().all(|(status, _)| *status == 429), "{answers:?}");

    // The new leader gives the slot of the call to the other executor, and knows the reservation.
    request.answer(r#"{"answer": 1}"#);
    assert_eq!(running.join().unwrap().0, 200);
    wait_for("a call on the other executor to be served", || {
        let (_, answers) = cluster.serve(vec![cluster.run(&second)]);
        (answers[0].0 == 200).then_some(())
    });

    let path = format!("{RESERVATIONS}/{}", reservation["id"].as_str().unwrap());
    assert_eq!(cluster.send("PATCH", &path, r#"{"ttl": "1h"}"#).0, 200);
}

#[test]
fn an_application_is_told_what_is_reserved_and_charged_what_it_used() {
    let cluster = QuotaCluster::start("30s", BUDGET, 30);
    let (call, request) = (cluster.run("job/a"), cluster.request());
    assert_eq!(request.question["reserved"], json!({"api": 30}));
    request.answer(r#"{"answer": 1, "entries": [], "used": {"api": 7}}"#);
    assert_eq!(call.join().unwrap().0, 200);
    let statuses = [94, 93].map(|amount| cluster.send("POST", RESERVATIONS, &json!({"amount": amount}).to_string()).0);
    assert_eq!(statuses, [429, 201]);
}

#[test]
fn q9_calls_that_use_ten_times_what_they_reserve_stop_at_the_budget_also_over_restarts() {
    let mut cluster = QuotaCluster::start("3s", "capacity = 5000\nwhen_exhausted = 'reject'", 100);
    for number in 1..=5 {
        let call = cluster.run(&format!("job/{number}"));
        cluster.request().answer(r#"{"answer": 1, "used": {"api": 1000}}"#);
        assert_eq!(call.join().unwrap().0, 200);
        wait_for("the use to be shown", || (cluster.explain()["spent"] == number * 1000).then_some(()));
        if number == 3 {
            cluster.restart_all(Process::kill);
        }
    }
    let (requests, answers) = cluster.serve((6..16).map(|number| cluster.run(&format!("job/{number}"))).collect());
    assert_eq!(requests, 0);
    assert!(
        answers.iter().all(|(status, problem)| *status == 429 && problem.get("retry_after_ms").is_none()),
        "{answers:?}"
    );
}

#[test]
fn q12_a_call_is_told_to_try_soon_while_a_monthly_budget_is_only_reserved() {
    wait_out_the_months_end();
    let cluster = QuotaCluster::start("30s", &format!("{BUDGET}\nrenews = 'monthly'"), 60);
    let (running, request) = (cluster.run("job/a"), cluster.request());
    assert_eq!(cluster.run("job/b").join().unwrap().1["retry_after_ms"], 1000);
    request.answer(r#"{"answer": 1}"#);
    assert_eq!(running.join().unwrap().0, 200);
    wait_for("the month's end to be named", || {
        (cluster.run("job/b").join().unwrap().1["retry_after_ms"] != 1000).then_some(())
    });
}

#[test]
fn a_call_above_the_default_burst_is_told_to_set_burst() {
    let (status, problem) = QuotaCluster::start("30s", "rate = '600/min'", 11).run("job/a").join().unwrap();
    assert!(status == 400 && problem["detail"].as_str().unwrap().contains("`burst`"), "{problem}");
}
