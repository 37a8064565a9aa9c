//! Records in the real stores: what older managers find, and writes that etcd takes only in parts.

#![cfg(all(feature = "sqlite", feature = "postgres", feature = "etcd"))]

use crate::etcd_support::{assignment, cluster, count, draft, id, lead, register};
use leasehold_harness::{Etcd, EtcdConfig, Postgres};
use leasehold_model::command::Command;
use leasehold_model::records::RecordChanges;
use leasehold_model::state::ClusterState;
use leasehold_persistence::cluster::{Error, PostgresClusterStore, SqliteClusterStore, StateStore, Transaction};
use leasehold_persistence::conformance::records::numbered_records;
use sqlx::{Connection, SqliteConnection};

async fn load(store: &dyn StateStore) -> ClusterState {
    store.load(&cluster(), count(8)).await.unwrap()
}

fn with(mut write: Transaction, records: RecordChanges) -> Transaction {
    write.records = records;
    write
}

fn excluding(mut changes: RecordChanges, excludes_older_managers: bool) -> RecordChanges {
    changes.excludes_older_managers = excludes_older_managers;
    changes
}

/// `look` says whether the store has a place for records, and the schema version that an older manager checks.
/// Leaves a damaged record behind.
async fn only_a_quota_raises_the_version(store: &dyn StateStore, look: impl AsyncFn() -> (bool, i64)) {
    let record = || numbered_records(0..1, 1, 0..0);
    let steps = [
        (RecordChanges::default(), (false, 1)),
        (record(), (true, 1)),
        (excluding(record(), true), (true, 2)),
        (RecordChanges::default(), (true, 2)),
    ];
    for (tag, (changes, expected)) in (1..).zip(steps) {
        let (write, _) = draft(&load(store).await, tag, &[register(tag)]);
        store.commit(&with(write, changes)).await.unwrap();
        assert_eq!(look().await, expected, "after write {tag}");
    }
    let mut damaged = RecordChanges::default();
    damaged.put.push(("quota/api".into(), "{}".into()));
    store.commit(&with(draft(&load(store).await, 9, &[register(9)]).0, damaged)).await.unwrap();
    is_corrupt_at(store, "quota/api").await;
}

async fn is_corrupt_at(store: &dyn StateStore, expected: &str) {
    let error = store.load(&cluster(), count(8)).await.unwrap_err();
    assert!(matches!(&error, Error::Corrupt { place, .. } if place.ends_with(expected)), "{error}");
}

#[tokio::test]
async fn sqlite_excludes_older_managers_from_the_first_quota_on_and_names_damage() {
    const LOOK: &str =
        "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'records'), max(version) FROM _sqlx_migrations";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("manager.db");
    let store = SqliteClusterStore::open(&path, Default::default()).await.unwrap();
    only_a_quota_raises_the_version(&store, async || {
        let mut connection = SqliteConnection::connect(path.to_str().unwrap()).await.unwrap();
        sqlx::query_as(LOOK).fetch_one(&mut connection).await.unwrap()
    })
    .await;
    store.execute("DROP TABLE records").await.unwrap();
    is_corrupt_at(&store, "table records").await;
}

#[tokio::test]
async fn postgres_excludes_older_managers_from_the_first_quota_on_and_names_damage() {
    let server = Postgres::start();
    let store = PostgresClusterStore::open(&server.url(), &cluster(), Default::default()).await.unwrap();
    only_a_quota_raises_the_version(&store, async || {
        let version = server.sql("SELECT max(version) FROM leasehold._sqlx_migrations");
        (server.sql("SELECT to_regclass('leasehold.records')").contains("records"), version.trim().parse().unwrap())
    })
    .await;
    server.sql("DROP TABLE leasehold.records");
    is_corrupt_at(&store, "table records").await;
}

#[tokio::test]
async fn etcd_excludes_older_managers_from_the_first_quota_on_and_names_damage() {
    let etcd = Etcd::start();
    let store = lead(&etcd).await.store;
    only_a_quota_raises_the_version(&store, async || {
        let head = etcd.ctl(&["get", "/leasehold/test/head", "--print-value-only"]);
        let head: serde_json::Value = serde_json::from_str(&head).unwrap();
        (has_keys(&etcd, "records/"), head["schema"].as_i64().unwrap())
    })
    .await;
    etcd.ctl(&["put", "/leasehold/test/journal/000001-of-000001", "["]);
    is_corrupt_at(&store, "/leasehold/test/journal/").await;
}

fn has_keys(etcd: &Etcd, prefix: &str) -> bool {
    !etcd.ctl(&["get", "--prefix", "--keys-only", &format!("/leasehold/test/{prefix}")]).trim().is_empty()
}

/// Q5, G5. The low limits make a journal of several transactions, also for a write that would fit the default ones.
#[tokio::test]
async fn a_leader_that_dies_between_the_parts_of_a_write_leaves_all_of_its_records_or_none() {
    let etcd = Etcd::start_with(&EtcdConfig::default().with_args(["--max-txn-ops=32", "--max-request-bytes=24000"]));
    for (has_quotas, records) in [(false, 130), (true, 70)] {
        let mut outcomes = Vec::new();
        for parts in 1..40 {
            etcd.ctl(&["del", "--prefix", "/leasehold/test/"]);
            let store = lead(&etcd).await.store;
            let (write, _) = draft(&load(&store).await, 1, &[register(1), register(2), assignment(8, 1..3)]);
            store.commit(&with(write, excluding(numbered_records(0..20, 1, 0..0), has_quotas))).await.unwrap();
            let before = load(&store).await;
            let (write, after) = draft(&before, 2, &[Command::Reap(vec![id(1)])]);
            let mut changes = numbered_records(10..records, 2, 0..10);
            changes.put[..3].iter_mut().for_each(|(_, value)| *value = "1".repeat(9000));
            let mut all = before.stored_records();
            changes.apply_to(&mut all);
            store.interrupt_after(Some(parts));
            let answer = store.commit(&with(write, changes)).await;

            let found = load(&lead(&etcd).await.store).await;
            let applied = found.stored_records() != before.stored_records();
            if applied {
                assert!(found == after.with_records(all).unwrap(), "half applied after {parts} parts");
            } else if has_quotas {
                assert!(found.executors().eq(before.executors()), "removed without its records after {parts} parts");
            }
            assert!(!has_keys(&etcd, "journal/"), "after {parts} parts");
            outcomes.push((applied, answer.is_ok()));
            if answer.is_ok() {
                break;
            }
        }
        outcomes.dedup();
        assert_eq!(outcomes, [(false, false), (true, false), (true, true)], "discarded, finished, not interrupted");
    }
}
