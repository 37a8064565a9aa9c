//! Runs the code blocks of `docs/fencing-recipes.md` against real servers.

use leasehold_harness::{Etcd, Postgres, Redis, S3, wait_until};
use std::process::Command;
use std::time::Duration;

/// The code block whose first line is `comment`.
fn recipe(comment: &str) -> &'static str {
    let blocks = include_str!("../../../docs/fencing-recipes.md").split("```").skip(1).step_by(2);
    let mut code = blocks.filter_map(|block| Some(block.split_once('\n')?.1));
    code.find(|code| code.starts_with(comment)).unwrap_or_else(|| panic!("no code block begins with {comment}"))
}

/// What every recipe must do. Both functions take an epoch and a writer, and say whether the store accepted.
fn check(claim: impl Fn(u64, &str) -> bool, write: impl Fn(u64, &str, &str) -> bool) {
    assert!(claim(9, "a") && write(9, "a", "first"));
    assert!(claim(9, "a"), "a repeated claim");
    assert!(!claim(9, "b"), "the same epoch for another writer");
    assert!(claim(10, "b"), "a higher epoch with more digits");
    assert!(!write(9, "a", "late"), "a late write before the new owner's first");
    assert!(write(10, "b", "second"));
    assert!(!claim(9, "a") && !write(9, "a", "late"), "a late claim");
    assert!(claim(1 << 60, "c") && claim((1 << 60) + 1, "d"), "epochs that a double cannot tell apart");
}

#[test]
fn the_postgresql_recipe_refuses_a_former_owner() {
    let server = Postgres::start();
    server.sql(recipe("-- Schema"));
    let statement = |name, values: String| format!("PREPARE recipe AS {} EXECUTE recipe(7, {values})", recipe(name));
    let claim = |epoch, writer: &str| statement("-- Claim", format!("{epoch}, '{writer}'"));
    let write = |epoch, writer: &str, value: &str| statement("-- Write", format!("{epoch}, '{writer}', '{value}'"));
    let accepted = |sql: String| !server.sql(&sql).is_empty();
    let wait_for = |event: &str| {
        let sessions = format!("SELECT 1 FROM pg_stat_activity WHERE wait_event = '{event}'");
        wait_until(event, Duration::from_secs(30), || accepted(sessions.clone()));
    };

    // A claim must wait for a write that has passed the check but is not committed.
    assert!(accepted(claim(1, "x")));
    let _writing = server.session(&write(1, "x", "uncommitted"));
    wait_for("PgSleep");
    std::thread::scope(|threads| {
        threads.spawn(|| assert!(accepted(claim(2, "y"))));
        wait_for("transactionid");
        server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    });

    check(|epoch, writer| accepted(claim(epoch, writer)), |epoch, writer, value| accepted(write(epoch, writer, value)));
    assert_eq!(server.sql("SELECT body FROM event ORDER BY id"), "first\nsecond");
}

#[test]
fn the_redis_recipe_refuses_a_former_owner() {
    let server = Redis::start();
    let run = |name, epoch: u64, writer: &str, value: &str| {
        let epoch = epoch.to_string();
        server.command(&["EVAL", recipe(name), "2", "{7}:owner", "{7}:events", &epoch, writer, value]) == "OK"
    };
    check(
        |epoch, writer| run("-- claim.lua", epoch, writer, ""),
        |epoch, writer, value| run("-- write.lua", epoch, writer, value),
    );
    assert_eq!(server.command(&["LRANGE", "{7}:events", "0", "-1"]), "first\nsecond");
}

/// Runs `command` after the shell functions of a recipe. `None` if it failed.
fn shell(name: &str, environment: &[(&str, &str)], command: &str) -> Option<String> {
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{}\n{command}", recipe(name))]).envs(environment.iter().copied());
    let output = bash.env("no_proxy", "127.0.0.1").output().unwrap();
    eprintln!("{command}: {}", String::from_utf8_lossy(&output.stderr));
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[test]
fn the_conditional_transaction_recipe_refuses_a_former_owner() {
    let server = Etcd::start();
    let run = |command: &str| shell("# etcd", &[("ETCDCTL_ENDPOINTS", &server.endpoint())], command);
    check(
        |epoch, writer| run(&format!("claim 7 {epoch} {writer}")).is_some(),
        |epoch, writer, value| run(&format!("write 7 {epoch} {writer} {value} {value}")).is_some(),
    );
    assert_eq!(run("etcdctl get --prefix data/7/ --print-value-only").unwrap(), "first\nsecond");
}

#[test]
fn the_object_storage_recipe_refuses_a_former_owner() {
    let server = S3::start();
    let (bucket, keys) = (format!("{}/{}", server.endpoint(), S3::BUCKET), format!("{}:{}", S3::KEY, S3::SECRET));
    let run = |command: &str| shell("# S3", &[("BUCKET", &bucket), ("KEYS", &keys), ("REGION", "us-east-1")], command);
    // Each writer remembers its own next position.
    let positions = std::cell::RefCell::new(std::collections::BTreeMap::<String, String>::new());
    let step = |writer: &str, command: String| {
        let before = positions.borrow().get(writer).cloned().unwrap_or_default();
        let after = run(&format!("next={before}; {command} && echo $next"));
        after.map(|next| positions.borrow_mut().insert(writer.to_owned(), next)).is_some()
    };
    check(
        |epoch, writer| step(writer, format!("claim 7 {epoch} {writer}")),
        |epoch, writer, value| step(writer, format!("write 7 {epoch} {writer} {value}")),
    );
    assert_eq!(run(r#"s3 "$BUCKET/7/4""#).unwrap(), "10 b second");
    assert_eq!(server.keys().len(), 7);
}
