//! A10: no listener is open to other machines by accident.

use super::credentials::{self, ADMIN, CA, CALLER, CERT, JOIN, KEY, MUTUAL, TRANSITION, succeeded};
use crate::processes::{Place, Process, executor_binary, manager_binary, refused, text, wait_for};
use serde_json::Value;
use std::process::{Command, Output};

/// An address that is not loopback. No machine has it, so nothing ever listens there.
const ELSEWHERE: &str = "192.0.2.1";
const FORWARD: &str = "--set=route.forward=http";

#[derive(Debug, Clone, Copy)]
enum Server {
    Manager,
    Executor,
    Gateway,
}

impl Server {
    fn start(self, place: &Place, flags: &[&str]) -> Output {
        match self {
            Self::Manager => place.manager(&[&["serve"], flags].concat()),
            Self::Executor => place.executor_command(&[&["serve"], flags].concat()),
            Self::Gateway => place.executor_command(&[&["route"], flags].concat()),
        }
    }

    fn check(self, place: &Place, flags: &[&str]) -> Output {
        match self {
            Self::Manager => place.manager(&[&["config", "check"], flags].concat()),
            Self::Executor => place.executor_command(&[&["config", "check"], flags].concat()),
            Self::Gateway => place.executor_command(&[&["config", "--route", "check"], flags].concat()),
        }
    }
}

fn exposed(key: &str) -> String {
    format!("--set={key}={ELSEWHERE}:7000")
}

#[test]
fn a10_a_listener_beyond_loopback_without_its_token_does_not_start() {
    let place = credentials::place();
    let rows: [(Server, &str, &[&str], &str); 10] = [
        (Server::Manager, "listen.grpc", &[], JOIN),
        (Server::Manager, "listen.http", &[], JOIN),
        (Server::Manager, "listen.grpc", &[ADMIN], JOIN),
        (Server::Manager, "listen.grpc", &[TRANSITION], JOIN),
        (Server::Manager, "listen.http", &[CERT, KEY], JOIN),
        (Server::Manager, "listen.grpc", &["--set=store.url=etcd:http://127.0.0.1:1"], JOIN),
        (Server::Executor, "listen.grpc", &[], JOIN),
        (Server::Gateway, "listen.grpc", &[JOIN], CALLER),
        (Server::Gateway, "listen.http", &[JOIN], CALLER),
        (Server::Gateway, "tunnels.listen", &[FORWARD, CALLER, "--set=tunnels.address=gateway.test:7000"], JOIN),
    ];
    for (server, key, others, cure) in rows {
        let listen = exposed(key);
        let flags = [others, &[&listen]].concat();
        let token_key = cure.split('=').nth(1).unwrap();
        let says = [token_key, key, "shard-manager token", "security.transition"];

        refused(&server.check(&place, &flags), 78, &says);
        refused(&server.start(&place, &flags), 78, &says);
        succeeded(&server.check(&place, &[&flags[..], &[cure]].concat()));
    }
}

#[test]
fn a10_mutual_tls_metrics_and_forwarding_need_no_token() {
    let place = credentials::place();
    let rows: [(Server, &str, &[&str]); 5] = [
        (Server::Manager, "listen.grpc", &[CA, CERT, KEY, MUTUAL]),
        (Server::Executor, "listen.http", &[]),
        (Server::Gateway, "listen.http", &[FORWARD]),
        (Server::Gateway, "listen.grpc", &[FORWARD]),
        (Server::Gateway, "listen.http", &[FORWARD, "--set=route.keyless=any"]),
    ];
    for (server, key, others) in rows {
        succeeded(&server.check(&place, &[others, &[&exposed(key)]].concat()));
    }
}

/// Starts `binary` in a network namespace of its own, so that nobody else can reach it.
fn isolated(place: &Place, binary: &str, args: &[&str]) -> Process {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\"", binary]);
    place.begin_as(command, args)
}

/// Runs a command in the network namespace of `process`.
fn beside(process: &Process, words: &[&str]) -> Output {
    Command::new("nsenter").args(["--net", "--target", &process.pid().to_string()]).args(words).output().unwrap()
}

#[test]
fn as_root_a10_a_gateway_without_a_caller_token_only_forwards_beyond_loopback() {
    let place = Place::new();
    let forwarding = ["route", FORWARD, "--set=route.key=path:/rooms/{key}", "--set=route.call_deadline=100ms"];
    let listen = ["--set=listen.grpc=0.0.0.0:7490", "--set=listen.http=0.0.0.0:7491"];
    // No manager runs, so a request that is let in gets 503 or 504.
    let refusal = "401";
    let let_in = "50x";

    for (more, own_port, own_routes) in [
        (&[][..], 7491, refusal),
        (&["--set=route.keyless=any"], 7493, refusal),
        (&["--set=route.keyless=any", "--set=listen.api=127.0.0.1:7493"], 7493, let_in),
    ] {
        let mut gateway = isolated(&place, executor_binary(), &[&forwarding[..], &listen, more].concat());
        gateway.logged("routing", "http");
        let status = |method: &str, port: u16, path: &str| {
            let url = format!("http://127.0.0.1:{port}{path}");
            let curl = ["curl", "--noproxy", "*", "-so", "/dev/null", "-w", "%{http_code}", "-X", method, &url];
            text(&beside(&gateway, &curl).stdout).replace("503", "50x").replace("504", "50x")
        };

        assert_eq!(status("GET", 7491, "/rooms/a"), let_in, "{more:?}");
        assert_eq!(status("GET", own_port, "/livez"), "200", "{more:?}");
        assert_eq!(status("GET", own_port, "/metrics"), "200", "{more:?}");
        assert_eq!(status("POST", own_port, "/v1/agents/counter/a/get"), own_routes, "{more:?}");
        assert_eq!(status("DELETE", own_port, "/v1/agents/counter/a"), own_routes, "{more:?}");

        let invoke = [executor_binary(), "invoke", "counter/a", "get", "--gateway", "127.0.0.1:7490"];
        refused(&beside(&gateway, &invoke), 77, &["route.token_file"]);
    }
}

#[test]
fn as_root_a10_a_transition_admits_a_caller_without_the_token_and_status_names_the_open_listeners() {
    let place = credentials::place();
    let serve =
        ["serve", "--set=listen.grpc=0.0.0.0:7470", "--set=listen.http=0.0.0.0:7471", "--set=store.url=memory:", JOIN];

    let mut manager = isolated(&place, manager_binary(), &serve);
    manager.address();
    refused(&beside(&manager, &[manager_binary(), "executors"]), 77, &["join token"]);

    let mut manager = isolated(&place, manager_binary(), &[&serve[..], &[TRANSITION]].concat());
    manager.address();
    let status = wait_for("status to name both listeners", || {
        let status: Value =
            serde_json::from_slice(&beside(&manager, &[manager_binary(), "status", "--json"]).stdout).ok()?;
        (status["security"][0]["open"].as_array()?.len() == 2).then_some(status)
    });
    assert!(!status["troubles"].to_string().contains("is open"), "{status}");
}
