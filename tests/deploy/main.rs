//! What `deploy/` holds, read by the tools that will read it: systemd, docker-compose, and our own binaries.

#![allow(clippy::unwrap_used, missing_docs, reason = "a test")]

mod builds;
mod commands;
mod up;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

const MANAGER: &str = env!("CARGO_BIN_EXE_shard-manager");
const EXECUTOR: &str = env!("CARGO_BIN_EXE_shard-executor");

fn deploy(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(file)
}

fn output(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|why| panic!("{}: {why}", command.get_program().display()))
}

/// Standard output and standard error, for failures.
fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// A root file system with systemd's own units, our units as `change` leaves them, and something to execute.
fn systemd_says(change: impl Fn(String) -> String) -> String {
    let root = tempfile::tempdir().unwrap();
    let units = root.path().join("etc/systemd/system");
    for folder in ["etc/systemd/system", "usr/bin", "lib/systemd"] {
        fs::create_dir_all(root.path().join(folder)).unwrap();
    }
    let copied = output(Command::new("cp").arg("-r").arg("/lib/systemd/system").arg(root.path().join("lib/systemd")));
    assert!(copied.status.success(), "{}", said(&copied));
    for binary in ["shard-manager", "shard-executor"] {
        fs::copy("/bin/true", root.path().join("usr/bin").join(binary)).unwrap();
    }
    for entry in fs::read_dir(deploy("systemd")).unwrap().map(Result::unwrap) {
        if entry.path().extension().is_some_and(|extension| extension == "service") {
            fs::write(units.join(entry.file_name()), change(fs::read_to_string(entry.path()).unwrap())).unwrap();
        }
    }
    let ours = ["leasehold-manager.service", "leasehold-executor@1.service", "leasehold-gateway.service"];
    let verified = output(
        Command::new("systemd-analyze")
            .args(["verify", "--man=no"])
            .arg(format!("--root={}", root.path().display()))
            .args(ours),
    );
    let about_ours: Vec<_> =
        said(&verified).lines().filter(|line| line.contains("leasehold-")).map(String::from).collect();
    assert!(verified.status.success() || !about_ours.is_empty(), "{}", said(&verified));
    about_ours.join("\n")
}

#[test]
fn systemd_accepts_the_units() {
    assert_eq!(systemd_says(|unit| unit), "");
    let refused = systemd_says(|unit| unit.replace("Restart=always", "Restart=sometimes"));
    assert!(refused.contains("sometimes"), "the check would not have noticed: {refused}");
}

/// Runs the shell command of `key` in visits.service, with its files in `folder`. Returns the pause that it would make.
fn run_hook(key: &str, folder: &Path, exit_status: &str) -> String {
    let service = fs::read_to_string(deploy("up/visits.service")).unwrap();
    let line = service.lines().find_map(|line| line.strip_prefix(&format!("{key}=-/bin/sh -c "))).unwrap();
    let script = line.trim_matches('\'').replace("$$", "$").replace("sleep", "echo");
    let script = script.replace("/var/lib/visits", ".").replace("/etc/", "");

    said(&output(Command::new("sh").args(["-c", &script]).env("EXIT_STATUS", exit_status).current_dir(folder)))
}

#[test]
fn t11_systemd_waits_before_it_starts_a_refused_unit_with_the_same_password() {
    // The exit code, the ages in seconds of the last start and of the file with the password, and the pause.
    for (exit_status, start_age, file_age, pause) in
        [("75", 5, 900, "60\n"), ("75", 5, 2, ""), ("75", 600, 900, ""), ("1", 5, 900, "")]
    {
        let folder = tempfile::tempdir().unwrap();
        let set_age = |file: fs::File, seconds| file.set_modified(SystemTime::now() - Duration::from_secs(seconds));
        set_age(fs::File::create(folder.path().join("visits.env")).unwrap(), file_age).unwrap();
        assert_eq!(run_hook("ExecStartPre", folder.path(), ""), "");
        set_age(fs::File::open(folder.path().join("started")).unwrap(), start_age).unwrap();

        assert_eq!(run_hook("ExecStopPost", folder.path(), exit_status), "");
        assert_eq!(run_hook("ExecStartPre", folder.path(), ""), pause, "{exit_status}, {start_age}, {file_age}");
        assert_eq!(run_hook("ExecStartPre", folder.path(), ""), "", "a restart by hand does not wait");
    }
}

