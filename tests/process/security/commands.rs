//! T2 to T5, T7: what operators type, and what they read.

use super::credentials::{self, ADMIN, CA, CALLER, CERT, JOIN, KEY, MEMBER, MUTUAL};
use super::credentials::{executor_command, log_lines, manager_command, member_with, read, succeeded, write};
use crate::processes::{Place, refused, text};
use std::os::unix::fs::PermissionsExt;

#[test]
fn whoever_has_a_wrong_join_token_ends_with_77() {
    let place = credentials::place();
    let mut manager = place.manager_with(&[JOIN]);
    let address = manager.address();
    let wrong = "--set=cluster.join_token_file=caller";
    for mut process in
        [place.executor(&address, "executor-1", &[wrong]), credentials::gateway(&place, &address, &[wrong])]
    {
        assert_eq!(process.ended().code(), Some(77));
        assert!(process.log().contains("join token"), "{}", process.log());
    }
    let flags = ["--manager", &address, wrong];
    for command in ["invoke counter/a get", "agents"] {
        refused(&executor_command(&place, command, &flags), 77, &["join token"]);
    }
    for command in ["status", "drain executor-1"] {
        refused(&manager_command(&place, command, &flags), 77, &["join token"]);
    }
}

#[test]
fn an_admin_token_alone_guards_changes_and_not_reading() {
    let place = credentials::place();
    let mut manager = place.manager_with(&[ADMIN]);
    let flags = ["--manager", &manager.address()];
    succeeded(&manager_command(&place, "executors", &flags));
    refused(&manager_command(&place, "drain executor-1", &flags), 77, &["admin token"]);
}

#[test]
fn each_change_and_each_refusal_is_one_audit_line_with_who_asked() {
    let place = credentials::place();
    succeeded(&manager_command(&place, "tls cert alice", &[]));
    let mut manager = place.manager_with(&member_with(&[ADMIN, "--set=lease.profile=wan"]));
    let address = manager.address();
    let executor = place.executor(&address, "executor-1", &member_with(&["--set=lease.profile=wan"]));
    log_lines(&manager, "action", "register");
    let alice =
        ["--manager", &address, CA, "--set=tls.cert_file=certs/alice.pem", "--set=tls.key_file=certs/alice.key"];
    refused(&manager_command(&place, "drain executor-1", &alice), 77, &["admin token"]);
    succeeded(&manager_command(
        &place,
        "drain executor-1",
        &[&alice[..], &[ADMIN, "--reason", "größer\nmachen"]].concat(),
    ));
    executor.terminate();
    log_lines(&manager, "action", "deregister");

    let lines = log_lines(&manager, "target", "leasehold::audit");
    assert!(lines.iter().all(|line| line["peer"].as_str().unwrap().starts_with("127.0.0.1:")), "{lines:?}");
    let fields = ["action", "certificate", "reason", "outcome"];
    let said: Vec<_> = lines.iter().map(|line| fields.map(|field| line[field].as_str().unwrap_or("-"))).collect();
    let expected = [
        ["register", "node", "-", "applied"],
        ["-", "alice", "BAD_ADMIN_TOKEN", "-"],
        ["drain", "alice", "größer machen", "applied"],
        ["deregister", "node", "-", "applied"],
    ];
    assert_eq!(said, expected);
}

#[test]
fn commands_work_on_a_secured_cluster_and_no_secret_is_shown_even_at_trace_level() {
    let place = credentials::place();
    let mut manager = place.manager_with(&member_with(&[ADMIN, "--log=trace"]));
    let address = manager.address();
    let executor = place.executor(&address, "executor-1", &member_with(&["--log=trace"]));
    let mut gateway = credentials::gateway(&place, &address, &member_with(&[CALLER, "--log=trace"]));
    let through_gateway = format!("invoke counter/a increment --gateway {}", gateway.logged("routing", "grpc"));
    let flags = member_with(&["--manager", &address, ADMIN, CALLER, "--log=trace"]);
    let mut shown = String::new();
    for output in [
        executor_command(&place, &through_gateway, &flags),
        executor_command(&place, "invoke counter/a increment", &flags),
        executor_command(&place, "agents", &flags),
        manager_command(&place, "undrain executor-1", &flags),
        manager_command(&place, "config show --json", &member_with(&[ADMIN])),
    ] {
        shown.extend([succeeded(&output), text(&output.stderr)]);
    }
    shown += &text(&manager_command(&place, "status --json", &flags).stdout);
    refused(
        &executor_command(
            &place,
            "oplog clear-epochs --yes --set=oplog.url=sqlite:oplogs",
            &member_with(&["--manager", &address]),
        ),
        1,
        &["executor-1"],
    );
    refused(&manager_command(&place, "status", &["--manager", &address]), 69, &["requires TLS", "tls.ca_file"]);
    for mut process in [gateway, executor, manager] {
        process.terminate();
        process.ended();
        shown += &process.log();
    }
    for file in ["join", "admin", "caller", "certs/node.key"] {
        assert!(read(&place, file).lines().all(|secret| !shown.contains(secret)), "{file} is shown");
    }
}

