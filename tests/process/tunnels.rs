//! Executors behind tunnels, as real processes.

use crate::processes::{free_address, refused};
use crate::security::credentials::{self, CALLER, executor_command, member_with, succeeded};

#[test]
fn commands_reach_a_tunnelled_executor_and_a_second_process_of_its_name_supersedes_it() {
    let place = credentials::place();
    let mut manager = place.manager_with(&member_with(&[]));
    let (manager, port) = (manager.address(), free_address());
    let (address, via) = (format!("--set=tunnels.address={port}"), format!("--set=executor.via={port}"));
    let mut gateway = credentials::gateway(&place, &manager, &member_with(&[CALLER, &address]));
    gateway.wait_for_log("the gateway is a member");
    let mut first = place.executor(&manager, "edge-1", &member_with(&[&via]));
    let run = |line, flags| {
        executor_command(&place, &format!("{line} --timeout 60s --manager {manager}"), &member_with(flags))
    };

    assert!(succeeded(&run("invoke counter/a increment", &[CALLER])).contains(r#""value":1"#));
    assert!(succeeded(&run("agents", &[])).contains("counter/a"));
    refused(&run("invoke counter/a get", &[]), 77, &["route.token_file"]);

    let _second = place.executor(&manager, "edge-1", &member_with(&[&via]));
    assert!(!first.ended().success() && first.log().contains("a newer process"), "{}", first.log());
    assert!(succeeded(&run("invoke counter/a increment", &[CALLER])).contains(r#""value":2"#));
    gateway.terminate();
    assert!(gateway.ended().success());
}
