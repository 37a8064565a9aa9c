//! Commands that are pointed at the wrong thing, or stopped half-way: what is said is what is so, with what to do.

use crate::processes::{Place, Process, executor_binary, free_address, refused, text, wait_for};
use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

/// A gateway's two ports.
fn other_ports(gateway: &mut Process) -> [String; 2] {
    [gateway.logged("routing", "grpc"), gateway.logged("routing", "http")]
}

#[test]
fn a_managers_command_at_another_port_is_told_that_it_is_one() {
    let place = Place::new();
    let mut gateway = place.gateway(&free_address());
    let [grpc, http] = other_ports(&mut gateway);
    for (port, what) in [(&grpc, "it serves gRPC, but something else"), (&http, "an HTTP port")] {
        for command in [vec!["status"], vec!["shards"], vec!["drain", "executor-1"], vec!["explain", "counter/a"]] {
            let output = place.manager(&[&command[..], &["--manager", port]].concat());
            refused(&output, 69, &[&format!("{port} is not a manager's gRPC port"), what, "--manager", "listen.grpc"]);
        }
    }
    // Beside one that is a manager it does no harm; beside one that does not answer it is told, too.
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    assert!(place.status(&format!("{grpc},{address}")).is_some());
    let both = format!("{grpc},{}", free_address());
    let output = place.manager(&["status", "--manager", &both]);
    refused(&output, 69, &["not reached", &format!("{grpc} is not a manager's gRPC port")]);
}

#[test]
fn a_call_through_another_port_than_a_gateways_is_told_that_it_is_one() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let mut gateway = place.gateway(&address);
    let [_, http] = other_ports(&mut gateway);
    for (port, what) in [(&address, "it serves gRPC, but something else"), (&http, "an HTTP port")] {
        let began = Instant::now();
        let output = place.executor_command(&["invoke", "counter/a", "increment", "--gateway", port]);
        refused(&output, 69, &[&format!("{port} is not a gateway's gRPC port"), what, "--gateway", "listen.grpc"]);
        assert!(began.elapsed() < Duration::from_secs(20), "not only at its deadline of 30 s");
    }
    let output = place.executor_command(&["invoke", "counter/a", "increment", "--manager", &http, "--timeout", "1s"]);
    refused(&output, 69, &[&format!("{http} is not a manager's gRPC port"), "listen.grpc"]);
}

#[test]
fn a_call_that_is_stopped_says_that_it_has_not_run_if_nobody_took_it() {
    let place = Place::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let there = silent.local_addr().unwrap().to_string();
    for (flag, address, says) in [
        ("--manager", free_address(), "the call has not run: nobody took it"),
        ("--gateway", free_address(), "the call has not run: nobody took it"),
        ("--gateway", there, "the call may have run"),
    ] {
        let mut call = place.begin(&["invoke", "counter/a", "increment", flag, &address, "--timeout", "1h"]);
        // Before that it would be ended by one.
        wait_for("it to catch signals", || call.catches_sigterm().then_some(()));
        let _kept_open = says.contains("may").then(|| silent.accept().unwrap());
        call.terminate();
        assert_eq!(call.ended().code(), Some(75), "{}", call.log());
        assert!(call.log().contains(&format!("SIGTERM: stopped waiting; {says}")), "{flag} {address}: {}", call.log());
    }
}

#[test]
fn a_command_that_waits_for_long_says_so() {
    let (place, address) = (Place::new(), free_address());
    let begin = |command: &[&str]| place.begin(&[command, &["--manager", &address, "--timeout", "1h"]].concat());
    let commands = [&["invoke", "counter/a", "increment"][..], &["delete", "counter/a"], &["agents"]].map(begin);
    for mut command in commands {
        wait_for("it to say so", || command.log().contains("no answer yet; trying for 1h").then_some(()));
        assert!(command.is_running());
    }
}

#[test]
fn progress_that_cannot_be_kept_is_refused_before_anything_is_sent() {
    let place = Place::new();
    fs::write(place.path().join("text"), "a b c").unwrap();
    let load = |file: &str| {
        place.executor_command(&["load", "text", "--progress", file, "--manager", &free_address(), "--timeout", "1s"])
    };
    refused(&load("/nosuch/p.json"), 64, &["--progress /nosuch/p.json", "No such file", "nothing was sent"]);
    refused(&load("."), 64, &["--progress ."]);
    assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1, "nothing is left behind");
}

#[test]
fn progress_of_another_way_to_count_names_what_differs() {
    let place = Place::new();
    fs::write(place.path().join("text"), "a b c").unwrap();
    let load = |more: &[&str]| {
        let args = ["load", "text", "--progress", "p.json", "--timeout", "50ms", "--manager", &free_address()];
        place.executor_command(&[&args[..], more].concat())
    };
    assert_eq!(load(&["--per", "word"]).status.code(), Some(1), "no call is answered, the progress is kept");
    refused(&load(&["--per", "line"]), 64, &["another --per: word, now line"]);
    refused(&load(&["--type", "tally"]), 64, &["another --type: counter, now tally"]);
    fs::write(place.path().join("text"), "a b c d").unwrap();
    refused(&load(&[]), 64, &["another FILE"]);
}

