//! Witnesses with mutual TLS and tokens, for an agents' executor and a library host. Cuts of the network: `make demo NAME=outage`.

use crate::library::Named;
use crate::processes::{Place, free_address, text, wait_for};
use crate::replicas::{REDIRECT, Replica, Replicas};
use crate::security::credentials::{self, CA, CERT, JOIN, KEY, MEMBER, manager_command};
use leasehold_harness::Postgres;
use leasehold_shards::join;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// Long enough for a busy machine.
const LEASE: Duration = Duration::from_secs(8);
/// The test runs an agent executor beside a library host.
const ANY_SERVICE: &str = "--set=cluster.service=*";

#[test]
fn secured_hosts_keep_their_shards_and_slots_while_the_store_is_down_and_witnesses_restart() {
    let mut cluster = Replicas { store: Postgres::start(), place: credentials::place() };
    let (addresses, runtime) = ([(); 3].map(|()| free_address()), Runtime::new().unwrap());
    let all = addresses.join(",");
    let witnesses = [format!("--set=witness.managers={all}"), format!("--set=witness.lease={LEASE:?}")];
    let flags =
        [REDIRECT, &MEMBER, &[&witnesses[0], &witnesses[1], "--set=quota.jobs.concurrency=1", ANY_SERVICE]].concat();
    let mut managers = addresses.each_ref().map(|address| cluster.begin(address, &flags));
    let (executor, file) = (cluster.place.executor(&all, "agents", &MEMBER), |name| cluster.place.path().join(name));
    let builder = join(&all).name("library").join_token_file(file("join")).tls_ca_file(file("certs/ca.pem"));
    let builder = builder.tls_certificate(file("certs/node.pem"), file("certs/node.key"));
    let host = runtime.block_on(builder.start(Named { name: "library", refuses: None })).unwrap();
    let status = |at: &str| manager_command(&cluster.place, "status --manager", &[at, CA, CERT, KEY, JOIN]);
    let says = |at: &str, part: &str| {
        wait_for(part, || Some(status(at)).filter(|it| (text(&it.stdout) + &text(&it.stderr)).contains(part)))
    };
    let held = || Vec::from_iter(host.held().iter().map(|lease| (lease.shard(), lease.epoch())));
    wait_for("even shares", || (held().len() == 8 && status(&all).status.success()).then_some(()));
    let (before, slot) = (held(), runtime.block_on(host.quotas().reserve("jobs", 1)).unwrap());

    cluster.store.stop();
    managers[0].kill();
    managers[0] = cluster.begin(&addresses[0], &flags);
    for address in &addresses {
        assert!(!says(address, "2 executors are riding through on witnesses").status.success());
    }
    // From here on the majority needs the witness that has never seen the store.
    managers[1].kill();
    says(&addresses[0], &format!("witness {} does not answer this manager", addresses[1]));
    let since = Instant::now();
    wait_for("a whole lease to pass", || (since.elapsed() > LEASE).then_some(()));

    cluster.store.start_again();
    says(&all, &format!("witness {} does not answer the leader", addresses[1]));
    executor.wait_for_log("a leader grants again");
    assert_eq!((held(), slot.is_lost()), (before, false));
    assert!(!executor.log().contains("lease lapsed"), "{}", executor.log());
}

#[test]
fn c7_may_restart_answers_for_a_witness_also_without_a_leader() {
    let mut cluster = Replicas { store: Postgres::start(), place: Place::new() };
    cluster.store.stop();
    let addresses = [(); 3].map(|()| free_address());
    let list = format!("--set=witness.managers={}", addresses.join(","));
    let [mut process, _second, mut third] =
        addresses.each_ref().map(|it| cluster.begin(it, &[REDIRECT, &[&list]].concat()));
    let asked = Replica { grpc: process.address(), http: process.logged("serving", "http"), process };
    let answers = |manager: &str, status: u16, part: &str| {
        let ask = || asked.get(&format!("/v1/may-restart?manager={manager}"));
        wait_for(part, || Some(ask()).filter(|answer| answer.0 == status && answer.1.contains(part)));
    };
    answers(&addresses[1], 200, "yes");
    third.kill();
    answers(&addresses[1], 503, &format!("no: witness {} does not answer", addresses[2]));
    answers(&addresses[2], 200, "yes");
    answers("stranger:1", 503, "no: stranger:1 is not in witness.managers");
    answers("no-port", 400, "manager");
}
