//! SIGTERM, a second signal, and what a panic does.

use crate::processes::{Place, Process, executor_binary, free_address, text, wait_for};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open};
use std::fs;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const HANGUP_IGNORED: &str = "SIGHUP is ignored; a changed configuration needs a restart";

/// R37, R26 (b): SIGTERM gives everything back at once and ends with 0.
#[test]
fn a_terminated_executor_gives_its_shards_back_and_ends_with_0() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set", "lease.profile=wan"]);
    let address = manager.address();
    let wan = ["--set", "lease.profile=wan"];
    let mut leaving = place.executor(&address, "executor-1", &wan);
    let _staying = place.executor(&address, "executor-2", &wan);
    place.served(&address, 2);
    let began = Instant::now();
    leaving.terminate();
    assert_eq!(leaving.ended().code(), Some(0));
    place.served(&address, 1);
    assert!(began.elapsed() < Duration::from_secs(30), "long before a lease of 60 s: {:?}", began.elapsed());
}

/// R37
#[test]
fn a_terminated_manager_ends_with_0_within_seconds() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let _executor = place.executor(&address, "executor-1", &[]);
    place.served(&address, 1);
    let began = Instant::now();
    manager.terminate();
    assert_eq!(manager.ended().code(), Some(0));
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
}

/// R37: SIGTERM while it tries to register ends it, too.
#[test]
fn an_executor_without_a_manager_ends_on_sigterm() {
    let place = Place::new();
    let mut executor = place.executor(&free_address(), "executor-1", &[]);
    executor.address();
    executor.terminate();
    assert_eq!(executor.ended().code(), Some(0));
}

/// R37
#[test]
fn a_repeated_sigterm_is_the_same_request_and_only_a_later_ctrl_c_forces_the_end() {
    let place = Place::new();
    // With it the answer to a deregistration is waited for longest: 5 s. Then it would end with 0.
    let wan = ["--set", "lease.profile=wan"];
    let mut manager = place.manager_with(&wan);
    let address = manager.address();
    let mut executor = place.executor(&address, "executor-1", &wan);
    place.served(&address, 1);
    manager.signal(Signal::STOP);
    let began = Instant::now();
    executor.terminate();
    // Two signals that come before the first one is taken are one.
    wait_for("the first signal", || executor.log().contains("draining;").then_some(()));
    executor.terminate();
    assert_eq!(executor.logged("already stopping", "signal"), "SIGTERM");
    wait_for("a Ctrl-C that is late enough", || {
        executor.signal(Signal::INT);
        (!executor.is_running()).then_some(())
    });
    assert_eq!(executor.ended().code(), Some(1));
    assert!(began.elapsed() >= Duration::from_secs(1), "an early Ctrl-C is the same request");
}

#[test]
fn servers_go_on_after_sighup() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let (mut executor, mut gateway) = (place.executor(&address, "executor-1", &[]), place.gateway(&address));
    executor.address();
    gateway.logged("routing", "http");
    for process in [&mut manager, &mut executor, &mut gateway] {
        process.signal(Signal::HUP);
        process.logged(HANGUP_IGNORED, "level");
    }
    assert_eq!(place.invoke(&address, "counter/a", "increment")["payload"]["value"], 1);
}

#[test]
fn a_command_stops_in_order_on_sighup_unless_it_runs_under_nohup() {
    let place = Place::new();
    let hung_up = |disposition: &str| {
        let mut command = Command::new("env");
        command.args([disposition, executor_binary()]);
        let process = place.begin_as(command, &["invoke", "counter/a", "get", "--manager", &free_address()]);
        wait_for("its signal handlers", || process.catches_sigterm().then_some(()));
        process.signal(Signal::HUP);
        process
    };
    assert_eq!(hung_up("--default-signal=HUP").ended().code(), Some(75));
    hung_up("--ignore-signal=HUP").logged(HANGUP_IGNORED, "level");
}

/// A panic on any thread aborts the whole process: nothing may go on renewing or admitting with a dead part inside.
#[test]
fn a_panic_anywhere_ends_the_process() {
    const CHILD: &str = "LEASEHOLD_TEST_PANICS";
    if std::env::var_os(CHILD).is_some() {
        leasehold::cli::abort_on_panic("test");
        drop(std::thread::spawn(|| panic!("a part died")).join());
        std::process::exit(0);
    }
    let name = "stopping::a_panic_anywhere_ends_the_process";
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(CHILD, "1")
        .output()
        .unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&output.status), Some(6), "SIGABRT");
    assert!(text(&output.stderr).contains("a part died"), "{}", text(&output.stderr));
}

/// Ends the listener at `address` under the process that has it.
fn end_listener(process: &Process, address: &str) {
    let port = address.parse::<SocketAddr>().unwrap().port();
    let sockets = fs::read_to_string(format!("/proc/{}/net/tcp", process.pid())).unwrap();
    let listens = |line: &&str| line.contains(&format!(":{port:04X} 00000000:0000 0A"));
    let inode = sockets.lines().find(listens).unwrap().split_whitespace().nth(9).unwrap();
    let is_it = |fd: &PathBuf| fs::read_link(fd).is_ok_and(|to| to == Path::new(&format!("socket:[{inode}]")));
    let mut fds = fs::read_dir(format!("/proc/{}/fd", process.pid())).unwrap().map(|entry| entry.unwrap().path());
    let fd = fds.find(is_it).unwrap().file_name().unwrap().to_str().unwrap().parse().unwrap();
    let pid = Pid::from_raw(i32::try_from(process.pid()).unwrap()).unwrap();
    let process = pidfd_open(pid, PidfdFlags::empty()).unwrap();
    let listener = pidfd_getfd(process, fd, PidfdGetfdFlags::empty()).unwrap();
    TcpStream::from(listener).shutdown(Shutdown::Both).unwrap();
}

/// Nobody can call it any more: a supervisor has to start it again, and must hear of it.
#[test]
fn a_process_whose_grpc_listener_dies_ends_with_1() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let mut executor = place.executor(&address, "executor-1", &[]);
    let mut gateway = place.gateway(&address);
    place.served(&address, 1);
    let (called, routes) = (executor.address(), gateway.logged("routing", "grpc"));
    for (process, address) in [(&mut gateway, routes), (&mut executor, called), (&mut manager, address)] {
        end_listener(process, &address);
        assert_eq!(process.ended().code(), Some(1));
        assert!(process.log().contains("gRPC is not served any more"), "{}", process.log());
    }
}
