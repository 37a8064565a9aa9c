//! The log holds nothing up, stays short, and can be indexed.

use crate::processes::{Place, executor_binary, free_address, manager_binary, text, wait_for};
use leasehold_harness::Process;
use rustix::process::Signal;
use std::process::Command;

#[test]
fn a_log_that_nobody_reads_stops_neither_serving_nor_the_end() {
    let (place, address) = (Place::new(), free_address());
    let (_never_read, pipe) = std::io::pipe().unwrap();
    let start = |binary: &str, settings: &[&str]| {
        let mut command = Command::new(binary);
        command.args(["serve", "--log", "leasehold=debug", "--set", "listen.http=127.0.0.1:0"]);
        command.args(settings.iter().flat_map(|setting| ["--set", *setting]));
        Process::start(binary, command.current_dir(place.path()).stderr(pipe.try_clone().unwrap()))
    };
    // At debug level each shard is a line: several times what a pipe holds.
    let (listen, managers) = (format!("listen.grpc={address}"), format!("executor.managers={address}"));
    let manager = start(
        manager_binary(),
        &[&listen, "cluster.shard_count=1024", "rebalance.settle=200ms", "store.url=sqlite:m.db"],
    );
    let executor = start(executor_binary(), &[&managers, "listen.grpc=127.0.0.1:0", "oplog.url=sqlite:oplogs"]);
    place.served(&address, 1);
    assert_eq!(place.invoke(&address, "counter/a", "increment")["payload"]["value"], 1);
    for mut process in [executor, manager] {
        process.signal(Signal::TERM);
        assert_eq!(wait_for("its end", || process.ended().unwrap()).code(), Some(0));
    }
}

#[test]
fn a_change_is_one_line_however_many_shards_it_moves() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set", "cluster.shard_count=512", "--set", "lease.profile=wan"]);
    let address = manager.address();
    let mut executor = place.executor(&address, "executor-1", &["--set", "lease.profile=wan"]);
    place.invoke(&address, "counter/a", "increment");
    for process in [&mut executor, &mut manager] {
        process.terminate();
        process.ended();
        assert!(process.log().lines().count() < 40);
    }
    assert_eq!(manager.every("ownership changed", "shard_ids"), ["0-511", "0-511"]);
    for message in ["shards gained", "shards not admitted any more", "shards let go of"] {
        assert_eq!(executor.every(message, "shard_ids"), ["0-511"], "{message}");
    }
}

#[test]
fn at_debug_level_each_shard_has_its_own_line_ownership_changed() {
    let (place, address) = (Place::new(), free_address());
    let log = place.path().join("manager.log");
    let mut command = Command::new(manager_binary());
    command.args(["serve", "--log=leasehold=debug", "--set=listen.http=127.0.0.1:0", "--set=store.url=memory:"]);
    command.args([&format!("--set=listen.grpc={address}"), "--set=cluster.shard_count=4", "--set=rebalance.settle=0s"]);
    let _manager = Process::start("manager", command.stderr(std::fs::File::create(&log).unwrap()));
    let _executor = place.executor(&address, "a", &[]);
    let log = wait_for("the summary", || std::fs::read_to_string(&log).ok().filter(|log| log.contains("shard_ids")));
    assert_eq!(log.matches("ownership changed shard=").count(), 4, "{log}");
}

/// Collectors refuse a line whose field has another type than before. `%name` and `?name` log text. This reads the source,
/// because most lines are logged only when something fails.
#[test]
fn log_fields_that_are_numbers_are_never_logged_as_text() {
    let numbers = "(shards?|epoch|revision|applied|held|recorded|floor|failed|agents|executors|limit|bytes|code)";
    // `?4` is a parameter in SQL.
    let pattern = format!(r"(^|[(,]) *([%?]{numbers},|{numbers} = [%?]([^0-9]|$))");
    let found = Command::new("grep")
        .args([
            "-rnE",
            "--include=*.rs",
            "--exclude-dir=target",
            "--exclude-dir=tests",
            &pattern,
            env!("CARGO_MANIFEST_DIR"),
        ])
        .output()
        .unwrap();
    assert_eq!(found.status.code(), Some(1), "{}{}", text(&found.stdout), text(&found.stderr));
}
