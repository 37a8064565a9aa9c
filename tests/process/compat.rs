//! What each release stored opens whole. The data is in `tests/compat`.

use crate::processes::{Place, Process, text, wait_for};
use leasehold_harness::{Etcd, Postgres, Redis, free_port};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use witnesses::{records_open_whole_on_etcd, records_open_whole_on_postgres, records_open_whole_on_sqlite};

mod format_3;
mod records;
mod witnesses;

fn released(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(release).join(name)
}

fn released_json(release: &str, name: &str) -> Value {
    serde_json::from_slice(&fs::read(released(release, name)).unwrap()).unwrap()
}

#[track_caller]
fn succeeded(output: Output) -> Vec<u8> {
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    output.stdout
}

fn unpack(release: &str, name: &str, folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let [gz, xz] = ["gz", "xz"].map(|ending| released(release, &format!("{name}.tar.{ending}")));
    let archive = if gz.exists() { gz } else { xz };
    succeeded(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(folder).output().unwrap());
}

fn decompress(release: &str, name: &str, place: &Place) -> PathBuf {
    let bytes =
        succeeded(Command::new("gzip").arg("-dc").arg(released(release, &format!("{name}.gz"))).output().unwrap());
    let path = place.path().join(name);
    fs::write(&path, bytes).unwrap();
    path
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn set(settings: &[String]) -> Vec<&str> {
    settings.iter().flat_map(|setting| ["--set", setting]).collect()
}

/// One of the released clusters, with a manager on its restored store.
struct Restored<'a> {
    place: &'a Place,
    expected: Value,
    manager: String,
    /// The settings of an executor's stores.
    stores: Vec<String>,
    archive: Vec<String>,
}

impl Restored<'_> {
    #[track_caller]
    fn ask(&self, args: &[&str]) -> Value {
        let output = self.place.executor_command(&[args, &["--json", "--manager", &self.manager]].concat());
        serde_json::from_slice(&succeeded(output)).unwrap()
    }

    fn oplog(&self, command: &str, more: &[String]) -> Vec<u8> {
        succeeded(
            self.place.executor_command(&[set(&self.stores), set(more), vec!["oplog", command, "--json"]].concat()),
        )
    }

    fn check_stores(&self) {
        let status = wait_for("a leader", || self.place.status(&self.manager).filter(|s| s["totals"].is_object()));
        for (name, fields) in self.expected["manager"]["executors"].as_object().unwrap() {
            let row = list(&status["executors"]).iter().find(|row| row["name"] == *name).unwrap();
            for (field, value) in fields.as_object().unwrap() {
                assert_eq!(row[field], *value, "{field} of {name}");
            }
        }
        let shards = self.place.owners(&self.manager);
        let shards: Value = list(&shards).iter().map(|row| json!([row["owner"], row["epoch"], row["state"]])).collect();
        assert_eq!(shards, self.expected["manager"]["shards"]);
        // The expected figures were taken without the archive's folder.
        let stats: Value = serde_json::from_slice(&self.oplog("stats", &[])).unwrap();
        assert_eq!(json!({"total": stats["total"], "types": stats["types"]}), self.expected["oplogs"]);
    }

    /// Starts each executor at its stored address, where it need not wait for its predecessor's lease.
    fn start_executors(&self, application: &str) -> Vec<Process> {
        let start = |(name, row): (&String, &Value)| {
            let own = [
                format!("listen.grpc={}", string(&row["address"])),
                format!("bridge.apps=cart=http://{application},session=http://{application}"),
                "oplog.archive.ephemeral=session".to_owned(),
                "lease.profile=wan".to_owned(),
            ];
            self.place.executor(&self.manager, name, &[set(&self.stores), set(&self.archive), set(&own)].concat())
        };
        // Those behind tunnels hold no shards.
        let executors = self.expected["manager"]["executors"].as_object().unwrap().iter();
        executors.filter(|(name, _)| self.expected["presence"][name].is_null()).map(start).collect()
    }

    fn check_agents(&self) {
        for (agent, calls) in self.expected["agents"].as_object().unwrap() {
            for call in list(calls) {
                let answer = self.ask(&["invoke", agent, string(&call[0]), &call[1].to_string()]);
                assert_eq!(answer["payload"], call[2], "{agent} {call}");
            }
        }
        for (calls, replayed) in [("replays", true), ("forgotten_keys", false)] {
            for call in list(&self.expected[calls]) {
                let [agent, method, key] = ["agent", "method", "key"].map(|field| string(&call[field]));
                let answer =
                    self.ask(&["invoke", agent, method, &call["payload"].to_string(), "--idempotency-key", key]);
                assert_eq!((&answer["payload"], &answer["replayed"]), (&call["answer"], &json!(replayed)), "{call}");
            }
        }
    }

    fn check_load_resumes(&self, release: &str, world: &str) {
        fs::copy(released(release, &format!("{world}-load.progress")), self.place.path().join("progress")).unwrap();
        let words = released(release, "words.txt");
        self.ask(&["load", words.to_str().unwrap(), "--run-id", "frozen", "--progress", "progress"]);
        let count = fs::read_to_string(words).unwrap().split_whitespace().filter(|word| *word == "to").count();
        assert_eq!(self.ask(&["invoke", "counter/to", "get"])["payload"]["value"], count);
    }
}