#[test]
fn a_store_whose_folder_cannot_be_is_a_wrong_configuration() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set", "store.url=sqlite:no/such/manager.db"]);
    assert_eq!(manager.ended().code(), Some(78));
    let folder = place.path().join("no/such");
    assert!(manager.log().contains(&format!("there is no folder {};", folder.display())), "{}", manager.log());
    fs::write(place.path().join("file"), "").unwrap();
    let mut executor = place.executor(&free_address(), "executor-1", &["--set", "oplog.url=sqlite:file/oplogs"]);
    assert_eq!(executor.ended().code(), Some(78));
    assert!(executor.log().contains("the folder file/oplogs cannot be made"), "{}", executor.log());
}

#[test]
fn a_second_manager_that_comes_through_a_link_is_told_who_holds_the_file() {
    let place = Place::new();
    let mut first = place.manager_with(&[]);
    let address = first.address();
    std::os::unix::fs::symlink("manager.db", place.path().join("link.db")).unwrap();
    let mut second = place.manager_with(&["--set", "store.url=sqlite:link.db"]);
    assert_eq!(second.ended().code(), Some(75));
    let said = second.log();
    assert!(said.contains("link.db (that is ") && said.contains(&address), "{said}");
}

/// A machine's next tenant has its address, and may be of another cluster.
#[test]
fn no_call_runs_in_another_cluster_whose_executor_has_the_address_of_a_dead_one() {
    let (one, two) = (Place::new(), Place::new());
    let (address, wan) = (format!("listen.grpc={}", free_address()), "lease.profile=wan");
    let (mut manager, mut other) =
        (one.manager_with(&["--set", wan]), two.manager_with(&["--set", "cluster.name=two"]));
    let (manager, other) = (manager.address(), other.address());
    let mut executor = one.executor(&manager, "executor-1", &["--set", wan, "--set", &address]);
    one.served(&manager, 1);
    executor.kill();
    let _tenant = two.executor(&other, "stranger", &["--set", "cluster.name=two", "--set", &address]);
    two.served(&other, 1);
    let call = ["invoke", "counter/a", "increment", "--timeout", "3s", "--json", "--manager", &manager];
    let output = one.executor_command(&call);
    assert!(!output.status.success(), "answered from elsewhere: {}", text(&output.stdout));
}

/// The same of a manager: a gateway is told of no cluster, and takes whatever table it gets.
#[test]
fn no_gateway_goes_over_to_another_cluster_whose_manager_has_the_address_of_a_dead_one() {
    let (one, two) = (Place::new(), Place::new());
    let address = free_address();
    let mut manager = one.manager_at(&address, &[]);
    let mut executor = one.executor(&address, "executor-1", &[]);
    one.served(&address, 1);
    let mut gateway = one.gateway(&address);
    let through = gateway.logged("routing", "grpc");
    let call = ["invoke", "counter/a", "increment", "--timeout", "10s", "--json", "--gateway", &through];
    assert!(one.executor_command(&call).status.success());
    manager.kill();
    executor.kill();
    let _tenant = two.manager_at(&address, &["--set", "cluster.name=two"]);
    let _stranger = two.executor(&address, "stranger", &["--set", "cluster.name=two"]);
    two.served(&address, 1);
    let output = one.executor_command(&call);
    assert!(!output.status.success(), "answered from elsewhere: {}", text(&output.stdout));
}

#[test]
fn a_list_of_agents_is_given_up_in_time_when_nobody_answers() {
    let place = Place::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let began = Instant::now();
    let output = place.executor_command(&["agents", "--timeout", "1s", "--manager", &address]);
    refused(&output, 75, &[&address, "no answer within 1s"]);
    assert!(began.elapsed() < Duration::from_secs(5), "it took {:?}", began.elapsed());
}

#[test]
fn a_time_beyond_all_clocks_is_no_reason_to_abort() {
    let output = Place::new().manager(&["status", "--timeout", "500000000000y", "--manager", &free_address()]);
    refused(&output, 69, &["not reached"]);
}

#[test]
fn of_a_file_without_a_size_no_more_is_read_than_of_any_other() {
    let script = format!("ulimit -v 1500000; exec {} load /dev/zero --manager {}", executor_binary(), free_address());
    let output = Command::new("sh").args(["-c", &script]).output().unwrap();
    refused(&output, 64, &["at most 67108864 are read"]);
}

/// A copy has the mark of its original, so both register: what moves from one to the other has lost its state.
#[test]
fn executors_that_keep_oplogs_in_folders_of_their_own_are_shown_as_trouble() {
    let (one, two) = (Place::new(), Place::new());
    let mut manager = one.manager_with(&[]);
    let address = manager.address();
    let mut maker = one.executor(&address, "executor-1", &[]);
    one.served(&address, 1);
    maker.terminate();
    maker.ended();
    assert!(Command::new("cp").arg("-r").arg(one.path().join("oplogs")).arg(two.path()).status().unwrap().success());
    let _first = one.executor(&address, "executor-1", &[]);
    let _second = two.executor(&address, "executor-2", &[]);
    let status = || text(&one.manager(&["status", "--manager", &address]).stdout);
    wait_for("the trouble is shown", || {
        status().contains("executor-1 and executor-2 keep oplogs in different stores").then_some(())
    });
}
