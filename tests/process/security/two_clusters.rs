//! Two clusters that were given the same store and name.

use super::credentials::{self, JOIN, log_lines, write};
use crate::processes::{free_address, wait_for};
use crate::replicas::{REDIRECT, Replica, Replicas, Store};
use leasehold_harness::Postgres;

const OTHER: &str = "--set=cluster.join_token_file=other";

fn ready(cluster: &Replicas<impl Store>, flags: &[&str]) -> Replica {
    let manager = cluster.manager(&[REDIRECT, flags].concat());
    wait_for("it to be ready", || (manager.get("/readyz").0 == 200).then_some(()));
    manager
}

fn stop(mut manager: Replica) {
    manager.process.terminate();
    assert!(manager.process.ended().success());
}

/// `stored` reads all that the store has of the tokens.
fn only_managers_that_share_a_token_start<S: Store>(store: S, stored: impl Fn(&S) -> String) {
    let cluster = Replicas { store, place: credentials::place() };
    let (old, new) = ("the-old-token-of-this-cluster", "the-new-token-of-this-cluster");
    write(&cluster.place, "join", &[old]);
    write(&cluster.place, "other", &["the-token-of-another-cluster"]);
    let first = ready(&cluster, &[JOIN]);
    assert!(stored(&cluster.store).contains(&first.grpc) && !stored(&cluster.store).contains(old));

    let address = free_address();
    let mut stranger = cluster.begin(&address, &[REDIRECT, &[OTHER]].concat());
    stop(ready(&cluster, &[OTHER, "--set=cluster.name=second"]));
    // A manager without tokens lists none, as an older one does. The stranger keeps nobody out while it waits.
    let _without_tokens = ready(&cluster, &[]);
    write(&cluster.place, "join", &[new, old]);
    write(&cluster.place, "rotated", &[new]);
    log_lines(&first.process, "message", "credentials reloaded");
    let _rotated = ready(&cluster, &["--set=cluster.join_token_file=rotated"]);

    assert_eq!(stranger.ended().code(), Some(78));
    let log = stranger.log();
    for part in ["shares no join token", "set another cluster.name", "leadership.check_join_tokens = false"] {
        assert!(log.contains(part), "{part} is missing in: {log}");
    }
    assert!(!log.contains("another leader is followed") && !log.contains("this process leads"), "{log}");

    stop(ready(&cluster, &[OTHER, "--set=leadership.check_join_tokens=false"]));
}

#[test]
fn c8_a_manager_that_shares_no_join_token_with_a_live_one_exits_on_etcd() {
    let stored = |etcd: &leasehold_harness::Etcd| etcd.ctl(&["get", "--prefix", "/leasehold/leasehold/join-tokens/"]);
    only_managers_that_share_a_token_start(Replicas::new().store, stored);
}

#[test]
fn c8_a_manager_that_shares_no_join_token_with_a_live_one_exits_on_postgres() {
    let stored = |postgres: &Postgres| postgres.sql("SELECT * FROM leasehold.join_tokens");
    only_managers_that_share_a_token_start(Postgres::start(), stored);
}

#[test]
fn c8_the_tokens_of_a_killed_manager_keep_nobody_out() {
    let cluster = Replicas { store: Postgres::start(), place: credentials::place() };
    write(&cluster.place, "other", &["the-token-that-replaces-it"]);
    ready(&cluster, &[JOIN]).process.kill();
    ready(&cluster, &[OTHER]).wait_to_lead();
}