/// The environment of every service of the compose file, as docker-compose resolves it: aliases, merges and all.
fn services() -> BTreeMap<String, BTreeMap<String, String>> {
    let resolved = output(Command::new("docker-compose").arg("-f").arg(deploy("compose/compose.yaml")).arg("config"));
    assert!(resolved.status.success(), "{}", said(&resolved));
    let text = format!("\n{}", String::from_utf8(resolved.stdout).unwrap());
    let (_, listed) = text.split_once("\nservices:\n").unwrap();
    let mut services: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    let mut service = String::new();
    for line in listed.lines().take_while(|line| line.is_empty() || line.starts_with(' ')) {
        let depth = line.len() - line.trim_start().len();
        match line.trim().split_once(':') {
            Some((name, "")) if depth == 2 => service = name.to_owned(),
            Some((key, value)) if depth == 6 && key.starts_with("LEASEHOLD__") => {
                let value = value.trim().trim_matches(['"', '\'']).to_owned();
                services.entry(service.clone()).or_default().insert(key.to_owned(), value);
            }
            _ => {}
        }
    }
    services
}

/// `config check` by the binary that a service of this name runs.
fn config_check(service: &str) -> Command {
    let kinds = [("manager", MANAGER, None), ("executor", EXECUTOR, None), ("gateway", EXECUTOR, Some("--route"))];
    let (_, binary, route) = kinds.into_iter().find(|(kind, ..)| service.starts_with(kind)).unwrap();
    let mut command = Command::new(binary);
    command.env_clear().arg("config").args(route).arg("check");
    command
}

/// Creates the files of the compose file's setup services in `folder`, and returns the services pointed at them.
fn services_with_credentials(folder: &Path) -> BTreeMap<String, BTreeMap<String, String>> {
    let compose = fs::read_to_string(deploy("compose/compose.yaml")).unwrap();
    for line in compose.lines().filter(|line| line.ends_with("--if-missing")) {
        let made = output(Command::new(MANAGER).args(line.split_whitespace().skip(1)).current_dir(folder));
        assert!(made.status.success(), "{line}: {}", said(&made));
    }
    let mut services = services();
    for value in services.values_mut().flat_map(BTreeMap::values_mut).filter(|value| value.starts_with("/etc/")) {
        *value = folder.join(Path::new(value).file_name().unwrap()).display().to_string();
    }
    services
}

#[test]
fn docker_compose_accepts_the_compose_file_and_the_binaries_accept_its_services() {
    let folder = tempfile::tempdir().unwrap();
    let services = services_with_credentials(folder.path());
    let managers = services.keys().filter(|name| name.starts_with("manager")).count();
    assert_eq!((services.len(), managers), (8, 3), "{services:?}");
    for (service, environment) in &services {
        let checked = output(config_check(service).envs(environment));
        assert!(checked.status.success(), "{service}: {}", said(&checked));
    }
}

#[test]
fn a_misspelt_variable_in_the_compose_file_would_be_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut environment = services_with_credentials(folder.path()).remove("manager-1").unwrap();
    environment.insert("LEASEHOLD__STORE__URI".to_owned(), "memory:".to_owned());
    let checked = output(config_check("manager-1").envs(&environment));
    assert_eq!(checked.status.code(), Some(78), "{}", said(&checked));
}

#[test]
fn the_binaries_accept_the_configuration_files_beside_the_units() {
    for (service, file) in [("manager", "manager.toml"), ("executor", "executor-1.toml"), ("gateway", "gateway.toml")] {
        // Who installs the units makes the folder and the tokens first.
        let made = tempfile::tempdir().unwrap();
        for token in ["join.token", "admin.token", "caller.token"] {
            assert!(output(Command::new(MANAGER).args(["token", token]).current_dir(&made)).status.success());
        }
        let text = fs::read_to_string(deploy("systemd").join(file)).unwrap();
        let here = made.path().join(file);
        let folder = made.path().to_str().unwrap();
        fs::write(&here, text.replace("/var/lib/leasehold", folder).replace("/etc/leasehold/secrets", folder)).unwrap();
        let checked = output(config_check(service).arg("--config").arg(&here));
        assert!(checked.status.success(), "{file}: {}", said(&checked));
    }
}

