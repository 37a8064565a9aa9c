//! The first things that somebody types, with as little as possible: they work, or say what to type instead.

use crate::processes::{Place, Process, executor_binary, manager_binary, refused, text};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const ANY_PORTS: &[&str] = &["--set", "listen.grpc=127.0.0.1:0", "--set", "listen.http=127.0.0.1:0"];

/// Without any configuration but free ports.
fn serve(place: &Place, binary: &str, more: &[&str]) -> Process {
    place.begin_as(Command::new(binary), &[&["serve"], ANY_PORTS, more].concat())
}

/// A path that somebody wrote may be mistyped, or on a disk that is not mounted.
#[test]
fn a_folder_is_made_for_a_built_in_store_and_for_no_other() {
    let place = Place::new();
    let checked = place.manager(&["config", "check"]);
    assert!(checked.status.success(), "{}", text(&checked.stderr));
    let mut manager = serve(&place, manager_binary(), &[]);
    manager.address();
    assert!(place.path().join("leasehold-data/manager.db").exists());
    let elsewhere = ["--set", "store.url=sqlite:data/manager.db"];
    for command in [["config", "check"].as_slice(), &["serve"]] {
        let output = place.manager(&[command, ANY_PORTS, &elsewhere].concat());
        refused(&output, 78, &["store.url = sqlite:data/manager.db", "there is no folder", "make it"]);
    }
    let elsewhere = ["--set", "oplog.url=sqlite:data/oplogs"];
    for command in [["config", "check"].as_slice(), &["serve", "--set", "executor.managers=127.0.0.1:1"]] {
        let output = place.executor_command(&[command, ANY_PORTS, &elsewhere].concat());
        refused(&output, 78, &["oplog.url = sqlite:data/oplogs", "there is no folder data;", "make it"]);
    }
    assert!(!place.path().join("data").exists());
}

fn everything_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| if path.is_dir() { [everything_in(&path), vec![path]].concat() } else { vec![path] })
        .collect()
}

/// The manager's store has what executors prove themselves with, oplogs have what agents were told.
#[test]
fn what_processes_keep_is_for_their_user_alone() {
    let place = Place::new();
    let mut manager = serve(&place, manager_binary(), &["--set", "lease.profile=fast"]);
    let address = manager.address();
    let managers = format!("executor.managers={address}");
    let archive = format!("oplog.archive.url=file://{}/leasehold-data/archive", place.path().display());
    let archived = ["--set", "oplog.archive.to=blobs", "--set", &archive];
    let _executor = serve(&place, executor_binary(), &[&["--set", &managers], &archived[..]].concat());
    place.served(&address, 1);
    place.invoke(&address, "counter/a", "increment");
    let data = place.path().join("leasehold-data");
    let kept = [everything_in(&data), vec![data]].concat();
    for name in ["leasehold-data", "manager.db", "manager.db-wal", "manager.db.owner", "oplogs", "archive"] {
        assert!(kept.iter().any(|path| path.ends_with(name)), "{name} is missing in {kept:?}");
    }
    for path in kept {
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{}: {mode:o}", path.display());
    }
}

#[test]
fn a_word_that_is_no_level_is_refused_and_not_taken_for_a_target() {
    let place = Place::new();
    for word in ["warning", "verbose", "debg", "info,debg", "leasehold"] {
        let output = place.manager(&["config", "check", "--log", word]);
        refused(&output, 64, &[word, "expected", "error, warn, info, debug, trace", "TARGET=LEVEL"]);
    }
    let output = Command::new(executor_binary()).args(["config", "check"]).env("LEASEHOLD_LOG", "debg").output();
    refused(&output.unwrap(), 64, &["LEASEHOLD_LOG", "debg"]);
    for filter in ["warn", "INFO", "off", "info,leasehold_actors=debug", "leasehold=trace"] {
        let output = place.manager(&["config", "check", "--log", filter]);
        assert!(output.status.success(), "{filter}: {}", text(&output.stderr));
    }
}

