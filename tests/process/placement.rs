//! The operator's placement commands, and placement of agents by load (P7, P9).

use crate::processes::{Place, refused, text, wait_for};
use crate::replicas::{LONG, Replicas, list};
use serde_json::{Value, json};
use std::process::Output;

fn command(place: &Place, manager: &str, line: &str) -> Output {
    place.manager(&line.split(' ').chain(["--manager", manager]).collect::<Vec<_>>())
}

fn printed(place: &Place, manager: &str, line: &str) -> String {
    let output = command(place, manager, line);
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    text(&output.stdout)
}

fn wait_for_owner(place: &Place, manager: &str, shard: usize, owner: &str) {
    wait_for(&format!("{owner} to own shard {shard}"), || {
        let rows: Value = serde_json::from_slice(&command(place, manager, "shards --json").stdout).ok()?;
        (rows[shard]["owner"] == owner && rows[shard]["state"] == "owned").then_some(())
    });
}

#[test]
fn a_pin_and_the_pause_survive_a_failover_and_the_pin_yields_while_its_executor_is_gone() {
    let cluster = Replicas::new();
    let mut managers = cluster.managers(2, LONG);
    let (place, all) = (&cluster.place, &list(&managers));
    let _a = cluster.executor(all, "a");
    place.served(all, 1);
    printed(place, all, "rebalance pause --reason=audit");
    let mut b = cluster.executor(all, "b");
    wait_for("b to register", || (place.status(all)?["executors"].as_array()?.len() == 2).then_some(()));
    printed(place, all, "pin 3 --to b --for 2h --reason=noisy");
    wait_for_owner(place, all, 3, "b");

    managers[0].process.kill();
    cluster.revoke();
    managers[1].wait_to_lead();
    b.terminate();
    assert_eq!(b.ended().code(), Some(0));
    wait_for_owner(place, all, 3, "a");
    let _b = cluster.executor(all, "b");
    wait_for_owner(place, all, 3, "b");
    let status = place.status(all).unwrap();
    assert_eq!((&status["placement"]["paused"], &status["placement"]["pins"][0]["to"]), (&json!(true), &json!("b")));
    assert_eq!(place.owners(all).as_array().unwrap().iter().filter(|row| row["owner"] == "b").count(), 1);
    for (line, part) in [("explain 3", "pinned"), ("history", "noisy"), ("history", "audit")] {
        let said = printed(place, all, line);
        assert!(said.contains(part), "{said}");
    }

    printed(place, all, "unpin 3");
    printed(place, all, "rebalance resume");
    assert_eq!(place.served(all, 2)["placement"]["pins"], json!([]));
}

#[test]
fn a_plan_changes_nothing_a_move_does_and_wrong_requests_name_what_is_wrong() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set=lease.profile=lan"]);
    let address = &manager.address();
    let _executors = ["a", "b"].map(|name| place.executor(address, name, &["--set=lease.profile=lan"]));
    place.served(address, 2);
    let owners = place.owners(address);
    let plan = printed(&place, address, "rebalance plan --without a");
    assert!(plan.starts_with("moves by count: 8"), "{plan}");
    assert!(printed(&place, address, "rebalance plan --by load").contains("no load to speak of"));
    refused(&command(&place, address, "move 16 --to a"), 64, &["16"]);
    refused(&command(&place, address, "move 1 --to nobody"), 64, &["nobody"]);
    refused(&command(&place, address, "rebalance plan --without nobody"), 64, &["nobody"]);
    refused(&command(&place, address, "pin 1 --to a --for soon"), 64, &["--for"]);
    assert_eq!(place.owners(address), owners);

    let other = if owners[1]["owner"] == "a" { "b" } else { "a" };
    printed(&place, address, &format!("move 1 --to {other}"));
    wait_for_owner(&place, address, 1, other);
}

#[test]
fn calls_to_agents_count_as_the_load_of_their_shard() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set=rebalance.by=load"]);
    let address = &manager.address();
    let _executor = place.executor(address, "a", &[]);
    place.served(address, 1);
    wait_for("the called shard to be the hottest", || {
        let shard = place.invoke(address, "counter/hot", "increment")["shard"].clone();
        let status = place.status(address)?;
        let counted = status["executors"][0]["load_per_min"].as_u64()? > 0;
        (counted && status["placement"]["hottest"][0]["shard"] == shard).then_some(())
    });
}
