//! Several managers on PostgreSQL. Cuts of the network: `make demo NAME=ha STORE=postgres` and `make trial NAME=split`.

use crate::processes::{PATIENCE, Place, Process, refused, text, wait_for};
use crate::replicas::{LONG, REDIRECT, Replica, Replicas, SOON, list, within};
use leasehold_actors::lease_key::fresh_follower;
use leasehold_harness::Postgres;
use leasehold_model::error::CallError;
use leasehold_model::protocol::{Grant, Registration, Renewal};
use leasehold_model::{Address, Claim, ClusterName, ExecutorName};
use leasehold_rpc::channel::{ChannelSettings, Dialer};
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager;
use rustix::process::Signal;
use serde_json::Value;
use tokio::runtime::Runtime;

const GRANTED: &str = "leasehold_renewals_total{outcome=\"granted\"}";

/// Three managers of which the first leads, and two executors.
struct Cluster {
    replicas: Replicas<Postgres>,
    managers: Vec<Replica>,
    _executors: [Process; 2],
    owners: Value,
}

impl Cluster {
    fn start(store: Postgres, more: &[&str]) -> Self {
        let (replicas, more) = (Replicas { store, place: Place::new() }, [REDIRECT, more].concat());
        let mut managers = vec![replicas.manager(&more)];
        managers[0].wait_to_lead();
        managers.extend([replicas.manager(&more), replicas.manager(&more)]);
        let all = list(&managers);
        let executors = ["executor-1", "executor-2"].map(|name| replicas.executor(&all, name));
        replicas.place.served(&all, 2);
        Self { owners: replicas.place.owners(&all), replicas, managers, _executors: executors }
    }

    /// L2: every shard has the owner and the epoch that it had.
    fn assert_nothing_moved(&self, managers: &[Replica]) {
        self.replicas.place.served(&list(managers), 2);
        assert_eq!(self.replicas.place.owners(&list(managers)), self.owners);
    }

    fn standby_grants(&self) -> bool {
        self.managers[1..].iter().any(|manager| manager.metric(GRANTED) > 0.0)
    }
}

fn is_stopped(process: &Process) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.pid())).unwrap().flatten();
    threads.flat_map(|it| std::fs::read_to_string(it.path().join("status"))).all(|it| it.contains("(stopped)"))
}

/// Leases outlast whatever a busy machine adds to a failover.
const PATIENT: &[&str] = &["--set", "lease.duration=30s"];

#[test]
fn a_killed_leader_is_replaced_without_waiting_for_its_ttl_and_is_reported_missing() {
    let mut cluster = Cluster::start(Postgres::start(), &[LONG, PATIENT].concat());
    let (all, killed) = (list(&cluster.managers), cluster.managers[0].grpc.clone());
    let says = |cluster: &Cluster, parts: &[&str]| {
        let said = text(&cluster.replicas.place.manager(&["status", "--manager", &all]).stdout);
        parts.iter().all(|part| said.contains(part)).then_some(())
    };
    wait_for("the roster", || says(&cluster, &[&cluster.managers[2].grpc, "standby", "POSTGRESQL SERVER", "primary"]));
    cluster.managers[0].process.kill();
    within("the successor's first grant", SOON, || cluster.standby_grants());
    cluster.assert_nothing_moved(&cluster.managers);
    wait_for("the report", || says(&cluster, &[&format!("manager {killed} left the election without a clean stop")]));
}

#[test]
fn a_standby_redirects_to_the_leader_and_follows_it_when_it_is_stopped() {
    let mut cluster = Cluster::start(Postgres::start(), &[LONG, PATIENT].concat());
    let (leader, standby) = (&cluster.managers[0], &cluster.managers[1]);
    wait_for("the standby to be ready", || (standby.get("/readyz").0 == 200).then_some(()));
    let (code, said) = standby.get("/leaderz");
    assert!(code == 503 && said.contains(&leader.grpc), "{code} {said}");
    wait_for("the page's link", || standby.get("/v1/status").1.contains(&leader.http).then_some(()));
    assert_eq!(cluster.replicas.place.owners(&standby.grpc), cluster.owners);
    cluster.managers[0].process.terminate();
    assert_eq!(cluster.managers[0].process.ended().code(), Some(0));
    within("the successor's first grant", SOON, || cluster.standby_grants());
    cluster.assert_nothing_moved(&cluster.managers);
}