#[test]
fn u8_dev_checks_its_settings_and_refuses_those_that_it_would_not_apply() {
    let place = Place::new();
    refused(&place.manager(&["--set", "route.acess_log=true", "dev"]), 78, &["did you mean route.access_log?"]);
    refused(&place.manager(&["dev", "--set", "admin.token_file=./x"]), 64, &["TLS or tokens", "dev --tls"]);
    refused(&place.manager(&["dev", "kill", "executor-1", "--set", "log.level=info"]), 64, &["the dev that runs"]);
    refused(&place.manager(&["dev", "--", "no-such-program"]), 64, &["no-such-program", "PATH"]);
    // A file that the environment names is for processes that serve.
    let mut kill = Command::new(manager_binary());
    kill.args(["dev", "kill", "executor-1"]).env("XDG_RUNTIME_DIR", place.path()).env("LEASEHOLD_CONFIG", "x");
    refused(&kill.output().unwrap(), 69, &["no `shard-manager dev` of yours"]);
}

#[test]
fn a_managers_command_asks_where_the_named_configuration_says_that_it_is() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let (_, port) = address.rsplit_once(':').unwrap();
    for grpc in [&address, &format!("0.0.0.0:{port}")] {
        fs::write(place.path().join("m.toml"), format!("[listen]\ngrpc = \"{grpc}\"\n")).unwrap();
        let output = place.manager(&["--config", "m.toml", "shards"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    let mut named_twice = Command::new(manager_binary());
    named_twice.args(["--config", "m.toml", "shards"]).env("LEASEHOLD_CONFIG", "m.toml").current_dir(place.path());
    assert!(named_twice.output().unwrap().status.success(), "also if the environment names it");
    let mut by_environment = Command::new(manager_binary());
    by_environment.arg("shards").env("LEASEHOLD_CONFIG", "m.toml").current_dir(place.path());
    assert!(by_environment.output().unwrap().status.success(), "also if only the environment does");
    by_environment.args(["--manager", &address]).env("LEASEHOLD_CONFIG", "another's.toml");
    assert!(by_environment.output().unwrap().status.success(), "which says nothing to who is told whom to ask");
    fs::write(place.path().join("e.toml"), format!("[executor]\nname = \"e\"\nmanagers = [\"{address}\"]\n")).unwrap();
    let mut by_an_executors = Command::new(manager_binary());
    by_an_executors.arg("shards").env("LEASEHOLD_CONFIG", "e.toml").current_dir(place.path());
    assert!(by_an_executors.output().unwrap().status.success(), "an executor's file says it, too");
    let output = place.manager(&["shards", "--set", "listen.grpc=127.0.0.1:1", "--manager", &address]);
    assert!(output.status.success(), "--manager is stronger: {}", text(&output.stderr));
    refused(&place.manager(&["status", "--config", "absent.toml", "--manager", &address]), 78, &["absent.toml"]);
    refused(&place.manager(&["status", "--set", "listen.grpc=127.0.0.1:0"]), 78, &["listen.grpc", "--manager"]);
}

#[test]
fn an_executors_command_asks_the_managers_of_the_named_configuration() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let mut executor = place.executor(&address, "e1", &[]);
    executor.address();
    fs::write(place.path().join("e.toml"), format!("[executor]\nmanagers = [\"{address}\"]\n")).unwrap();
    fs::write(place.path().join("words"), "one two two").unwrap();
    for (command, says) in [
        (&["invoke", "counter/a", "increment"][..], "{\"value\":1}"),
        (&["agents"], "counter/a"),
        (&["load", "words"], "3"),
        (&["counts", "words"], "2 two"),
        (&["delete", "counter/a"], "deleted"),
    ] {
        let output = place.executor_command(&[&["--config", "e.toml"], command].concat());
        let said = text(&output.stdout);
        assert!(output.status.success() && said.contains(says), "{command:?}: {said}{}", text(&output.stderr));
    }
    let mut in_a_container = Command::new(executor_binary());
    let variables = [("LEASEHOLD__EXECUTOR__MANAGERS", &*address), ("LEASEHOLD__LISTEN__GRPC", "0.0.0.0:7480")];
    assert!(in_a_container.arg("agents").envs(variables).output().unwrap().status.success());
    let through = ["invoke", "counter/a", "get", "--gateway", "127.0.0.1:1", "--config", "absent.toml"];
    refused(&place.executor_command(&through), 78, &["absent.toml"]);
    let elsewhere = ["agents", "--set", "executor.managers=127.0.0.1:1", "--manager", &address];
    assert!(place.executor_command(&elsewhere).status.success(), "--manager is stronger");
    refused(
        &place.executor_command(&["agents", "--config", "absent.toml", "--manager", &address]),
        78,
        &["absent.toml"],
    );
}
