//! Gateways that start while no manager leads.

use crate::processes::{Process, free_address, text, wait_for};
use crate::replicas::{REDIRECT, Replicas};
use crate::security::credentials::{self, JOIN, executor_command, gateway, manager_command};
use leasehold_harness::Postgres;

const STALE: &str = "a stale routing table is used";

#[test]
fn w14_a_gateway_starts_without_a_leader_also_after_each_manager_was_restarted() {
    let mut cluster = Replicas { store: Postgres::start(), place: credentials::place() };
    let addresses = [(); 3].map(|()| free_address());
    let all = addresses.join(",");
    let witnesses = format!("--set=witness.managers={all}");
    // With a demotion time, the first grant would wait until the witnesses have run for that long lease.
    let flags = [REDIRECT, &[JOIN, &witnesses, "--set=witness.lease=60s", "--set=leadership.demotion_time="]].concat();
    let mut managers = addresses.each_ref().map(|address| cluster.begin(address, &flags));
    let _executor = cluster.place.executor(&all, "agents", &[JOIN]);
    let status = || manager_command(&cluster.place, "status --manager", &[&all, JOIN]).status.success();
    let call = |gateway: &mut Process| {
        let address = gateway.logged("routing", "grpc");
        let output = executor_command(&cluster.place, "invoke counter/a increment --gateway", &[&address]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    let finds_no_leader = |manager: &str| {
        let output = manager_command(&cluster.place, "shards --manager", &[manager, JOIN]);
        !output.status.success()
    };
    wait_for("all shards to be served", || status().then_some(()));
    call(&mut gateway(&cluster.place, &all, &[JOIN]));

    cluster.store.stop();
    wait_for("the leadership to end", || finds_no_leader(&all).then_some(()));
    let mut last = None;
    for (manager, address) in managers.iter_mut().zip(&addresses) {
        manager.kill();
        *manager = cluster.begin(address, &flags);
        let mut started = gateway(&cluster.place, address, &[JOIN]);
        started.wait_for_log(STALE);
        call(&mut started);
        last = Some(started);
    }
    credentials::write(&cluster.place, "other", &["the-token-of-another-cluster"]);
    let mut stranger = gateway(&cluster.place, &all, &["--set=cluster.join_token_file=other"]);
    assert_eq!(stranger.ended().code(), Some(77));
    assert!(!stranger.log().contains(STALE));

    cluster.store.start_again();
    last.unwrap().wait_for_log("a manager answers again");
}
