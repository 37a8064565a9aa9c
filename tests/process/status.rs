//! What `status`, `shards` and `/leaderz` say of a cluster that has lost parts.

use crate::processes::{Place, free_address, text, wait_for};
use crate::replicas::{LONG, REDIRECT, Replicas, list};
use leasehold_harness::EtcdCluster;
use rustix::process::Signal;
use serde_json::json;

/// Waits until `status` ends with `code` and prints `part`.
pub fn wait_for_status(place: &Place, args: &[&str], code: i32, part: &str) {
    wait_for(&format!("status to end with {code} and say {part:?}"), || {
        let output = place.manager(&[&["status"], args].concat());
        (output.status.code() == Some(code) && text(&[output.stdout, output.stderr].concat()).contains(part))
            .then_some(())
    });
}

#[test]
fn status_lists_managers_and_ends_with_1_for_one_that_vanished_but_not_for_one_that_stopped() {
    let cluster = Replicas::new();
    let mut managers = cluster.managers(3, LONG);
    let (place, all) = (&cluster.place, list(&managers));
    let _executor = cluster.executor(&all, "a");
    wait_for("three entries", || {
        let keys = cluster.store.ctl(&["get", "--prefix", "--keys-only", "/leasehold/leasehold/managers/"]);
        (keys.split_whitespace().count() == 3).then_some(())
    });
    managers[2].process.terminate();
    managers[2].process.ended();
    wait_for_status(place, &["--manager", &all], 0, "standby");
    managers[0].process.kill();
    cluster.revoke();
    let (dead, successor) = (&managers[0].grpc, &managers[1].grpc);
    wait_for_status(place, &["--manager", &all], 1, &format!("! manager {dead} left the election"));
    let roles = json!([{"address": successor, "role": "leader"}, {"address": dead, "role": "missing"}]);
    wait_for("the roles", || (place.status(&all)?["managers"] == roles).then_some(()));
}

#[test]
fn status_names_a_lost_etcd_member_and_then_the_lost_quorum() {
    let (mut etcd, place) = (EtcdCluster::start(), Place::new());
    let url = format!("store.url=etcd:{}", etcd.endpoints().join(","));
    let settings = ["--set", &url, "--set", "leadership.leader_lease_ttl=3s", "--set", "store.request_timeout=1s"];
    let mut manager = place.manager_with(&[&settings, REDIRECT].concat());
    let address = manager.address();
    let _executor = place.executor(&address, "a", &[]);
    wait_for_status(&place, &["--manager", &address], 0, "healthy");
    let follower = (etcd.leader() + 1) % 3;
    etcd.kill(follower);
    let trouble = format!("! etcd member {} is unavailable", etcd.endpoints()[follower]);
    wait_for_status(&place, &["--manager", &address], 1, &trouble);
    wait_for("three members with their names", || {
        let members = place.status(&address)?["store_members"].as_array()?.clone();
        (members.len() == 3 && members.iter().all(|member| member["name"].is_string())).then_some(())
    });
    etcd.kill((follower + 1) % 3);
    let closed = free_address();
    wait_for_status(&place, &["--manager", &address, "--manager", &closed], 75, "etcd has no quorum: ");
    wait_for_status(&place, &["--manager", &closed, "--set", &url], 69, "etcd has no quorum: ");
}

#[test]
fn leaderz_of_a_standby_does_not_name_its_own_address_as_the_leader() {
    let cluster = Replicas::new();
    let port = format!("listen.grpc={}", free_address());
    let settings = [LONG, REDIRECT, &["--set", &port]].concat();
    cluster.managers(1, &settings)[0].process.kill();
    let again = cluster.manager(&settings);
    wait_for("it to see the queue", || (again.get("/readyz").0 == 200).then_some(()));
    assert_eq!(again.get("/leaderz"), (503, "no leader is known\n".to_owned()));
}

#[test]
fn shards_gives_a_releasing_shard_its_epoch() {
    let (place, wan) = (Place::new(), ["--set", "lease.profile=wan"]);
    let mut manager = place.manager_with(&wan);
    let address = manager.address();
    let frozen = place.executor(&address, "a", &wan);
    place.served(&address, 1);
    frozen.signal(Signal::STOP);
    let _second = place.executor(&address, "b", &wan);
    let row = wait_for("a releasing shard", || {
        place.owners(&address).as_array()?.iter().find(|row| row["state"] == "releasing").cloned()
    });
    assert_eq!((&row["owner"], &row["epoch"]), (&json!("a"), &json!(1)));
}
