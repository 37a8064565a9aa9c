//! Reservations over HTTP, which the leader stores.

use crate::curl::curl;
use crate::library::Named;
use crate::processes::{Place, Process, wait_for};
use crate::quota_kit::{QuotaCluster, RESERVATIONS, exchange};
use crate::replicas::{Replica, Replicas};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::Write;

fn path(reservation: &Value) -> String {
    format!("{RESERVATIONS}/{}", reservation["id"].as_str().unwrap_or_else(|| panic!("{reservation}")))
}

fn send(gateway: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
    exchange(gateway, &format!("{method} {path} HTTP/1.1"), body).unwrap()
}

fn start_gateway(place: &Place, manager: &str) -> (String, Process) {
    let mut gateway = place.gateway(manager);
    (gateway.logged("routing", "http"), gateway)
}

fn define(place: &Place, manager: &str) {
    let set = ["quota", "set", "api", "--concurrency", "3", "--when-exhausted", "reject", "--manager", manager];
    assert!(place.manager(&set).status.success());
}

fn on_etcd(options: &[&str]) -> (Replicas, Replica) {
    let replicas = Replicas::new();
    let manager = replicas.managers(1, options).remove(0);
    define(&replicas.place, &manager.grpc);
    (replicas, manager)
}

#[test]
fn q14_slots_stay_reserved_and_can_be_extended_and_closed_after_every_process_was_killed() {
    let mut cluster = QuotaCluster::start("3s", "concurrency = 3\nlinger = '10m'\nwhen_exhausted = 'reject'", 1);
    let held = [(); 3].map(|()| path(&cluster.send("POST", RESERVATIONS, r#"{"ttl": "10m"}"#).1));
    cluster.restart_all(Process::kill);
    assert_eq!((cluster.send("POST", RESERVATIONS, "").0, cluster.run("job/a").join().unwrap().0), (429, 429));
    assert_eq!(cluster.explain()["reservations"].as_array().unwrap().len(), 3);
    for path in held {
        let (status, extended) = cluster.send("PATCH", &path, r#"{"ttl": "1h"}"#);
        assert!(status == 200 && extended["ttl_ms"].as_u64() > Some(3_000_000), "{extended}");
        assert_eq!([(); 2].map(|()| cluster.send("DELETE", &path, "").0), [204; 2]);
    }
    assert_eq!(cluster.send("POST", RESERVATIONS, r#"{"amount": 3}"#).0, 201);
}

#[test]
fn q14_reservations_work_in_a_cluster_of_library_hosts() {
    let (place, runtime) = (Place::new(), tokio::runtime::Runtime::new().unwrap());
    let mut manager = place.manager_with(&["--set", "lease.duration=30s"]);
    let address = manager.address();
    define(&place, &address);
    let host = leasehold_shards::join(&address).name("h1").start(Named { name: "h1", refuses: None });
    let (host, (gateway, _process)) = (runtime.block_on(host).unwrap(), start_gateway(&place, &address));
    let _slot = runtime.block_on(host.quotas().reserve("api", 1)).unwrap();
    assert_eq!(
        [2, 1].map(|amount| send(&gateway, "POST", RESERVATIONS, &json!({"amount": amount}).to_string()).0),
        [201, 429]
    );
    assert_eq!(runtime.block_on(host.quotas().reserve("api", 1)).unwrap_err().code(), "QUOTA_EXHAUSTED");
}

#[test]
fn a_caller_that_hangs_up_leaves_the_line_and_takes_no_slot() {
    let cluster = QuotaCluster::start("30s", "concurrency = 1", 1);
    let held = path(&cluster.send("POST", RESERVATIONS, "").1);
    let mut caller = std::net::TcpStream::connect(&cluster.gateway_http).unwrap();
    write!(caller, "POST {RESERVATIONS} HTTP/1.1\r\nhost: a\r\nleasehold-timeout: 1h\r\n\r\n").unwrap();
    wait_for("it to wait", || (cluster.explain()["waiting"] == 1).then_some(()));
    drop(caller);
    wait_for("it to leave", || (cluster.explain()["waiting"] == 0).then_some(()));
    assert_eq!((cluster.send("DELETE", &held, "").0, &cluster.explain()["free"]), (204, &json!(1)));
}

#[test]
fn a_gateway_that_stops_refuses_the_callers_that_wait() {
    let cluster = QuotaCluster::start("30s", "concurrency = 1", 1);
    let (address, gateway) = start_gateway(&cluster.place, &cluster.address);
    assert_eq!(send(&address, "POST", RESERVATIONS, "").0, 201);
    let caller = std::thread::spawn(move || send(&address, "POST", RESERVATIONS, ""));
    wait_for("it to wait", || (cluster.explain()["waiting"] == 1).then_some(()));
    gateway.signal(Signal::TERM);
    let (status, problem) = caller.join().unwrap();
    assert_eq!(status, 503, "{problem}");
}

#[test]
fn quota_writes_alone_compact_etcd() {
    let (replicas, manager) = on_etcd(&["--set", "store.compaction_retention_revisions=10"]);
    let (gateway, _process) = start_gateway(&replicas.place, &manager.grpc);
    let _executor = replicas.executor(&manager.grpc, "e1");
    replicas.place.served(&manager.grpc, 1);
    wait_for("a compaction", || {
        let held = path(&send(&gateway, "POST", RESERVATIONS, "").1);
        assert_eq!(send(&gateway, "DELETE", &held, "").0, 204);
        replicas.store.log().contains("compact").then_some(())
    });
}

#[test]
fn an_operator_frees_the_slots_that_linger_after_an_executor() {
    let mut cluster = QuotaCluster::start("3s", "concurrency = 1\nlinger = '1h'", 1);
    let call = cluster.run(&cluster.agent_on("e0"));
    let _holding = cluster.request();
    cluster.executors[0].kill();
    wait_for("the slot to linger", || cluster.explain()["holders"][0]["lingers_ms"].as_u64());
    let free = |executor| {
        let free = ["quota", "free", "api", "--executor", executor, "--json", "--manager", &cluster.address];
        serde_json::from_slice::<Value>(&cluster.place.manager(&free).stdout).unwrap()["freed"].take()
    };
    assert_eq!([free("e1"), free("e0")], [0, 1]);
    assert_eq!(cluster.serve(vec![call]), (1, vec![(200, json!(1))]), "the call is repeated with the freed slot");
}

#[test]
fn a_reservation_ignores_a_query_without_its_fields() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set=quota.api.capacity=10"]);
    let (gateway, _process) = start_gateway(&place, &manager.address());
    let query = "?trace=1&amounts=2&next=ttl&&%ff";

    let (status, open) = curl(&gateway, &format!("{RESERVATIONS}{query}"), &["-d", r#"{"amount": 3}"#]);
    assert!(status == 201 && open["amount"] == 3, "{open}");

    let with_query = format!("{}{query}", path(&open));
    assert_eq!(curl(&gateway, &with_query, &["-X", "PATCH", "-d", r#"{"ttl": "1h"}"#]).0, 200);
    assert_eq!(curl(&gateway, &format!("{with_query}&%75sed=2"), &["-X", "DELETE"]).1["field"], "query");
    assert_eq!(curl(&gateway, &with_query, &["-X", "DELETE"]).0, 204);
}
