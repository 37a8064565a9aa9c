//! Quotas from end to end: configuration, gateway, executors, application and manager.

use crate::processes::{Process, wait_for};
use crate::quota_kit::{QuotaCluster, RESERVATIONS, wait_out_the_months_end};
use rustix::process::Signal;
use serde_json::json;

const BUDGET: &str = "capacity = 100\nwhen_exhausted = 'reject'";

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

/// Of a burst of 10, uses 4, restarts everything, and returns how many of 20 more calls run.
fn calls_served_after_restarts(end: fn(&mut Process)) -> usize {
    let mut cluster = QuotaCluster::start("3s", "rate = '10/h'\nburst = 10\nwhen_exhausted = 'reject'", 1);
    let serve = |cluster: &QuotaCluster, calls| {
        let (requests, answers) =
            cluster.serve((0..calls).map(|number| cluster.run(&format!("job/{number}"))).collect());
        assert!(answers.iter().all(|(status, _)| [200, 429].contains(status)), "{answers:?}");
        requests
    };
    assert_eq!(serve(&cluster, 4), 4);
    cluster.restart_all(end);
    serve(&cluster, 20)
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
