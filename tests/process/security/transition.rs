//! T8, T9: clusters without security, and on their way to it.

use super::credentials::{self, CA, CALLER, TRANSITION, executor_command, log_lines, manager_command};
use super::credentials::{JOIN, member_with, succeeded};
use crate::processes::{manager_binary, refused, text, wait_for};
use serde_json::Value;
use std::process::Command;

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

#[test]
fn as_root_open_listeners_get_one_warning_and_show_in_status_without_being_trouble() {
    let place = credentials::place();
    for (host, token, open) in [("0.0.0.0", None, 2), ("0.0.0.0", Some(JOIN), 0), ("127.0.0.1", None, 0)] {
        // In a network namespace of its own, so that nobody else can reach it.
        let mut isolated = Command::new("unshare");
        isolated.args(["--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\"", manager_binary()]);
        let listen = [format!("--set=listen.grpc={host}:7470"), format!("--set=listen.http={host}:7471")];
        let args: Vec<_> =
            ["serve", &listen[0], &listen[1], "--set=store.url=memory:"].into_iter().chain(token).collect();
        let mut manager = place.begin_as(isolated, &args);
        manager.address();
        assert_eq!(manager.log().matches("is open").count(), open, "{}", manager.log());
        if open == 0 {
            continue;
        }
        let [warning] = &log_lines(&manager, "message", "is open")[..] else { panic!("more than one line") };
        assert!(warning["level"] == "WARN" && warning.to_string().contains("drain executors"), "{warning}");
        let status = wait_for("status to name both listeners", || {
            let inside = ["--net", "--target", &manager.pid().to_string(), manager_binary(), "status", "--json"];
            let status: Value =
                serde_json::from_slice(&Command::new("nsenter").args(inside).output().ok()?.stdout).ok()?;
            (status["security"][0]["open"].as_array()?.len() == open).then_some(status)
        });
        assert!(!status["troubles"].to_string().contains("is open"), "{status}");
    }
}
