//! Processes that must not join a cluster.

use crate::processes::{Place, refused, text, wait_for};
use rustix::process::Signal;

#[test]
fn an_executor_with_another_oplog_store_ends_with_78_until_the_cluster_is_moved() {
    // Two machines with the same `oplog.url`.
    let (here, there) = (Place::new(), Place::new());
    let lan = ["--set", "lease.profile=lan"];
    let mut manager = here.manager_with(&lan);
    let address = manager.address();
    let first = here.executor(&address, "a", &lan);
    let status = here.served(&address, 1);
    let mut stranger = there.executor(&address, "b", &lan);
    assert_eq!(stranger.ended().code(), Some(78));
    let said = stranger.log();
    assert!(said.contains(status["oplog_store"]["mark"].as_str().unwrap()), "{said}");
    assert!(said.contains("sqlite:oplogs on "), "{said}");
    let command = said.split("`shard-manager ").nth(1).and_then(|rest| rest.split('`').next()).expect("a command");
    let command: Vec<_> = command.split(' ').chain(["--manager", &address]).collect();
    refused(&here.manager(&command), 64, &["while executors are registered"]);

    first.terminate();
    here.served_by_nobody(&address);
    let moved = here.manager(&command);
    assert!(moved.status.success(), "{}", text(&moved.stderr));
    manager.kill();
    let mut manager = here.manager_with(&lan);
    let address = manager.address();
    assert_eq!(here.executor(&address, "a", &lan).ended().code(), Some(78), "the move is stored");
    let _second = there.executor(&address, "b", &lan);
    here.served(&address, 1);
}

#[test]
fn an_executor_that_was_replaced_while_frozen_ends_with_78_and_its_replacement_stays() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let mut old = place.executor(&address, "a", &[]);
    place.invoke(&address, "counter/a", "increment");
    old.signal(Signal::STOP);
    place.served_by_nobody(&address);
    let missing = place.status(&address).unwrap()["missing_executors"].clone();
    let mut replacement = place.executor(&address, "a", &[]);
    place.served(&address, 1);
    old.signal(Signal::CONT);
    wait_for("one of them to end", || (!old.is_running() || !replacement.is_running()).then_some(()));
    assert!(replacement.is_running(), "{}", replacement.log());
    assert_eq!(old.ended().code(), Some(78));
    assert!(old.log().contains("newer process"), "{}", old.log());
    assert_eq!(missing[0]["name"], "a", "status named it while it was away");
}