#[test]
fn unusable_settings_end_with_78_and_name_the_key_but_no_secret() {
    let place = credentials::place();
    write(&place, "empty", &[]);
    write(&place, "spaced", &["a hunter2"]);
    write(&place, "short", &["a-token-that-is-long-enough", "hunter2"]);
    write(&place, "fenced", &["```", "a-token-that-is-long-enough", "```"]);
    write(&place, "titled", &["```text,title=admin.token", "a-token-that-is-long-enough"]);
    let rows: [(&[&str], &str); 12] = [
        (&[CERT], "tls.key_file: not set"),
        (&[CERT, KEY, MUTUAL], "tls.ca_file: not set"),
        (&[CA, MUTUAL], "tls.cert_file: not set"),
        (&[CERT, "--set=tls.key_file=certs/ca.key"], "cannot be used with tls.cert_file"),
        (&["--set=tls.ca_file=spaced"], "tls.ca_file: spaced is not a list"),
        (&[CA, "--set=tls.server_name=a:1"], "tls.server_name"),
        (&["--set=cluster.join_token_file=absent.token"], "cluster.join_token_file: absent.token cannot be read"),
        (&["--set=admin.token_file=empty"], "admin.token_file: empty has 0 tokens"),
        (&["--set=admin.token_file=spaced"], "line 1"),
        (&["--set=admin.token_file=short"], "line 2; expected 16 to"),
        (&["--set=cluster.join_token_file=fenced"], "line 1"),
        (&["--set=admin.token_file=titled"], "line 1"),
    ];
    for (flags, says) in rows {
        refused(&manager_command(&place, "config check", flags), 78, &[says]);
        let mut manager = place.manager_with(flags);
        assert_eq!(manager.ended().code(), Some(78));
        assert!(manager.log().contains(says) && !manager.log().contains("hunter2"), "{}", manager.log());
    }
}

#[test]
fn secrets_that_others_can_read_get_a_warning() {
    let place = credentials::place();
    assert!(!succeeded(&manager_command(&place, "config check", &MEMBER)).contains("warning"));
    for file in ["join", "certs/node.key"] {
        std::fs::set_permissions(place.path().join(file), PermissionsExt::from_mode(0o644)).unwrap();
    }
    let mut manager = place.manager_with(&MEMBER);
    manager.address();
    for warning in ["join is readable by others", "node.key is readable by others"] {
        assert!(manager.log().contains(warning), "{warning}");
    }
}

#[test]
fn making_credentials_keeps_existing_files_and_refuses_bad_input() {
    let place = credentials::place();
    let run = |line: &str| manager_command(&place, line, &[]);
    for (line, file) in [("tls ca", "certs/ca.key"), ("tls cert node", "certs/node.key"), ("token join", "join")] {
        let before = read(&place, file);
        refused(&run(line), 1, &["--force"]);
        succeeded(&run(&format!("{line} --if-missing")));
        assert_eq!(read(&place, file), before);
        succeeded(&run(&format!("{line} --force")));
        assert_ne!(read(&place, file), before);
    }
    refused(&run("tls cert ca --force"), 64, &["NAME"]);
    refused(&run("tls cert a/b"), 64, &["NAME"]);
    refused(&run("tls cert a host:7470"), 64, &["HOST"]);
    refused(&run("tls cert a --dir absent"), 78, &["shard-manager tls ca"]);
    write(&place, "certs/ca.key", &[&read(&place, "certs/node.key")]);
    refused(&run("tls cert a"), 78, &["another key"]);
}

#[test]
fn a_key_set_before_the_subcommand_counts_beside_one_set_after_it() {
    let line = "--set admin.token_file=absent config check --set log.level=warn";
    refused(&manager_command(&Place::new(), line, &[]), 78, &["admin.token_file"]);
}
