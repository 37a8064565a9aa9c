//! Executors that stop, restart or leave for good, also while the manager restarts.

use crate::lookup::with_ports;
use crate::processes::{Place, Process, free_address, manager_binary, refused, text, wait_for};
use crate::replicas::Replica;
use crate::status::wait_for_status;
use serde_json::Value;
use std::process::{Command, Output};

/// No lease ends during a test.
const LONG: &str = "--set=lease.duration=10m";
const SHORT: &str = "--set=lease.duration=3s";

struct Cluster {
    manager: Replica,
    lease: &'static str,
    place: Place,
}

impl Cluster {
    fn start<const N: usize>(lease: &'static str, names: [&str; N]) -> (Self, [Process; N]) {
        let place = Place::new();
        let cluster =
            Self { manager: with_ports(place.manager_at(&free_address(), &[lease]), "serving"), lease, place };
        let executors = names.map(|name| cluster.executor(name));
        cluster.place.served(&cluster.manager.grpc, N);
        executors.iter().for_each(|executor| executor.wait_for_log("lease live"));
        (cluster, executors)
    }

    fn executor(&self, name: &str) -> Process {
        self.place.executor(&self.manager.grpc, name, &[])
    }

    fn restart_manager(&mut self) {
        self.manager.process.kill();
        self.manager = with_ports(self.place.manager_at(&self.manager.grpc, &[self.lease]), "serving");
    }

    fn run(&self, args: &[&str]) -> Output {
        self.place.manager(&[args, &["--manager", &self.manager.grpc]].concat())
    }

    fn change(&self, args: &[&str]) {
        let output = self.run(args);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }

    /// Starts the chart's `preStop` command in the environment of the executor `name`.
    fn hook(&self, name: &str) -> Process {
        let mut command = Command::new(manager_binary());
        command.env("LEASEHOLD__EXECUTOR__NAME", name).env("LEASEHOLD_MANAGER", &self.manager.grpc);
        self.place.begin_as(command, &["drain", "--wait=60s", "--reason=pod is stopping"])
    }

    /// The row of the newest life under `name`; null if there is none.
    fn row(&self, name: &str) -> Value {
        let status = wait_for("a status", || self.place.status(&self.manager.grpc));
        let mut rows = status["executors"].as_array().unwrap().iter();
        rows.find(|row| row["name"] == name && row["superseded"] == false).cloned().unwrap_or_default()
    }

    /// Kills `executor`, starts another under its `name`, and says whether that one is drained.
    fn comes_back_drained(&self, executor: &mut Process, name: &str) -> bool {
        executor.kill();
        *executor = self.executor(name);
        executor.wait_for_log("lease live");
        self.row(name)["draining"].as_bool().unwrap()
    }

    fn wait_for_restart_answer(&self, query: &str, answer: &str) {
        let expected = (if answer == "yes" { 200 } else { 503 }, format!("{answer}\n"));
        wait_for(answer, || (self.manager.get(&format!("/v1/may-restart{query}")) == expected).then_some(()));
    }
}

/// R37
#[test]
fn an_executor_that_stops_while_the_manager_restarts_gives_its_shards_back() {
    let (mut cluster, [mut a, _b]) = Cluster::start(LONG, ["a", "b"]);
    a.wait_for_log("shards gained");
    cluster.manager.process.kill();
    let swept = a.every("shards let go of", "shard_ids").len();
    a.terminate();
    wait_for("its sweep", || (a.every("shards let go of", "shard_ids").len() > swept).then_some(()));
    cluster.restart_manager();
    assert!(a.ended().success());
    assert_eq!(cluster.row("a"), Value::Null);
    cluster.place.served(&cluster.manager.grpc, 1);
}

#[test]
fn an_executor_that_cannot_deregister_says_so_once_and_exits_with_0() {
    let (mut cluster, [mut a]) = Cluster::start(LONG, ["a"]);
    cluster.manager.process.kill();
    a.terminate();
    assert!(a.ended().success());
    assert_eq!(a.log().matches("could not deregister").count(), 1);
}

