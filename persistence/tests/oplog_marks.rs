//! The mark inside an oplog store.

use futures::future::join_all;
use leasehold_harness::{Postgres, Redis};
use leasehold_model::{ClusterName, StoreMark};
use leasehold_persistence::oplog;
use leasehold_persistence::url::StoreUrl;
use sqlx::{Connection, SqliteConnection};
use std::time::Duration;

/// The mark that three executors agree on when they open the store at once.
async fn mark(url: &StoreUrl) -> StoreMark {
    let cluster = ClusterName::new("marked").unwrap();
    let opened = join_all([(); 3].map(|()| oplog::open(url, &cluster, Duration::from_secs(5)))).await;
    let marks: Vec<_> = opened.into_iter().map(|opened| opened.unwrap().mark).collect();
    assert_eq!(marks, [marks[0]; 3]);
    marks[0]
}

#[tokio::test]
async fn a_backup_of_one_sqlite_generation_keeps_the_mark_and_another_folder_has_another() {
    let [original, restored, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let url = |folder: &tempfile::TempDir| StoreUrl::Sqlite(folder.path().to_owned());
    let database = |folder: &tempfile::TempDir| folder.path().join("gen-000001.db").display().to_string();
    let first = mark(&url(&original)).await;
    let mut connection = SqliteConnection::connect(&database(&original)).await.unwrap();
    sqlx::query("VACUUM INTO ?").bind(database(&restored)).execute(&mut connection).await.unwrap();
    assert_eq!(mark(&url(&restored)).await, first);
    assert_ne!(mark(&url(&other)).await, first);
}

#[tokio::test]
async fn postgres_keeps_its_mark_until_the_oplogs_are_dropped() {
    let server = Postgres::start();
    let url = StoreUrl::Postgres(server.url());
    let first = mark(&url).await;
    assert_eq!(mark(&url).await, first);
    server.sql("DROP SCHEMA leasehold_oplogs CASCADE");
    assert_ne!(mark(&url).await, first);
}

#[tokio::test]
async fn redis_keeps_its_mark_also_when_full_until_it_is_flushed() {
    let server = Redis::start();
    let url = StoreUrl::Redis { url: server.url(), ca_file: None };
    let first = mark(&url).await;
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(mark(&url).await, first);
    server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    server.command(&["FLUSHALL"]);
    assert_ne!(mark(&url).await, first);
}
