//! Managers with standbys while their PostgreSQL is away, full or split in two.

use crate::processes::{Place, text, wait_for};
use crate::replicas::{LONG, REDIRECT, Replicas};
use leasehold_harness::{Postgres, Proxy, Relay};

/// Case 85.
#[test]
fn a_manager_starts_and_keeps_its_ports_open_whatever_postgresql_does_and_then_leads() {
    let mut replicas = Replicas { store: Postgres::start(), place: Place::new() };
    let read_only = replicas.store.replica();
    // Not before the server that is stopped: it would wait for a connection that says nothing.
    let hanging = Proxy::before(read_only.port());
    let start = |replicas: &Replicas<Postgres>, port: u16, cause: &str| {
        let (url, name) = (format!("store.url={}", replicas.store.url_at(port)), format!("cluster.name=c{port}"));
        let manager = replicas.manager(&[REDIRECT, &["--set", &url, "--set", &name]].concat());
        manager.process.wait_for_log(cause);
        wait_for("both ports", || (manager.is_open() && manager.get("/livez").0 == 200).then_some(()));
        manager
    };
    hanging.set(Relay::StopRequests);
    let on_hanging = start(&replicas, hanging.port(), "no answer within");
    let on_read_only = start(&replicas, read_only.port(), "read-only");
    replicas.store.stop();
    let on_stopped = start(&replicas, replicas.store.port(), "Connection refused");
    read_only.promote();
    replicas.store.start_again();
    hanging.set(Relay::Pass);
    for manager in [on_hanging, on_read_only, on_stopped] {
        manager.wait_to_lead();
    }
}

#[test]
fn w10_status_notes_an_asynchronous_replica_and_fails_for_two_writable_servers() {
    let replicas = Replicas { store: Postgres::start(), place: Place::new() };
    let replica = replicas.store.replica();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", replicas.store.port(), replica.port());
    let url = format!("store.url=postgres://leasehold@{hosts}/leasehold");
    let manager = replicas.manager(&[REDIRECT, &["--set", &url, "--set=leadership.demotion_time="]].concat());
    let _executor = replicas.executor(&manager.grpc, "executor-1");
    let says = |part: &str, succeeds: bool| {
        let status = replicas.place.manager(&["status", "--manager", &manager.grpc]);
        (text(&status.stdout).contains(part) && status.status.success() == succeeds).then_some(())
    };
    wait_for("the note", || says("note: PostgreSQL replicates asynchronously", true));
    replica.promote();
    wait_for("the problem", || says("! more than one PostgreSQL server is writable", false));
    manager.process.wait_for_log("a standby again");
}

#[test]
fn a_standby_whose_probe_fails_names_the_leader() {
    let replicas = Replicas { store: Postgres::start(), place: Place::new() };
    let (leader, network) = (replicas.manager(&[REDIRECT, LONG].concat()), Proxy::before(replicas.store.port()));
    leader.wait_to_lead();
    let url = format!("store.url={}", replicas.store.url_at(network.port()));
    let standby = replicas.manager(&[REDIRECT, LONG, &["--set", &url]].concat());
    wait_for("the standby to be ready", || (standby.get("/readyz").0 == 200).then_some(()));
    network.set(Relay::StopRequests);
    let said = wait_for("an answer", || Some(standby.get("/v1/status").1).filter(|it| !it.is_empty()));
    assert!(said.contains(&leader.grpc), "{said}");
}
