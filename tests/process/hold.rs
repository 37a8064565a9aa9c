//! `shard-executor hold`, spoken to line by line. tests/system/clients has the cases that need a whole application.

use crate::library::Named;
use crate::processes::{PATIENCE, Place, Process, free_address, refused, text, wait_for};
use leasehold_hold::Mode;
use leasehold_shards::{Shards, join};
use serde_json::{Value, json};
use std::future::pending;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

struct Sidecar {
    holder: Process,
    manager: (Process, String),
    place: Place,
}

impl Sidecar {
    fn start() -> Self {
        let place = Place::new();
        let mut manager =
            place.manager_with(&["--set=cluster.shard_count=1", "--set=lease.duration=60s", "--set=cluster.service=*"]);
        let address = manager.address();
        Self { holder: place.begin(&["hold", "--socket", "holder.sock"]), manager: (manager, address), place }
    }

    fn connect(&self) -> Client {
        self.connect_to("holder.sock")
    }

    fn connect_to(&self, socket: &str) -> Client {
        let stream = wait_for("the socket", || UnixStream::connect(self.place.path().join(socket)).ok());
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Client { stream: BufReader::new(stream), line: 0, seen: 0, valid_until: Instant::now() }
    }

    fn hello(&self, application: &str, mut options: Value) -> (Client, Value) {
        (options["managers"], options["name"]) = (json!(self.manager.1), json!("app"));
        let mut client = self.connect();
        let answer =
            client.ask(&json!({"type": "hello", "version": 1, "application": application, "options": options}));
        (client, answer)
    }

    /// An application that serves the only shard, and its claim.
    fn owner(&self, options: Value) -> (Client, Value) {
        let (mut client, _) = self.hello("a", options);
        let have = json!({"have": client.until(&json!({}), |answer| answer["own"].is_object())["own"]});
        client.until(&have, |answer| answer["settled"] == true);
        (client, have)
    }

    fn other(&self, runtime: &Runtime) -> Shards<Named> {
        runtime.block_on(join(&self.manager.1).name("other").start(Named { name: "other", refuses: None })).unwrap()
    }

    fn drain(&self) {
        let drained = self.place.manager(&["drain", "app", "--manager", &self.manager.1]);
        assert!(drained.status.success(), "{}", text(&drained.stderr));
    }
}

struct Client {
    stream: BufReader<UnixStream>,
    line: u64,
    seen: u64,
    valid_until: Instant,
}

impl Client {
    fn ask(&mut self, line: &impl std::fmt::Display) -> Value {
        self.stream.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
        self.read()
    }

    fn read(&mut self) -> Value {
        let mut answer = String::new();
        self.stream.read_line(&mut answer).unwrap();
        serde_json::from_str(&answer).unwrap()
    }

    fn claim(&mut self, fields: &Value) -> Value {
        self.line += 1;
        let mut claim = json!({"type": "claim", "line": self.line, "seen": self.seen, "have": {}});
        claim.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let (sent, answer) = (Instant::now(), self.ask(&claim));
        assert_eq!(answer["to"], self.line, "{answer}");
        self.seen = answer["answer"].as_u64().unwrap();
        // On a busy machine the shard may have gone already, and then nothing more is promised.
        if answer["own"].is_object() {
            self.valid_until = sent + Duration::from_millis(answer["valid_ms"].as_u64().unwrap());
        }
        answer
    }

    fn until(&mut self, fields: &Value, done: impl Fn(&Value) -> bool) -> Value {
        wait_for("an answer", || Some(self.claim(fields)).filter(&done))
    }
}

fn taken_over(other: &Shards<Named>) -> Instant {
    wait_for("the other to serve", || other.enter("key").ok().map(|_| Instant::now()))
}

