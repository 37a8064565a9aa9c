//! Runs the code blocks of `docs/ownership/handlers.md`, and the scripts in `examples/fencing`, against real servers.

use leasehold_harness::{Etcd, Postgres, Redis, S3, Strike, wait_until};
use std::process::{Command, Output};
use std::sync::mpsc;
use std::thread::scope;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);
const ETCD_SCRIPT: &str = include_str!("../../../examples/fencing/etcd.sh");
const S3_SCRIPT: &str = include_str!("../../../examples/fencing/s3.sh");

/// The code block whose first line is `comment`.
fn recipe(comment: &str) -> String {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/ownership/handlers.md")).unwrap();
    let mut blocks = page.split("```").skip(1).step_by(2).filter_map(|block| Some(block.split_once('\n')?.1));
    blocks.find(|code| code.starts_with(comment)).unwrap_or_else(|| panic!("no block begins with {comment}")).into()
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// An epoch and a writer.
type Owner = (u64, &'static str);

const FORMER: Owner = (9, "a");
const NEW: Owner = (10, "b");

/// One shard, kept by a recipe. `acquire` and `write` say whether the store accepted.
trait Store: Sync {
    fn acquire(&self, owner: Owner) -> bool;
    fn write(&self, owner: Owner, value: &str) -> bool;
    /// The values, one on each line.
    fn load(&self) -> String;
}

/// What every recipe must do.
fn check(store: &impl Store) {
    assert!(store.acquire(FORMER) && store.write(FORMER, "first"));
    assert!(store.acquire(FORMER), "a repeated acquisition");
    assert!(!store.acquire((9, "b")), "the same epoch for another writer");
    assert!(store.acquire(NEW), "a higher epoch with more digits");
    assert!(!store.write(FORMER, "late"), "a late write before the new owner's first");
    assert!(store.write(NEW, "second"));
    assert!(!store.acquire(FORMER) && !store.write(FORMER, "late"), "a late acquisition");
    assert_eq!(store.load(), "first\nsecond");
    race(store, (1 << 60, "c"), ((1 << 60) + 1, "d"));
}

/// `former` writes without a pause while `new` acquires and loads. A double cannot tell their epochs apart.
fn race(store: &impl Store, former: Owner, new: Owner) {
    assert!(store.acquire(former));
    let mut expected = store.load();
    let (accepted, values) = mpsc::channel();
    let loaded = scope(|threads| {
        threads.spawn(move || {
            let values = (0..8).map(|number| format!("write-{number}"));
            values.take_while(|value| store.write(former, value)).for_each(|value| accepted.send(value).unwrap());
        });
        expected += &format!("\n{}", values.recv().unwrap());
        assert!(store.acquire(new));
        store.load()
    });
    expected.extend(values.iter().map(|value| format!("\n{value}")));
    assert_eq!(loaded, expected, "the new owner has loaded every accepted write");
    assert_eq!(store.load(), expected, "nothing was written after the acquisition");
}

struct Sql(Postgres);

impl Sql {
    fn start() -> Self {
        let server = Postgres::start();
        server.sql(&recipe("-- Schema"));
        Self(server)
    }

    fn acquiring((epoch, writer): Owner) -> String {
        format!("PREPARE acquire AS {} EXECUTE acquire(7, {epoch}, '{writer}');", recipe("-- Acquire"))
    }

    fn writing((epoch, writer): Owner, value: &str) -> String {
        format!("PREPARE write AS {} EXECUTE write(7, {epoch}, '{writer}', '{value}');", recipe("-- Write"))
    }

    /// The rows, or the error's SQLSTATE.
    fn run(&self, sql: &str) -> Result<String, String> {
        let options = ["-XAtq", "-v", "VERBOSITY=sqlstate", "-c", sql, &self.0.url()];
        let output = Command::new("psql").args(options).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).replace("ERROR:", "").trim().to_owned();
        if output.status.success() { Ok(printed(&output)) } else { Err(error) }
    }

    /// Waits until `sessions` wait for a lock, or until `ended`.
    fn wait_for_blocked(&self, sessions: usize, ended: impl Fn() -> bool) {
        let blocked = || self.0.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'");
        wait_until("sessions wait for a lock", PATIENCE, || ended() || blocked() == sessions.to_string());
    }

    /// Runs `first` and then `second` while the former owner's write "slow" has passed the check but is not committed.
    /// It commits once both have ended or wait for a lock.
    fn during_a_write(&self, first: &str, second: &str) -> [Result<String, String>; 2] {
        assert!(self.acquire(FORMER));
        let _gate = self.0.session("SELECT pg_advisory_lock(1)");
        let gate = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        wait_until("the gate is shut", PATIENCE, || !self.0.sql(&format!("SELECT 1 {gate}")).is_empty());
        scope(|threads| {
            threads.spawn(|| self.0.sql(&format!("{} SELECT pg_advisory_lock(1)", Self::writing(FORMER, "slow"))));
            self.wait_for_blocked(1, || false);
            let first = threads.spawn(|| self.run(first));
            self.wait_for_blocked(2, || first.is_finished());
            let second = threads.spawn(|| self.run(second));
            self.wait_for_blocked(if first.is_finished() { 2 } else { 3 }, || second.is_finished());
            self.0.sql(&format!("SELECT pg_terminate_backend(pid) {gate}"));
            [first, second].map(|thread| thread.join().unwrap())
        })
    }
}

const LOAD: &str = "SELECT body FROM event ORDER BY id;";

impl Store for Sql {
    fn acquire(&self, owner: Owner) -> bool {
        !self.0.sql(&Self::acquiring(owner)).is_empty()
    }

    fn write(&self, owner: Owner, value: &str) -> bool {
        !self.0.sql(&Self::writing(owner, value)).is_empty()
    }

    fn load(&self) -> String {
        self.0.sql(LOAD)
    }
}

#[test]
fn the_postgresql_recipe_refuses_a_former_owner() {
    check(&Sql::start());
}

#[test]
fn a_postgresql_acquisition_waits_for_earlier_writes_and_later_ones_cannot_starve_it() {
    let store = Sql::start();
    let [loaded, late] = store.during_a_write(&(Sql::acquiring(NEW) + LOAD), &Sql::writing(FORMER, "late"));
    assert_eq!(late.unwrap(), "", "the write overtook the acquisition");
    assert_eq!(loaded.unwrap(), "10\nslow");
}

#[test]
fn a_postgresql_acquisition_fails_in_a_transaction_whose_load_would_miss_a_write() {
    let store = Sql::start();
    let at = |level: &str| format!("BEGIN ISOLATION LEVEL {level}; {} {LOAD} COMMIT", Sql::acquiring(NEW));
    let loaded = store.during_a_write(&at("REPEATABLE READ"), &at("SERIALIZABLE"));
    assert_eq!(loaded, ["25001", "25001"].map(|state| Err(state.to_owned())));
}

#[test]
fn the_postgresql_recipe_fences_sessions_that_default_to_repeatable_read() {
    let store = Sql::start();
    assert!(store.acquire(FORMER));
    let strict = "SET default_transaction_isolation = 'repeatable read'; COMMIT;";
    let acquire = format!("{strict} BEGIN ISOLATION LEVEL READ COMMITTED; {} COMMIT; {LOAD}", Sql::acquiring(NEW));
    let late = format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {} COMMIT", Sql::writing(FORMER, "late"));
    assert_eq!(store.during_a_write(&acquire, &late), [Ok("10\nslow".to_owned()), Err("40001".to_owned())]);
    assert_eq!(store.run(&late).unwrap(), "", "its retry is refused");
}

fn evaluate(server: &Redis, script: &str, (epoch, writer): Owner, value: &str) -> bool {
    server.command(&["EVAL", &recipe(script), "2", "{7}:owner", "{7}:events", &epoch.to_string(), writer, value])
        == "OK"
}

impl Store for Redis {
    fn acquire(&self, owner: Owner) -> bool {
        evaluate(self, "-- acquire.lua", owner, "")
    }

    fn write(&self, owner: Owner, value: &str) -> bool {
        evaluate(self, "-- write.lua", owner, value)
    }

    fn load(&self) -> String {
        self.command(&["LRANGE", "{7}:events", "0", "-1"])
    }
}

#[test]
fn the_redis_recipe_refuses_a_former_owner() {
    check(&Redis::start());
}

/// Runs the command `words` after the shell functions of a recipe. Returns its status and what it printed.
fn shell(script: &str, environment: &[(&str, &str)], words: &[&str]) -> (i32, String) {
    let mut bash = Command::new("bash");
    bash.args(["-uc", &format!("{script}\n\"$@\""), "recipe"]).args(words).envs(environment.iter().copied());
    let output = bash.env("no_proxy", "127.0.0.1").output().unwrap();
    eprintln!("{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    (output.status.code().unwrap(), printed(&output))
}

/// Whether a shell function was accepted. Its store must not have failed.
fn accepted((status, printed): (i32, String)) -> bool {
    assert!(status == 0 || (status == 1 && printed.parse::<u64>().is_ok()), "status {status}: {printed}");
    status == 0
}

fn etcd(server: &Etcd, words: &[&str]) -> (i32, String) {
    shell(ETCD_SCRIPT, &[("ETCDCTL_ENDPOINTS", &server.endpoint())], words)
}

impl Store for Etcd {
    fn acquire(&self, (epoch, writer): Owner) -> bool {
        accepted(etcd(self, &["acquire", "7", &epoch.to_string(), writer]))
    }

    fn write(&self, (epoch, writer): Owner, value: &str) -> bool {
        accepted(etcd(self, &["write", "7", &epoch.to_string(), writer, value, value]))
    }

    fn load(&self) -> String {
        etcd(self, &["etcdctl", "get", "--prefix", "data/7/", "--print-value-only"]).1
    }
}

#[test]
fn the_etcd_recipe_refuses_a_former_owner() {
    check(&Etcd::start());
}

#[test]
fn the_etcd_recipe_stores_any_value_unchanged() {
    let server = Etcd::start();
    assert!(server.acquire(FORMER));
    for value in [r#"{"item": "tea", "note": "it's \"grün\"\n"}"#, "{\n\n  \"a\": 1\n}", "-1", ""] {
        assert_eq!(etcd(&server, &["write", "7", "9", "a", "a key", value]).0, 0, "{value}");
        assert_eq!(etcd(&server, &["etcdctl", "get", "--prefix", "data/"]).1, format!("data/7/a key\n{value}").trim());
    }
    assert_eq!(etcd(&server, &["write", "7", "8", "z", "key", "late"]), (1, "9".to_owned()));
}

fn s3(server: &S3, words: &[&str]) -> (i32, String) {
    let (bucket, keys) = (format!("{}/{}", server.endpoint(), S3::BUCKET), format!("{}:{}", S3::KEY, S3::SECRET));
    shell(S3_SCRIPT, &[("BUCKET", &bucket), ("KEYS", &keys), ("REGION", "us-east-1")], words)
}

impl Store for S3 {
    fn acquire(&self, (epoch, writer): Owner) -> bool {
        accepted(s3(self, &["acquire", "7", &epoch.to_string(), writer]))
    }

    fn write(&self, (epoch, writer): Owner, value: &str) -> bool {
        accepted(s3(self, &["write", "7", &epoch.to_string(), writer, value]))
    }

    fn load(&self) -> String {
        s3(self, &["load", "7"]).1
    }
}

#[test]
fn the_s3_recipe_refuses_a_former_owner() {
    check(&S3::start());
}

#[test]
fn an_s3_acquisition_that_is_overtaken_by_a_compaction_still_fences() {
    let server = S3::start();
    assert!(server.acquire(FORMER) && server.write(FORMER, "first"));
    server.strike("PutObject", Strike::Hold);
    scope(|threads| {
        let acquire = threads.spawn(|| server.acquire(NEW));
        wait_until("the acquisition is on its way", PATIENCE, || server.held() == 1);
        let overtaken = server.write(FORMER, "second") && s3(&server, &["compact", "7", "9", "a", "both"]).0 == 0;
        server.release();
        assert!(overtaken && acquire.join().unwrap());
    });
    let stored = server.keys().len();
    assert!(!server.write(FORMER, "late"), "both owners write");
    assert_eq!(stored, 2, "the head and the snapshot");
    assert_eq!(s3(&server, &["compact", "7", "9", "a", "late"]), (1, "10".to_owned()));
    assert!(server.write(NEW, "third"));
    assert_eq!(server.load(), "both\nthird");
}

#[test]
fn the_s3_recipe_retries_a_conflict_and_takes_no_failure_for_a_refusal() {
    let server = S3::start();
    server.strike("PutObject", Strike::Refuse("ConditionalRequestConflict"));
    assert!(server.acquire(NEW));
    server.strike("GetObject", Strike::Refuse("InternalError"));
    assert_eq!(s3(&server, &["acquire", "7", "9", "a"]), (2, String::new()));
}