#[test]
fn drain_wait_waits_for_a_manager_that_is_restarting() {
    let (mut cluster, _executors) = Cluster::start("--set=lease.duration=30s", ["a", "b"]);
    cluster.manager.process.kill();
    refused(&cluster.run(&["drain", "a", "--wait=300ms"]), 75, &["after 300ms", "no manager confirmed"]);
    let mut hook = cluster.hook("a");
    hook.wait_for_log("trying again");
    cluster.restart_manager();
    assert!(hook.ended().success());
    assert_eq!(cluster.row("b")["owned"], 16);
    assert!(text(&cluster.run(&["history"]).stdout).contains("pod is stopping"));
}

#[test]
fn the_drain_of_a_stop_hook_survives_the_manager_and_ends_with_its_process() {
    let (mut cluster, [mut a, _b]) = Cluster::start(LONG, ["a", "b"]);
    assert!(cluster.hook("a").ended().success());
    cluster.restart_manager();
    assert_eq!(cluster.row("a")["draining"], true);
    assert!(!cluster.comes_back_drained(&mut a, "a"));
}

#[test]
fn a_drain_of_the_name_outranks_one_of_the_process() {
    let (cluster, [mut a]) = Cluster::start(LONG, ["a"]);
    let (name, process) = (&["drain", "a"][..], &["drain", "a", "--until-exit"][..]);
    for (drains, stays) in [([process, process], false), ([name, process], true), ([process, name], true)] {
        drains.into_iter().for_each(|drain| cluster.change(drain));
        assert_eq!(cluster.comes_back_drained(&mut a, "a"), stays, "{drains:?}");
        cluster.change(&["undrain", "a"]);
    }
    refused(&cluster.run(&["drain", "z", "--until-exit", "--wait"]), 64, &["no executor z; there are a"]);
    refused(&cluster.run(&["drain"]), 64, &["name the executor"]);
}

#[test]
fn the_only_executor_that_is_not_drained_may_not_restart_but_a_drained_one_may() {
    const NO: &str = "no: b is the only executor that is not drained";
    let (cluster, _executors) = Cluster::start(LONG, ["a", "b"]);
    cluster.wait_for_restart_answer("?executor=b", "yes");
    cluster.change(&["drain", "a", "--wait"]);
    for (query, answer) in
        [("", NO), ("?executor=b", NO), ("?executor=a", "yes"), ("?executor=z", "no: no executor z is registered")]
    {
        cluster.wait_for_restart_answer(query, answer);
    }
    assert_eq!(cluster.manager.get("/v1/may-restart?executor=").0, 400);
}

#[test]
fn a_forgotten_executor_is_no_problem_until_it_leaves_again() {
    let (mut cluster, [_a, _b, mut c]) = Cluster::start(SHORT, ["a", "b", "c"]);
    refused(&cluster.run(&["forget", "c"]), 64, &["is registered: stop it"]);
    refused(&cluster.run(&["forget", "z"]), 64, &["an executor that has left"]);
    c.kill();
    let manager = ["--manager", &cluster.manager.grpc];
    wait_for_status(&cluster.place, &manager, 1, "shard-manager forget c");
    cluster.change(&["forget", "c"]);
    wait_for_status(&cluster.place, &manager, 0, "restart    yes");
    cluster.restart_manager();
    cluster.wait_for_restart_answer("", "yes");
    cluster.change(&["forget", "c"]);

    let c = cluster.executor("c");
    c.wait_for_log("lease live");
    c.terminate();
    cluster.wait_for_restart_answer("", "no: c left in the last 10 minutes and did not come back");
}

#[test]
fn version_and_status_name_the_build() {
    let (cluster, _executors) = Cluster::start(LONG, ["a"]);
    let version = concat!(env!("CARGO_PKG_VERSION"), "+", env!("LEASEHOLD_BUILD"));
    assert_eq!(text(&cluster.place.manager(&["--version"]).stdout), format!("shard-manager {version}\n"));
    assert_eq!(text(&cluster.place.executor_command(&["--version"]).stdout), format!("shard-executor {version}\n"));
    let status = text(&cluster.run(&["status"]).stdout);
    assert_eq!(status.matches(version).count(), 2, "the leader's and the executor's: {status}");
}