/// The number between `before` and the next `unit` in `text`.
fn number_after(text: &str, before: &str, unit: char) -> u64 {
    let (_, rest) = text.split_once(before).unwrap_or_else(|| panic!("no {before:?} in {text}"));
    rest.split(unit).next().unwrap().parse().unwrap()
}

#[test]
fn an_executor_has_time_for_its_drain_and_its_grace_before_it_is_killed() {
    let read = |file: &str| fs::read_to_string(deploy(file)).unwrap();
    let needed = |text: &str, keys: [&str; 2]| keys.iter().map(|key| number_after(text, key, 's')).sum::<u64>() + 25;
    let sample = output(Command::new(EXECUTOR).env_clear().args(["config", "default"]));
    let by_default = needed(&said(&sample), ["stop_drain = \"", "handoff_grace = \""]);
    assert!(number_after(&read("systemd/leasehold-executor@.service"), "TimeoutStopSec=", '\n') >= by_default);
    let compose = read("compose/compose.yaml");
    assert!(number_after(compose.split_once("x-executor:").unwrap().1, "stop_grace_period: ", 's') >= by_default);
    for file in ["kubernetes/sqlite.yaml", "kubernetes/postgres.yaml", "kubernetes/etcd.yaml"] {
        let text = read(file);
        let pod = text.split("\n---\n").find(|object| object.contains("LEASEHOLD__EXECUTOR__NAME")).unwrap();
        let configured = needed(pod, ["__STOP_DRAIN, value: \"", "__HANDOFF_GRACE, value: \""]);
        assert!(number_after(pod, "terminationGracePeriodSeconds: ", '\n') >= configured, "{file}");
        assert!(!pod.contains("admin"), "{file}: executors need no admin token");
    }
}

#[test]
fn a_gateway_has_time_for_its_requests_before_it_is_killed() {
    let read = |file: &str| fs::read_to_string(deploy(file)).unwrap();
    let sample = said(&output(Command::new(EXECUTOR).env_clear().args(["config", "--route", "default"])));
    let grace =
        number_after(sample.split_once("stop_grace =").unwrap().0.rsplit("\n\n").next().unwrap(), "Unset: ", 's');
    let with_tunnels = number_after(&sample, "\ngrace = \"", 's') + 10;
    assert!(number_after(&read("systemd/leasehold-gateway.service"), "TimeoutStopSec=", '\n') >= with_tunnels);
    assert!(number_after(&read("compose/compose.yaml"), "stop_grace_period: ", 's') >= grace + 5);
    let manifests = read("kubernetes/service.yaml");
    let pod = manifests.split("\n---\n").find(|object| object.contains("LEASEHOLD__ROUTE__MANAGERS")).unwrap();
    let hook = number_after(pod, "\"seconds\":", '}');
    assert!(number_after(pod, "terminationGracePeriodSeconds: ", '\n') >= hook + grace + 5);
}

#[test]
fn the_chart_and_the_compose_file_use_this_versions_image() {
    for (file, prefix) in [("helm/Chart.yaml", "appVersion: "), ("compose/compose.yaml", "localhost/leasehold:")] {
        let expected = format!("{prefix}{}", env!("CARGO_PKG_VERSION"));
        assert!(fs::read_to_string(deploy(file)).unwrap().contains(&expected), "{file} lacks {expected}");
    }
}

/// With line tables a binary has 190 MB.
#[test]
fn the_profile_of_cargo_install_strips_the_binaries() {
    let manifest = fs::read_to_string(deploy("../Cargo.toml")).unwrap();
    let profile = manifest.split("\n[").find(|section| section.starts_with("profile.release]")).unwrap();
    assert!(profile.lines().any(|line| line == "strip = true"), "{profile}");
}
