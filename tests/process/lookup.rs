//! `GET /v1/where/KEY` and `GET /v1/presence/NAME` at the processes that serve them.

use crate::processes::{Place, Process, free_address, wait_for};
use crate::replicas::Replica;
use crate::security::credentials;
use serde_json::Value;

pub fn with_ports(mut process: Process, started: &str) -> Replica {
    Replica { grpc: process.logged(started, "grpc"), http: process.logged(started, "http"), process }
}

#[test]
fn gateway_and_manager_name_the_executor_that_answers_for_a_key() {
    let (place, address, path) = (Place::new(), free_address(), "/v1/where/counter/a");
    let gateway = with_ports(place.gateway(&address), "routing");
    let (status, body) = gateway.get(path);
    assert!(status == 503 && body.contains("UNREACHABLE"), "{status} {body}");
    assert_eq!((gateway.get("/livez").0, gateway.get("/readyz").0), (200, 503));

    let manager = with_ports(place.manager_at(&address, &["--set", "lease.profile=lan"]), "serving");
    let _executor = place.executor(&address, "only", &["--set", "lease.profile=lan"]);
    let answer = place.invoke(&address, "counter/a", "increment");
    for asked in [&manager, &gateway] {
        let found = wait_for("an owner", || {
            serde_json::from_str::<Value>(&asked.get(path).1).ok().filter(|found| found["state"] == "owned")
        });
        assert_eq!(found["owner"]["name"], "only");
        assert_eq!((&found["shard"], &found["epoch"]), (&answer["shard"], &answer["epoch"]));
    }
    assert_eq!(gateway.get("/readyz").0, 200);
    assert!(gateway.get("/metrics").1.contains("leasehold_router_"));
}

#[test]
fn g8_presence_survives_a_restart_and_a_gateway_answers_it_while_no_manager_runs() {
    let (place, address, port) = (Place::new(), free_address(), free_address());
    let start = || with_ports(place.manager_at(&address, &["--set=membership.reconnect_grace=10ms"]), "serving");
    let ask = |at: &Replica| serde_json::from_str::<Value>(&at.get("/v1/presence/edge").1).unwrap();
    let shown =
        |at: &Replica, presence: &str| wait_for(presence, || Some(ask(at)).filter(|it| it["presence"] == presence));
    let manager = start();
    let gateway =
        with_ports(credentials::gateway(&place, &address, &[&format!("--set=tunnels.address={port}")]), "routing");
    shown(&gateway, "unknown");
    assert_eq!(gateway.get("/v1/presence/a%20b").0, 400);

    let executor = place.executor(&address, "edge", &[&format!("--set=executor.gateways={port}")]);
    assert_eq!(shown(&manager, "present")["by"], port);
    let status =
        String::from_utf8(credentials::manager_command(&place, "status", &["--manager", &address]).stdout).unwrap();
    assert!(status.contains("member") && status.contains(&format!("present at {port}")), "{status}");

    drop(executor);
    let gone = shown(&gateway, "gone");
    drop(manager);
    let old = wait_for("an old table", || Some(ask(&gateway)).filter(|it| it["table_age_ms"].as_u64() > Some(1100)));
    assert!(old["since_ms"] == gone["since_ms"] && old["for_ms"].as_u64() > Some(1100), "{old}");
    assert_eq!(shown(&start(), "gone")["since_ms"], gone["since_ms"]);
}
