//! Three witnesses on a PostgreSQL that changes its timeline. With hosts and callers: `make demo NAME=outage`.

use crate::processes::{Place, Process, free_address, text, wait_for};
use crate::replicas::{REDIRECT, Replicas};
use leasehold_harness::Postgres;

struct Cluster {
    replicas: Replicas<Postgres>,
    addresses: [String; 3],
    /// Both servers.
    url: String,
}

impl Cluster {
    fn manager(&self, at: usize) -> Process {
        let (list, url) = (format!("--set=witness.managers={}", self.all()), format!("--set=store.url={}", self.url));
        let times = ["--set=witness.lease=1s", "--set=lease.duration=2s", "--set=leadership.demotion_time=1s"];
        self.replicas.place.manager_at(&self.addresses[at], &[REDIRECT, &[&list, &url], &times, ELECTION].concat())
    }

    fn all(&self) -> String {
        self.addresses.join(",")
    }

    fn run(&self, command: &[&str]) -> (bool, String) {
        let output = self.replicas.place.manager(&[command, &["--manager", &self.all()]].concat());
        (output.status.success(), text(&output.stdout) + &text(&output.stderr))
    }

    fn wait_for_status(&self, part: &str) {
        wait_for(part, || self.run(&["status"]).1.contains(part).then_some(()));
    }
}

const ELECTION: &[&str] =
    &["--set=leadership.standbys=true", "--set=leadership.leader_lease_ttl=3s", "--set=store.request_timeout=1s"];

/// Waits until `server` has this record of its timeline.
fn wait_for_record(server: &Postgres, record: &str) {
    let has_table = || server.sql("SELECT to_regclass('leasehold.records') IS NOT NULL").trim() == "t";
    let stored = || server.sql("SELECT value FROM leasehold.records WHERE key = 'timeline/current'");
    wait_for(record, || (has_table() && stored().trim() == record).then_some(()));
}

#[test]
fn w11_restarted_managers_refuse_the_former_primary_until_an_operator_accepts_it() {
    let former = Postgres::start();
    let mut promoted = former.replica();
    let url = former
        .url()
        .replace(&format!(":{}/", former.port()), &format!(":{},127.0.0.1:{}/", former.port(), promoted.port()));
    let replicas = Replicas { store: former, place: Place::new() };
    let mut cluster = Cluster { replicas, addresses: [(); 3].map(|()| free_address()), url };
    let mut managers = [0, 1, 2].map(|at| cluster.manager(at));
    wait_for_record(&promoted, r#"{"number":1,"epoch_base":0}"#);
    cluster.replicas.store.stop();
    promoted.promote();
    wait_for_record(&promoted, r#"{"number":2,"epoch_base":4294967296}"#);

    // No leader can tell the restarted witnesses the timeline, and there is no host that could.
    promoted.stop();
    for (at, manager) in managers.iter_mut().enumerate() {
        manager.kill();
        *manager = cluster.manager(at);
        manager.wait_for_log("this witness has learnt the timelines of the others");
    }
    cluster.replicas.store.start_again();
    cluster.wait_for_status("PostgreSQL has gone back to timeline 1, but leases were granted on timeline 2");
    wait_for("the acceptance", || cluster.run(&["accept-timeline", "1", "--reason=lost"]).0.then_some(()));
    wait_for_record(&cluster.replicas.store, r#"{"number":1,"epoch_base":8589934592,"era":1}"#);
    wait_for("the history", || cluster.run(&["history"]).1.contains("timeline 1 is accepted").then_some(()));
}
