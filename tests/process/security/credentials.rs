//! Certificates and tokens in a test's folder, and the flags that name them.

use crate::processes::{Place, Process, text, wait_for};
use serde_json::Value;
use std::io::Write;
use std::process::Output;

pub const CA: &str = "--set=tls.ca_file=certs/ca.pem";
pub const CERT: &str = "--set=tls.cert_file=certs/node.pem";
pub const KEY: &str = "--set=tls.key_file=certs/node.key";
pub const MUTUAL: &str = "--set=tls.client_auth=required";
pub const JOIN: &str = "--set=cluster.join_token_file=join";
pub const ADMIN: &str = "--set=admin.token_file=admin";
pub const CALLER: &str = "--set=route.token_file=caller";
pub const TRANSITION: &str = "--set=security.transition=true";
/// What every member of a secured cluster has.
pub const MEMBER: [&str; 5] = [CA, CERT, KEY, MUTUAL, JOIN];

pub fn member_with<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&MEMBER[..], more].concat()
}

/// Makes the files that the flags above name, as a user would.
pub fn make(place: &Place) {
    for command in ["tls ca", "tls cert node 127.0.0.1 node.test", "token join", "token admin", "token caller"] {
        succeeded(&manager_command(place, command, &[]));
    }
}

pub fn place() -> Place {
    let place = Place::new();
    make(&place);
    place
}

pub fn manager_command(place: &Place, line: &str, flags: &[&str]) -> Output {
    place.manager(&line.split(' ').chain(flags.iter().copied()).collect::<Vec<_>>())
}

pub fn executor_command(place: &Place, line: &str, flags: &[&str]) -> Output {
    place.executor_command(&line.split(' ').chain(flags.iter().copied()).collect::<Vec<_>>())
}

pub fn gateway(place: &Place, manager: &str, flags: &[&str]) -> Process {
    place.begin(&[&["route", "--manager", manager, "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"], flags].concat())
}

/// The standard output of a command that must succeed.
#[track_caller]
pub fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

pub fn read(place: &Place, file: &str) -> String {
    std::fs::read_to_string(place.path().join(file)).unwrap().trim().to_owned()
}

/// Replaces a file in one step.
pub fn write(place: &Place, file: &str, lines: &[&str]) {
    let mut next = tempfile::NamedTempFile::new_in(place.path()).unwrap();
    writeln!(next, "{}", lines.join("\n")).unwrap();
    next.persist(place.path().join(file)).unwrap();
}

/// Waits for a log line whose `field` contains `part`, and returns all such lines.
pub fn log_lines(process: &Process, field: &str, part: &str) -> Vec<Value> {
    wait_for(&format!("a log line with {part:?} in {field}"), || {
        let log = process.log();
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let found: Vec<_> = lines.filter(|line| line[field].as_str().is_some_and(|it| it.contains(part))).collect();
        (!found.is_empty()).then_some(found)
    })
}
