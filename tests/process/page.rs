//! The routes behind the operator's page, `history` and `watch`. The page itself is tested by `make trial NAME=page`.

use crate::lookup::with_ports;
use crate::processes::{PATIENCE, Place, text, wait_for};
use crate::replicas::{LONG, Replica, Replicas, list};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

const WAN: &[&str] = &["--set=lease.profile=wan"];

fn send(manager: &Replica, request: &str) -> impl Iterator<Item = String> + use<> {
    send_with(manager, request, "authorization: Bearer any")
}

fn send_with(manager: &Replica, request: &str, header: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(&manager.http).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "{request} HTTP/1.1\r\nhost: a\r\n{header}\r\n\r\n").unwrap();
    BufReader::new(stream).lines().map(Result::unwrap)
}

fn wait_for_answer(manager: &Replica, status: u16, part: &str) {
    wait_for(part, || Some(manager.get("/v1/may-restart")).filter(|it| it.0 == status && it.1.contains(part)));
}

#[test]
fn status_text_and_json_begin_with_the_same_sentence() {
    const SENTENCE: &str = "16 of 16 shards are not served: no executor is registered.";
    let place = Place::new();
    let manager = with_ports(place.manager_with(&[]), "serving");
    for status in [text(&place.manager(&["status", "--manager", &manager.grpc]).stdout), manager.get("/").1] {
        assert_eq!(status.lines().next(), Some(SENTENCE));
        assert!(status.contains("restart    no: "), "{status}");
    }
    for path in ["/?format=json", "/v1/status"] {
        assert_eq!(serde_json::from_str::<Value>(&manager.get(path).1).unwrap()["reason"], SENTENCE);
    }
}

#[test]
fn bad_queries_are_named_and_changes_are_off_without_an_admin_token() {
    let place = Place::new();
    let manager = with_ports(place.manager_with(&[]), "serving");
    for (path, named) in
        [("/?format=xml", "format"), ("/v1/explain?shard=16", "0 to 15"), ("/v1/drain-plan", "executor")]
    {
        let (status, body) = manager.get(path);
        assert!(status == 400 && body.contains(named), "{path}: {status} {body}");
    }
    let answer = send(&manager, "POST /v1/drain?executor=a&draining=true&reason=r").next().unwrap();
    assert_eq!(answer, "HTTP/1.1 401 Unauthorized");
}

#[test]
fn viewers_are_bounded_and_without_any_nothing_is_gathered() {
    let place = Place::new();
    let manager = with_ports(place.manager_with(&["--set=limits.connections=400"]), "serving");
    let updates = || manager.metric("leasehold_page_updates_total");
    assert_eq!(updates(), 0.0);
    let mut viewers: Vec<_> = (0..200).map(|_| send(&manager, "GET /v1/events")).collect();
    assert!(viewers.iter_mut().all(|lines| lines.any(|line| line == "event: map")));
    assert!((1.0..200.0).contains(&updates()), "one update serves all");
    assert!(manager.get("/v1/events").1.contains("OVERLOADED"));
    drop(viewers);
    wait_for("no viewer", || (manager.metric("leasehold_page_viewers") == 0.0).then_some(()));
    // The leader confirms its leadership once a second: that is the clock.
    let seconds = || manager.metric("leasehold_leadership_confirmations_total");
    let (before, began) = (updates(), seconds());
    wait_for("two passes", || (seconds() >= began + 2.0).then_some(()));
    assert!(updates() <= before + 1.0);
}