#[test]
fn the_socket_is_its_owners_alone_and_serves_one_holder_and_one_application() {
    let sidecar = Sidecar::start();
    let _first = sidecar.owner(json!({"stall_timeout_ms": 60_000}));
    assert_eq!(sidecar.place.path().join("holder.sock").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(sidecar.hello("b", json!({})).1["code"], "BUSY");
    refused(&sidecar.place.executor_command(&["hold", "--socket", "holder.sock"]), 78, &["another holder"]);
    refused(&sidecar.place.executor_command(&["hold", "--socket", "manager.db"]), 78, &["not a socket"]);
}

#[test]
fn a_wrong_hello_is_refused_with_its_field_and_the_next_is_served() {
    let sidecar = Sidecar::start();
    assert_eq!(sidecar.connect().ask(&json!({"type": "hello", "version": 2}))["code"], "UNSUPPORTED_VERSION");
    assert_eq!(sidecar.connect().ask(&json!({"type": "metrics", "line": 1}))["code"], "BAD_LINE");
    for (options, named) in [
        (json!({"grase_ms": 1}), "grase_ms"),
        (json!({"weight": "x"}), "weight"),
        (json!({"stall_timeout_ms": 1}), "stall_timeout"),
    ] {
        let (_, answer) = sidecar.hello("a", options);
        assert!(answer["code"] == "INVALID_OPTION" && answer["message"].as_str().unwrap().contains(named), "{answer}");
    }
    sidecar.owner(json!({}));
}

#[test]
fn a_bad_or_oversized_line_is_named_and_frees_nothing() {
    let (sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
    let (mut client, have) = sidecar.owner(json!({"stall_timeout_ms": 60_000, "grace_ms": 600_000}));
    let other = sidecar.other(&runtime);
    sidecar.drain();
    client.until(&have, |answer| answer["leaving"].is_object());
    let seen = client.seen;
    for (line, named) in [
        ("[]".to_owned(), "JSON object"),
        (format!(r#"{{"type":"claim","line":900,"seen":{seen}}}"#), "have"),
        (format!(r#"{{"type":"claim","line":900,"seen":{seen},"have":{{}},"loading":[-1]}}"#), "loading[0]"),
        (format!(r#"{{"type":"claim","line":900,"seen":{seen},"have":{{}}}} x"#), "trailing"),
        (r#"{"type":"claim","line":900,"seen":900,"have":{}}"#.to_owned(), "seen"),
        (format!(r#"{{"type":"claim","line":900,"seen":{seen},"have":{{}}}}{}"#, " ".repeat(8 << 20)), "longer than"),
    ] {
        let answer = client.ask(&line);
        assert!(answer["code"] == "BAD_LINE" && answer["message"].as_str().unwrap().contains(named), "{answer}");
        client.stream = sidecar.hello("a", json!({})).0.stream;
        assert!(client.claim(&have)["leaving"].is_object() && other.enter("key").is_err(), "{named}");
    }
    assert_eq!(client.ask(&json!({"type": "later", "line": 77}))["to"], 77);
    client.claim(&json!({}));
    taken_over(&other);
}

#[test]
fn only_a_claim_that_has_seen_the_shard_leave_releases_it() {
    let (sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
    let (mut client, have) = sidecar.owner(json!({"stall_timeout_ms": 60_000, "grace_ms": 600_000}));
    let (other, earlier) = (sidecar.other(&runtime), client.seen);
    sidecar.drain();
    client.until(&have, |answer| answer["leaving"].is_object());
    assert!(client.claim(&json!({"seen": earlier}))["leaving"].is_object());
    assert!(client.claim(&json!({}))["leaving"].is_null());
    taken_over(&other);
}

#[test]
fn without_the_applications_word_a_shard_is_kept_for_valid_ms_whatever_the_grace() {
    for stops in [false, true] {
        let (sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
        let (mut client, have) = sidecar.owner(json!({"stall_timeout_ms": 3000, "grace_ms": 1}));
        let other = sidecar.other(&runtime);
        client.claim(&have);
        let Client { valid_until, stream, .. } = client;
        drop(stream);
        if stops {
            sidecar.holder.terminate()
        } else {
            sidecar.drain()
        }
        assert!(taken_over(&other) >= valid_until);
    }
}

#[test]
fn a_successor_frees_the_old_shards_only_on_the_same_applications_word_or_after_valid_ms() {
    for (application, stall_timeout_ms) in [("a", 600_000), ("b", 3000)] {
        let (mut sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
        let (mut client, have) = sidecar.owner(json!({"stall_timeout_ms": stall_timeout_ms}));
        let other = sidecar.other(&runtime);
        client.claim(&have);
        sidecar.holder.kill();
        sidecar.holder = sidecar.place.begin(&["hold", "--socket", "holder.sock"]);
        let (mut successor, _) = sidecar.hello(application, json!({}));
        if application == "a" {
            (0..10)
                .for_each(|_| assert!(successor.claim(&have)["shard_count"].is_null() && other.enter("key").is_err()));
        }
        successor.until(&json!({"unfit": "only watching"}), |answer| answer["shard_count"] == 1);
        assert_eq!(Instant::now() >= client.valid_until, application == "b");
        taken_over(&other);
    }
}

#[test]
fn a_successor_frees_the_old_shards_at_once_when_the_old_application_has_ended() {
    const APPLICATION: &str = r#"
import json, os, socket, sys
holder = socket.socket(socket.AF_UNIX)
holder.connect("holder.sock")
options = {"managers": sys.argv[1], "name": "app", "stall_timeout_ms": 3600000}
hello = {"type": "hello", "version": 1, "application": "a", "pid": os.getpid(), "options": options}
holder.sendall(json.dumps(hello).encode() + b"\n")
sys.stdin.read()
"#;
    let mut sidecar = Sidecar::start();
    drop(sidecar.connect());
    let mut python = Command::new("python3");
    python.args(["-c", APPLICATION, &sidecar.manager.1]).current_dir(sidecar.place.path());
    let mut application = python.stdin(Stdio::piped()).spawn().unwrap();
    wait_for("it to join", || sidecar.place.status(&sidecar.manager.1).filter(|it| it["executors"][0].is_object()));
    sidecar.holder.kill();
    sidecar.holder = sidecar.place.begin(&["hold", "--socket", "holder.sock"]);
    let (mut successor, _) = sidecar.hello("b", json!({}));
    (0..2).for_each(|_| assert!(successor.claim(&json!({}))["shard_count"].is_null()));
    // Closes its input, which ends it.
    assert!(application.wait().unwrap().success());
    successor.until(&json!({}), |answer| answer["own"].is_object());
}

#[test]
fn a_location_names_the_owners_id_and_the_tables_revision() {
    let (sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
    let other = sidecar.other(&runtime);
    taken_over(&other);
    let (mut client, _) = sidecar.hello("a", json!({"stall_timeout_ms": 600_000}));
    client.until(&json!({}), |answer| answer["shard_count"] == 1);
    let locate = json!({"type": "locate", "line": 1000, "shard": 0});
    let location = wait_for("the owner", || Some(client.ask(&locate)).filter(|it| it["reason"] == "WRONG_OWNER"));
    let status = sidecar.place.status(&sidecar.manager.1).unwrap();
    assert!(status["executors"].to_string().contains(&location["owner"]["id"].to_string()), "{location} {status}");
    assert!((1..=status["revision"].as_u64().unwrap()).contains(&location["revision"].as_u64().unwrap()));
}

#[test]
fn a_wrong_port_of_the_manager_is_named_with_its_cause() {
    let mut sidecar = Sidecar::start();
    let (http, closed) = (sidecar.manager.0.logged("serving", "http"), free_address());
    for (managers, cause) in [(http, "is not gRPC; this may be an HTTP port"), (closed, "refused")] {
        let socket = format!("{managers}.sock");
        let holder = sidecar.place.begin(&["hold", "--socket", &socket]);
        let (mut client, options) = (sidecar.connect_to(&socket), json!({"managers": managers, "name": "app"}));
        client.ask(&json!({"type": "hello", "version": 1, "application": "a", "options": options}));
        let says_both = |line: &str| line.contains(&managers) && line.contains(cause);
        wait_for(cause, || holder.log().lines().any(says_both).then_some(()));
    }
}

#[test]
fn an_epoch_that_the_application_dropped_is_never_offered_again() {
    let sidecar = Sidecar::start();
    let (mut client, _) = sidecar.owner(json!({}));
    let answer =
        client.until(&json!({"fenced": {"0": 41}}), |answer| answer["own"].is_object() && answer["own"]["0"] != 1);
    assert_eq!(answer["own"]["0"], 42);
}

#[test]
fn a_later_ctrl_c_ends_a_draining_holder_and_its_shard_waits_for_the_lease() {
    let (mut sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
    let (mut client, have) = sidecar.owner(json!({"stall_timeout_ms": 60_000, "grace_ms": 600_000}));
    let other = sidecar.other(&runtime);
    sidecar.holder.terminate();
    client.until(&have, |answer| answer["leaving"].is_object());
    wait_for("a later Ctrl-C to end the holder", || {
        let is_running = sidecar.holder.is_running();
        if is_running {
            sidecar.holder.signal(rustix::process::Signal::INT);
        }
        (!is_running).then_some(())
    });
    let status = sidecar.place.status(&sidecar.manager.1).unwrap();
    assert!(status["totals"]["releasing"] == 1 && other.enter("key").is_err(), "{status}");
}

/// The holder runs in this process, so that a wrong release has time to reach the manager. A real holder exits first.
#[test]
fn a_holder_that_is_stopped_at_once_releases_nothing() {
    let (mut sidecar, runtime) = (Sidecar::start(), Runtime::new().unwrap());
    sidecar.holder.kill();
    let socket = sidecar.place.path().join("holder.sock");
    let holder = runtime.spawn(async move { leasehold_hold::run(&socket, Mode::Sidecar, pending()).await });
    let (mut client, have) = sidecar.owner(json!({"stall_timeout_ms": 60_000, "grace_ms": 600_000}));
    let other = sidecar.other(&runtime);
    sidecar.drain();
    client.until(&have, |answer| answer["leaving"].is_object());
    holder.abort();
    assert!(runtime.block_on(holder).unwrap_err().is_cancelled());
    // A release takes milliseconds. A busy machine can only make this test pass.
    std::thread::sleep(Duration::from_secs(1));
    let status = sidecar.place.status(&sidecar.manager.1).unwrap();
    assert!(status["totals"]["releasing"] == 1 && other.enter("key").is_err(), "{status}");
}

#[test]
fn a_second_copy_with_the_same_address_is_refused_and_the_first_keeps_its_shard() {
    let sidecar = Sidecar::start();
    let mut options = json!({"address": "127.0.0.1:8081", "stall_timeout_ms": 600_000});
    let (mut first, have) = sidecar.owner(options.clone());
    let _holder = sidecar.place.begin(&["hold", "--socket", "second.sock"]);
    let mut second = sidecar.connect_to("second.sock");
    (options["managers"], options["name"]) = (json!(sidecar.manager.1), json!("app"));
    second.ask(&json!({"type": "hello", "version": 1, "application": "b", "options": options}));
    let answer = second.read();
    assert!(answer["code"] == "REJECTED" && answer["message"].as_str().unwrap().contains("127.0.0.1:8081"), "{answer}");
    assert_eq!(first.claim(&have)["own"], have["have"]);
}