/// The executors' loopback addresses are part of the data, so two runs take turns.
fn lock_addresses(world: &str) -> File {
    let lock = File::create(std::env::temp_dir().join(format!("leasehold-compat-{world}.lock"))).unwrap();
    wait_for("another run of this test to end", || lock.try_lock().ok());
    lock
}

fn opens_whole(release: &str, place: &Place, world: &str, store: &str, oplogs: &str) {
    let _addresses = lock_addresses(world);
    let expected = released_json(release, "expected.json")["worlds"][world].take();
    let cluster = format!("cluster.name={}", string(&expected["cluster"]));
    let mut settings = vec![
        cluster.clone(),
        format!("cluster.shard_count={}", expected["shard_count"]),
        format!("store.url={store}"),
        "lease.profile=wan".to_owned(),
        "membership.liveness=120s".to_owned(),
    ];
    let more = [&expected["quotas"]["configured"], &expected["standbys"]].into_iter().filter_map(Value::as_object);
    settings.extend(more.flatten().map(|(key, value)| format!("{key}={}", value.to_string().trim_matches('"'))));
    let mut manager = place.manager_with(&set(&settings));
    let blobs = place.path().join("archive");
    unpack(release, &format!("{}-archive", world.trim_start_matches("etcd-")), &blobs);
    let stores = vec![cluster, format!("oplog.url={oplogs}")];
    let archive = vec!["oplog.archive.to=blobs".to_owned(), format!("oplog.archive.url=file://{}", blobs.display())];
    let restored = Restored { place, expected, manager: manager.address(), stores, archive };
    restored.check_stores();
    let [has_records, has_format_3] = ["quotas", "steering"].map(|part| restored.expected[part].is_object());
    if has_records {
        restored.check_records(&manager.logged("serving", "http"));
    }
    if has_format_3 {
        restored.check_pause_and_pins();
    }
    if restored.expected["standbys"]["leadership.standbys"] == "true" {
        restored.check_standby_returns(&set(&settings));
    }

    let port = free_port().to_string();
    let mut python = Command::new("python3");
    python.arg("-B").arg(released(release, "../application.py")).arg(&port);
    let _application = leasehold_harness::Process::start("the application", &mut python);
    let application = format!("127.0.0.1:{port}");
    wait_for("the application", || TcpStream::connect(&application).ok());
    let executors = restored.start_executors(&application);
    restored.check_agents();
    restored.check_load_resumes(release, world);
    if has_records {
        let mut gateway = place.gateway(&restored.manager);
        let http = gateway.logged("routing", "http");
        restored.check_records_in_use(&http);
        if has_format_3 {
            restored.check_reservations(&http);
            restored.check_drains();
        }
    }
    drop(executors);
    restored.oplog("check", &restored.archive);
}