#[test]
fn the_history_and_a_missing_name_survive_a_failover() {
    let cluster = Replicas::new();
    let mut managers = cluster.managers(2, &[LONG, WAN].concat());
    let (place, all) = (&cluster.place, list(&managers));
    let [_a, mut b] = ["a", "b"].map(|name| place.executor(&all, name, WAN));
    wait_for_answer(&managers[0], 200, "yes");
    wait_for_answer(&managers[1], 503, &format!("Its HTTP address is {}.", managers[0].http));
    place.served(&all, 2);
    assert!(place.manager(&["drain", "b", "--wait", "--reason=new disk", "--manager", &all]).status.success());
    wait_for("the metric", || {
        (managers[0].metric("leasehold_not_served_seconds_total{executor=\"b\"}") > 0.0).then_some(())
    });
    wait_for_answer(&managers[0], 503, "a is the only executor that is not drained");
    b.terminate();
    b.ended();
    let history = || text(&place.manager(&["history", "--executor=b", "--since=1h", "--manager", &all]).stdout);
    let before = history();
    let last = before.lines().last().unwrap();
    assert!(last.contains("drained by ") && last.contains(": new disk") && !last.contains("unknown"), "{before}");
    managers[0].process.terminate();
    managers[0].process.ended();
    wait_for_answer(&managers[1], 503, "b left in the last 10 minutes");
    assert_eq!(wait_for("the history", || Some(history()).filter(|it| !it.is_empty())), before);
    assert!(place.manager(&["forget", "b", "--manager", &all]).status.success());
    wait_for_answer(&managers[1], 503, "a is the only executor");
}

#[test]
fn watch_prints_the_sentence_and_each_move() {
    let place = Place::new();
    let mut manager = place.manager_with(WAN);
    let address = manager.address();
    let watch = place
        .begin_as(std::process::Command::new(crate::processes::manager_binary()), &["watch", "--manager", &address]);
    let printed = |part| wait_for(part, || watch.printed().contains(part).then_some(()));
    printed("no executor is registered.");
    let _a = place.executor(&address, "a", WAN);
    printed("shards 0-15: - -> a at epoch 1; had no owner");
    printed("All 16 shards are served.");
}

#[test]
fn explain_takes_any_key_and_shows_the_last_moves_with_their_cause() {
    let place = Place::new();
    let manager = with_ports(place.manager_with(WAN), "serving");
    let mut executor = place.executor(&manager.grpc, "a", WAN);
    place.served(&manager.grpc, 1);
    executor.terminate();
    executor.ended();
    let found: Value = serde_json::from_str(&manager.get("/v1/where/alice").1).unwrap();
    let said = text(&place.manager(&["explain", "alice", "--manager", &manager.grpc]).stdout);
    assert!(said.starts_with(&format!("alice is on shard {}: ", found["shard"])), "{said}");
    assert!(said.contains("had no owner") && said.contains("stopped"), "{said}");
}

#[test]
fn a_standby_passes_the_pages_requests_on_once_and_follows_the_leader() {
    let cluster = Replicas::new();
    let mut managers = cluster.managers(3, &[LONG, WAN].concat());
    let _a = cluster.place.executor(&list(&managers), "a", WAN);
    wait_for("the owner", || managers[2].get("/v1/explain?shard=3").1.contains(r#""name":"a""#).then_some(()));
    assert_eq!(managers[2].get("/v1/drain-plan?executor=a&draining=true"), (200, r#"{"shards":[]}"#.to_owned()));
    assert_eq!(managers[2].get("/v1/explain?shard=16"), managers[0].get("/v1/explain?shard=16"));
    for path in ["/", "/v1/status", "/v1/may-restart"] {
        assert_eq!(managers[2].get(path).0, 503, "{path}");
    }
    let passed_on = "leasehold-forwarded-for: 127.0.0.1:1";
    let mut again = send_with(&managers[2], "GET /v1/explain?shard=3", passed_on);
    assert_eq!(again.next().unwrap(), "HTTP/1.1 503 Service Unavailable");
    let mut again = send_with(&managers[2], "GET /v1/events", passed_on);
    assert!(again.find(|line| line.starts_with("data: ")).unwrap().contains("is a standby"));

    let names = |leader: &Replica| format!(r#""leader":"{}""#, leader.grpc);
    let (first, second) = (names(&managers[0]), names(&managers[1]));
    assert!(send(&managers[2], "GET /v1/events").any(|line| line.contains(&first)));
    managers[0].process.terminate();
    managers[0].process.ended();
    wait_for("the next leader's events", || {
        let head = send(&managers[2], "GET /v1/events").find(|line| line.starts_with("data: ") || line == "0");
        head.filter(|head| head.contains(&second))
    });
    wait_for("no viewer", || managers[1..].iter().all(|it| it.metric("leasehold_page_viewers") == 0.0).then_some(()));
}