#[test]
fn a_frozen_leader_is_replaced_and_grants_nothing_when_it_wakes() {
    let cluster = Cluster::start(Postgres::start(), PATIENT);
    let (frozen, runtime) = (&cluster.managers[0], Runtime::new().unwrap());
    let (address, _entered) = (Address::new(&frozen.grpc).unwrap(), runtime.enter());
    let patient = ChannelSettings { keepalive_timeout: PATIENCE, deadline: PATIENCE, ..ChannelSettings::default() };
    let client = ManagerClient::new(Dialer::tcp().settings(patient).dial(&address));
    let (life, name) = (fresh_follower(), ExecutorName::new("caller").unwrap());
    let registration = Registration::new(ClusterName::new("leasehold").unwrap(), life.clone(), name, address);
    let renewal = |Grant { set, seq, .. }| {
        let claim = Claim { manager: set.manager, applied: set.revision, shards: set.shards };
        Renewal::new(life.executor, life.lease_key.clone(), claim, seq)
    };
    let grant = runtime.block_on(async { client.renew(renewal(client.register(registration).await?)).await }).unwrap();
    frozen.process.signal(Signal::STOP);
    wait_for("every thread to stop", || is_stopped(&frozen.process).then_some(()));
    // It waits in the frozen manager's socket.
    let renewal = renewal(grant);
    let answer = runtime.spawn(async move { client.renew(renewal).await });
    wait_for("the successor's first grant", || cluster.standby_grants().then_some(()));
    frozen.process.signal(Signal::CONT);
    let answer = runtime.block_on(answer).unwrap();
    assert!(matches!(answer, Err(CallError::Refused(_))), "{answer:?}");
    frozen.process.wait_for_log("a standby again");
    assert_eq!((frozen.leads(), frozen.leaderships().len()), (false, 1));
}

#[test]
fn status_names_a_leader_that_does_not_answer() {
    let cluster = Cluster::start(Postgres::start(), &[LONG, PATIENT].concat());
    let (leader, standby) = (&cluster.managers[0], &cluster.managers[1]);
    wait_for("the standby to be ready", || (standby.get("/readyz").0 == 200).then_some(()));
    leader.process.signal(Signal::STOP);
    wait_for("every thread to stop", || is_stopped(&leader.process).then_some(()));
    let both = format!("{},{}", leader.grpc, standby.grpc);
    let advice = format!("the leader {} did not answer; a standby takes over", leader.grpc);
    let status = || cluster.replicas.place.manager(&["status", "--manager", &both, "--timeout", "2s"]);
    wait_for("the advice", || text(&status().stderr).contains(&advice).then_some(()));
}

#[test]
fn managers_outlive_a_restart_of_the_database_and_status_names_the_outage() {
    let mut cluster = Cluster::start(Postgres::start(), PATIENT);
    let leaderships = |cluster: &Cluster| cluster.managers.iter().map(|it| it.leaderships().len()).sum::<usize>();
    let before = leaderships(&cluster);
    cluster.replicas.store.stop();
    cluster.managers[0].process.wait_for_log("a standby again");
    // Until the standbys have looked at the store again, they still name the former leader.
    let status = wait_for("status to stop naming the former leader", || {
        let status = cluster.replicas.place.manager(&["status", "--manager", &list(&cluster.managers)]);
        (!text(&status.stderr).contains("this manager does not lead, and the leader")).then_some(status)
    });
    refused(&status, 75, &["PostgreSQL: no server accepts writes"]);
    cluster.replicas.store.start_again();
    wait_for("another leadership", || (leaderships(&cluster) > before).then_some(()));
    cluster.assert_nothing_moved(&cluster.managers);
    assert!(cluster.managers.iter_mut().all(|manager| manager.process.is_running()));
}

#[test]
fn managers_follow_a_failover_of_the_database() {
    let primary = Postgres::start();
    let replica = primary.synchronous_replica();
    let url =
        format!("store.url=postgres://leasehold@127.0.0.1:{},127.0.0.1:{}/leasehold", replica.port(), primary.port());
    let mut cluster = Cluster::start(primary, &[PATIENT, &["--set", &url]].concat());
    cluster.replicas.store.stop();
    cluster.managers[0].process.wait_for_log("a standby again");
    replica.promote();
    wait_for("a leader", || cluster.managers.iter().any(Replica::leads).then_some(()));
    cluster.assert_nothing_moved(&cluster.managers);
}

#[test]
fn a_standby_with_another_shard_count_ends_with_78() {
    let cluster = Cluster::start(Postgres::start(), LONG);
    let mut other = cluster.replicas.begin("127.0.0.1:0", &[LONG, &["--set", "cluster.shard_count=7"]].concat());
    assert_eq!(other.ended().code(), Some(78));
    assert!(other.log().contains("this process is configured for 7"), "{}", other.log());
}
