//! Gateways behind nginx, and the limit of open files.

use crate::processes::{PATIENCE, Place, executor_binary, free_address, wait_for};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::mpsc;
use std::{fs, thread};

/// nginx at `address`, with keep-alive to two gateways. It repeats no POST that it has sent.
fn nginx(place: &Place, address: &str, [first, second]: &[String; 2]) -> leasehold_harness::Process {
    let folders =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};")).concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{
           access_log off; {folders}
           upstream gateways {{ server {first} max_fails=0; server {second} max_fails=0; keepalive 8; }}
           server {{
             listen {address};
             location / {{ proxy_pass http://gateways; proxy_http_version 1.1; proxy_set_header Connection ''; }}
           }}
         }}"
    );
    fs::write(place.path().join("nginx.conf"), config).unwrap();
    let mut command = Command::new("/usr/sbin/nginx");
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(place.path());
    let process = leasehold_harness::Process::start("nginx", &mut command);
    wait_for("nginx to listen", || TcpStream::connect(address).ok());
    process
}

fn post(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(format!("POST {path} HTTP/1.0\r\ncontent-length: 0\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn ten_rolling_restarts_behind_nginx_cost_no_caller_a_502() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let managers = manager.address();
    let _executor = place.executor(&managers, "executor-1", &[]);
    let start = |http: &String| {
        let mut gateway = place.begin(&["route", "--manager", &managers, "--grpc", "127.0.0.1:0", "--http", http]);
        gateway.logged("routing", "http");
        gateway
    };
    let (front, ports) = (free_address(), [free_address(), free_address()]);
    let mut gateways = ports.each_ref().map(start);
    let _nginx = nginx(&place, &front, &ports);
    place.served(&managers, 1);
    let (answered, answers) = mpsc::channel();
    // The gateway refuses an unknown path by itself. So connections are reused much more often than calls alone would.
    let calls = [("/v1/agents/counter/a/increment", "HTTP/1.1 200"), ("/nowhere", "HTTP/1.1 404")];
    let callers = calls.repeat(4).into_iter().map(|(path, status)| {
        let (front, answered) = (front.clone(), answered.clone());
        thread::spawn(move || {
            while answered.send(()).is_ok() {
                let answer = post(&front, path);
                assert!(answer.starts_with(status), "{answer}");
            }
        })
    });
    let callers: Vec<_> = callers.collect();
    drop(answered);
    for turn in [0, 1].repeat(5) {
        answers.try_iter().for_each(drop);
        answers.iter().nth(100).expect("callers are answered");
        gateways[turn].terminate();
        assert_eq!(gateways[turn].ended().code(), Some(0));
        gateways[turn] = start(&ports[turn]);
    }
    drop(answers);
    for caller in callers {
        caller.join().unwrap();
    }
}

#[test]
fn the_limit_of_open_files_is_raised_and_a_warning_says_if_connections_still_do_not_fit() {
    let place = Place::new();
    let mut command = Command::new("prlimit");
    command.args(["--nofile=256:1000", executor_binary()]);
    let args = ["route", "--manager", &free_address(), "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    let mut gateway = place.begin_as(command, &args);
    post(&gateway.logged("routing", "http"), "/");
    gateway.terminate();
    gateway.ended();
    let log = gateway.log();
    assert!(log.contains("limits.connections does not fit") && log.contains("\"limit\":1000"), "{log}");
}
