//! The files of `deploy/up` fit the times of a unit. `make trial NAME=beside-nginx` and `make trial NAME=chart` run them.

use crate::{MANAGER, deploy, number_after, output, said};
use std::fs;
use std::process::Command;

const MANIFESTS: [&str; 2] = ["deployment.yaml", "statefulset.yaml"];
/// Seconds for the result of a health check to reach every balancer.
const PROPAGATION_S: u64 = 2;

fn read(file: &str) -> String {
    fs::read_to_string(deploy("up").join(file)).unwrap()
}

/// The line of `up --show` for `key`.
fn setting(key: &str) -> String {
    let mut command = Command::new(MANAGER);
    command.env_clear().env("LEASEHOLD_NAME", "visits");
    command.args(["up", "--store", "postgres://app@127.0.0.1/app", "--address", "127.0.0.1", "--show"]);

    let shown = said(&output(&mut command));
    let line = shown.lines().find(|line| line.split_whitespace().next() == Some(key));
    line.unwrap_or_else(|| panic!("no {key} in {shown}")).to_owned()
}

/// The default of a time under `up`.
fn default_seconds(key: &str) -> u64 {
    let line = setting(key);
    let time = line.split(['"', ' ']).find(|word| word.starts_with(|c: char| c.is_ascii_digit())).unwrap();
    match time.strip_suffix('m') {
        Some(minutes) => 60 * minutes.parse::<u64>().unwrap(),
        None => time.strip_suffix('s').unwrap().parse().unwrap(),
    }
}

#[test]
fn u5_our_health_checks_notice_a_stop_while_the_port_is_still_open() {
    let notice = default_seconds("up.notice");

    let haproxy = read("haproxy.cfg");
    let noticed = number_after(&haproxy, " inter ", 's') * number_after(&haproxy, " fall ", ' ');
    assert!(noticed + PROPAGATION_S <= notice, "haproxy.cfg takes {noticed} s");

    for file in MANIFESTS {
        let text = read(file);
        let noticed = number_after(&text, "periodSeconds: ", '\n') * number_after(&text, "failureThreshold: ", '\n');
        assert!(noticed + PROPAGATION_S <= notice, "{file} takes {noticed} s");
    }
}

#[test]
fn f11_our_balancers_wait_75_s_for_an_answer_which_is_longer_than_a_unit_does() {
    assert_eq!(number_after(&read("haproxy.cfg"), "timeout server ", 's'), 75);
    assert_eq!(number_after(&read("nginx.conf"), "proxy_read_timeout ", 's'), 75);
    assert!(default_seconds("route.call_deadline") < 75);
}

#[test]
fn our_nginx_closes_an_idle_connection_before_the_unit_does() {
    assert!(number_after(&read("nginx.conf"), "keepalive_timeout ", 's') < default_seconds("route.idle_timeout"));
}

#[test]
fn f12_our_files_drop_the_names_with_underscores() {
    assert!(setting("route.underscores_in_headers").contains("drop"));
    for file in MANIFESTS.into_iter().chain(["compose.yaml", "visits.service"]) {
        assert!(!read(file).contains("UNDERSCORES"), "{file} need not set a default");
    }
}
