//! `GET /v1/where/KEY` at the processes that serve it.

use crate::processes::{Place, Process, free_address, wait_for};
use crate::replicas::Replica;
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