fn sqlite_stores_open_whole(release: &str) {
    let place = Place::new();
    unpack(release, "sqlite-manager", place.path());
    unpack(release, "sqlite-oplogs", &place.path().join("oplogs"));
    opens_whole(release, &place, "sqlite", "sqlite:manager.db", "sqlite:oplogs");
}

fn postgres_stores_open_whole(release: &str) {
    let (place, postgres) = (Place::new(), Postgres::start());
    for dump in ["postgres-manager.sql", "postgres-oplogs.sql"] {
        postgres.sql(&format!("\\i {}", decompress(release, dump, &place).display()));
    }
    opens_whole(release, &place, "postgres", &postgres.url(), &postgres.url());
}

fn etcd_and_redis_stores_open_whole(release: &str) {
    let (place, mut etcd, mut redis) = (Place::new(), Etcd::start(), Redis::start());
    etcd.restore(&decompress(release, "etcd-manager.snapshot", &place));
    redis.kill();
    unpack(release, "redis-oplogs", redis.folder());
    redis.start_again();
    opens_whole(release, &place, "etcd-redis", &format!("etcd:{}", etcd.endpoint()), &redis.url());
}

fn oplogs_open_with_a_second_generation_with_cleared_epochs_and_from_dev(release: &str) {
    for (name, folder, shards, counters) in [
        ("generations-oplogs", "oplogs", 8, released_json(release, "generations.json")),
        ("cleared-oplogs", "oplogs", 8, json!({"counter/a": 4})),
        ("dev-kept", ".", 16, json!({"counter/hello": 3})),
    ] {
        let place = Place::new();
        unpack(release, name, &place.path().join(folder));
        let cluster = fs::read_to_string(place.path().join("oplogs/cluster")).unwrap();
        let cluster = format!("cluster.name={}", cluster.trim());
        let mut manager = place.manager_with(&set(&[cluster.clone(), format!("cluster.shard_count={shards}")]));
        let manager = manager.address();
        let _executor = place.executor(&manager, "executor-1", &["--set", &cluster]);
        for (agent, value) in counters.as_object().unwrap() {
            assert_eq!(place.invoke(&manager, agent, "get")["payload"]["value"], *value, "{agent} of {name}");
        }
    }
}

/// One test for each of these functions, on the stores of that commit.
macro_rules! tests {
    ($commit:literal: $($test:ident),+) => {$(
        #[test]
        fn $test() {
            super::$test($commit);
        }
    )+};
}

mod release_43c2e39 {
    tests!("43c2e39": sqlite_stores_open_whole, postgres_stores_open_whole, etcd_and_redis_stores_open_whole);
    tests!("43c2e39": oplogs_open_with_a_second_generation_with_cleared_epochs_and_from_dev);
}

mod release_b796a97 {
    tests!("b796a97": sqlite_stores_open_whole, postgres_stores_open_whole, etcd_and_redis_stores_open_whole);
    tests!("b796a97": oplogs_open_with_a_second_generation_with_cleared_epochs_and_from_dev);
}

mod release_b1b0871 {
    tests!("b1b0871": sqlite_stores_open_whole, postgres_stores_open_whole, etcd_and_redis_stores_open_whole);
    tests!("b1b0871": oplogs_open_with_a_second_generation_with_cleared_epochs_and_from_dev);
}

/// Its oplogs, archives and earlier records are those of b1b0871. `tests/system/objects` opens its objects.
mod release_ef044e5 {
    tests!("ef044e5": records_open_whole_on_sqlite, records_open_whole_on_postgres, records_open_whole_on_etcd);
}

/// `tests/system` opens its objects, calls, tasks, outputs, links and documents.
mod release_bca6801c {
    tests!("bca6801c": sqlite_stores_open_whole, postgres_stores_open_whole, etcd_and_redis_stores_open_whole);
    tests!("bca6801c": oplogs_open_with_a_second_generation_with_cleared_epochs_and_from_dev);
    tests!("bca6801c": records_open_whole_on_sqlite, records_open_whole_on_postgres, records_open_whole_on_etcd);
}
