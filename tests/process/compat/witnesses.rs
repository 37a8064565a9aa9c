//! What the manager's store holds from ef044e5 on: parked shards, witnessed leases and PostgreSQL's timeline.

use super::records::assert_contains;
use super::{decompress, list, lock_addresses, released_json, set, string, succeeded, unpack};
use crate::processes::{Place, Process, wait_for};
use leasehold_harness::{Etcd, Postgres};
use serde_json::{Value, json};

const WITNESS_PORTS: [u16; 3] = [7470, 7472, 7474];
const EXECUTORS: [(&str, u16); 2] = [("ada", 7501), ("bob", 7502)];
/// How long a leader may take to remove executors whose leases are over.
const REMOVAL_MS: u64 = 2000;

/// A released cluster whose executors have vanished.
struct Stored<'a> {
    place: &'a Place,
    expected: Value,
    store: &'a str,
}

impl Stored<'_> {
    fn address(&self, port: u16) -> String {
        format!("{}:{port}", string(&self.expected["address"]))
    }

    fn leader(&self) -> String {
        self.address(WITNESS_PORTS[0])
    }

    fn cluster(&self) -> Vec<String> {
        vec![format!("cluster.name={}", string(&self.expected["cluster"])), "lease.profile=lan".to_owned()]
    }

    fn start_manager(&self, port: u16) -> Process {
        let mut settings = [self.cluster(), vec![format!("store.url={}", self.store)]].concat();
        if let Some(lease_s) = self.expected["witness_lease_s"].as_u64() {
            settings.extend([
                format!("witness.managers={}", WITNESS_PORTS.map(|port| self.address(port)).join(",")),
                format!("witness.lease={lease_s}s"),
                "leadership.standby_grpc=redirect".to_owned(),
            ]);
        }
        if self.store.starts_with("postgres") {
            settings.extend(["leadership.standbys=true", "leadership.demotion_time=2s"].map(str::to_owned));
        }
        self.place.manager_at(&self.address(port), &set(&settings))
    }

    #[track_caller]
    fn ask(&self, args: &[&str]) -> Value {
        let output = self.place.manager(&[args, &["--json", "--manager", &self.leader()]].concat());
        serde_json::from_slice(&succeeded(output)).unwrap()
    }

    fn status_when(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, || self.place.status(&self.leader()).filter(|it| it["totals"].is_object() && holds(it)))
    }

    /// Only `explain` has the last epoch of a shard without an owner.
    fn shards(&self) -> Value {
        let epoch = |row: &Value| {
            row["epoch"].as_u64().or_else(|| self.ask(&["explain", &row["shard"].to_string()])["epoch"].as_u64())
        };
        list(&self.ask(&["shards"])).iter().map(|row| json!([row["owner"], epoch(row), row["state"]])).collect()
    }

    fn check_records(&self) {
        self.status_when("a leader", |_| true);
        assert_eq!(self.shards(), self.expected["shards"]);
        let (history, stored) = (self.ask(&["history"]), &self.expected["history"]);
        assert_contains(&list(&history)[..list(stored).len()].into(), stored, "history");
    }

    /// Returns the second witness.
    fn check_only_a_majority_of_witnesses_ends_the_leases(&self, lease_s: u64) -> Process {
        let is_over = |status: &Value| status["leading_ms"].as_u64() > Some(lease_s * 1000 + REMOVAL_MS);
        assert_eq!(list(&self.status_when("a lease to pass", is_over)["executors"]).len(), EXECUTORS.len());
        let second = self.start_manager(WITNESS_PORTS[1]);
        self.place.served_by_nobody(&self.leader());
        second
    }

    /// At its stored address, it need not wait for its predecessor's lease.
    fn start_executor(&self, (name, port): (&str, u16)) -> Process {
        let settings = [self.cluster(), vec![format!("listen.grpc={}", self.address(port))]].concat();
        self.place.executor(&self.leader(), name, &set(&settings))
    }

    fn check_parked_shards_wait_for_unpark(&self) {
        let (parked, count) = (list(&self.expected["parked"]), list(&self.expected["shards"]).len());
        let base = self.expected["epoch_base"].as_u64().unwrap();
        let is_new = |(now, then): (&Value, &Value)| now[2] == "owned" && now[1].as_u64() > then[1].as_u64();
        wait_for("new owners of the shards that are not parked", || {
            let new = list(&self.shards()).iter().zip(list(&self.expected["shards"])).filter(|it| is_new(*it)).count();
            (new == count - parked.len()).then_some(())
        });
        for shard in parked {
            let explained = self.ask(&["explain", &shard.to_string()]);
            assert!(explained["owner"].is_null(), "{explained}");
            assert!(explained.to_string().contains(string(&self.expected["reason"])), "{explained}");
            self.ask(&["unpark", &shard.to_string()]);
        }
        self.status_when("every shard to be owned", |status| status["totals"]["owned"] == count);
        assert!(list(&self.shards()).iter().all(|shard| shard[1].as_u64() > Some(base)), "{}", self.shards());
        for counter in list(&self.expected["counters"]) {
            assert_eq!(self.place.invoke(&self.leader(), string(&counter[1]), "get")["payload"]["value"], counter[2]);
        }
    }
}

fn opens_whole(release: &str, place: &Place, world: &str, store: &str) {
    let _addresses = lock_addresses(&format!("{world}-records"));
    unpack(release, &format!("{world}-records-oplogs"), &place.path().join("oplogs"));
    let stored = Stored { place, expected: released_json(release, "records.json")[world].take(), store };
    let _leader = stored.start_manager(WITNESS_PORTS[0]);
    stored.check_records();
    let lease_s = stored.expected["witness_lease_s"].as_u64();
    let _witness = lease_s.map(|lease_s| stored.check_only_a_majority_of_witnesses_ends_the_leases(lease_s));
    let _executors = EXECUTORS.map(|executor| stored.start_executor(executor));
    stored.check_parked_shards_wait_for_unpark();
}

pub(super) fn records_open_whole_on_sqlite(release: &str) {
    let place = Place::new();
    unpack(release, "sqlite-records", place.path());
    opens_whole(release, &place, "sqlite", "sqlite:manager.db");
}

/// The new server's timeline is 1, below the stored one.
pub(super) fn records_open_whole_on_postgres(release: &str) {
    let (place, postgres) = (Place::new(), Postgres::start());
    postgres.sql(&format!("\\i {}", decompress(release, "postgres-records.sql", &place).display()));
    opens_whole(release, &place, "postgres", &postgres.url());
}

pub(super) fn records_open_whole_on_etcd(release: &str) {
    let (place, mut etcd) = (Place::new(), Etcd::start());
    etcd.restore(&decompress(release, "etcd-records.snapshot", &place));
    opens_whole(release, &place, "etcd", &format!("etcd:{}", etcd.endpoint()));
}
