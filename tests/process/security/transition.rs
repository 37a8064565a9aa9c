//! T9: clusters on their way to security.

use super::credentials::{self, CA, CALLER, TRANSITION, executor_command, manager_command, member_with, succeeded};
use crate::processes::{refused, text, wait_for};

#[test]
fn in_a_transition_plain_and_secured_processes_work_together_and_status_lists_the_plain_ones() {
    let place = credentials::place();
    let mut manager = place.manager_with(&member_with(&[TRANSITION]));
    let address = manager.address();
    let _plain = place.executor(&address, "executor-1", &[]);
    let mut gateway = credentials::gateway(&place, &address, &member_with(&[TRANSITION, CALLER]));
    let gateway = gateway.logged("routing", "grpc");
    let invoke = |flags: &[&str]| executor_command(&place, &format!("invoke counter/a get --gateway {gateway}"), flags);
    for flags in [vec![], vec![CA], member_with(&[])] {
        succeeded(&invoke(&flags));
    }
    refused(&invoke(&["--set=route.token_file=admin"]), 77, &["route.token_file"]);

    let listed = [
        "127.0.0.1 /leasehold.v1.ManagerService/Register: TLS_REQUIRED",
        "AgentService/Invoke: TLS_REQUIRED",
        "AgentService/Invoke: CLIENT_CERTIFICATE_REQUIRED",
        "AgentService/Invoke: BAD_CALLER_TOKEN",
        "executor executor-1: could not be asked",
    ];
    let status = wait_for("status to list them", || {
        let flags = member_with(&["--manager", &address, "--gateway", &gateway]);
        let status = text(&manager_command(&place, "status", &flags).stdout);
        listed.iter().all(|line| status.contains(line)).then_some(status)
    });
    assert!(!status.contains("RoutingTable"), "the gateway has credentials: {status}");
}

#[test]
fn a_client_verifies_the_servers_name_and_never_falls_back_from_a_bad_certificate() {
    let place = credentials::place();
    let mut manager = place.manager_with(&member_with(&[TRANSITION]));
    let address = manager.address();
    let ask = |name| manager_command(&place, "executors", &["--manager", &address, CA, TRANSITION, name]);
    succeeded(&ask("--set=tls.server_name=node.test"));
    refused(&ask("--set=tls.server_name=other.test"), 77, &["does not name other.test", "tls.server_name"]);
}
