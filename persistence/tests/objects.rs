//! The stores of objects.

use leasehold_harness::Postgres;
use leasehold_model::ShardEpoch;
use leasehold_model::timeline::{ServerTimeline, Timeline};
use leasehold_persistence::conformance::objects::{NAMESPACE, acquire, commit, fence, save, write};
use leasehold_persistence::object_store_conformance;
use leasehold_persistence::objects::{
    Acquired, Error, Fence, MemoryObjectStore, ObjectStore, SecretChange, Written, open,
};
use std::sync::Arc;
use std::time::Duration;

async fn on_postgres() -> (Arc<dyn ObjectStore>, Postgres) {
    let server = Postgres::start();
    (open(&server.url()).await.unwrap(), server)
}

async fn until(server: &Postgres, waiting_for: &str) {
    for _ in 0..3000 {
        if server.sql(&format!("SELECT count(*) FROM pg_stat_activity WHERE wait_event = '{waiting_for}'")).trim()
            == "1"
        {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no session waits for {waiting_for}");
}

mod memory {
    super::object_store_conformance!((Box::new(super::MemoryObjectStore::default()), ()));
}

mod sqlite {
    super::object_store_conformance!({
        let folder = tempfile::tempdir().unwrap();
        (super::open(&format!("sqlite:{}/a b?.db", folder.path().display())).await.unwrap(), folder)
    });
}

mod postgres {
    super::object_store_conformance!(super::on_postgres().await);
}

#[tokio::test]
async fn k2_a_locked_row_or_record_holds_up_only_itself() {
    let (store, server) = on_postgres().await;
    acquire(&*store, fence(0, 5)).await;
    write(&*store, ["a", "b"].map(|key| commit(key, 0, save("1")))).await;
    let _other = server.session(
        "BEGIN; SELECT FROM leasehold_objects.objects WHERE key = 'a' FOR UPDATE; \
         SELECT FROM leasehold_objects.shards FOR KEY SHARE; SELECT pg_sleep(600)",
    );
    until(&server, "PgSleep").await;
    assert_eq!(
        write(&*store, ["a", "b"].map(|key| commit(key, 1, save("2")))).await,
        [Written::Locked, Written::Applied]
    );
    assert_eq!(
        store.acquire(NAMESPACE, &[&fence(0, 6), &fence(1, 6)]).await.unwrap(),
        [Acquired::Locked, Acquired::Yes { writes: 0, previous_epoch: 0 }]
    );
}

#[tokio::test]
async fn a_store_that_cannot_be_used_is_refused_with_the_reason_and_without_its_password() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| format!("sqlite:{}/{name}", folder.path().display());
    std::fs::write(folder.path().join("text"), "not a database, but long enough to have a header").unwrap();
    for (url, why) in [
        ("mysql://me:secret@db/x".to_owned(), "expected postgres://"),
        ("sqlite::memory:".to_owned(), "or sqlite:FILE"),
        ("postgres://me:secret@127.0.0.1/x?sslmod=on".to_owned(), "sslmod"),
        (at("no/folder"), "No such file"),
        (at(""), "Is a directory"),
        (at("text"), "not a database"),
    ] {
        let Err(Error::Invalid(told)) = open(&url).await else { panic!("{url} was not refused") };
        assert!(told.contains(why) && !told.contains("secret"), "{told}");
    }
}

#[tokio::test]
async fn k7_expired_marks_are_removed_unless_they_stop_their_key() {
    let (store, server) = on_postgres().await;
    assert_eq!(store.remove_expired_marks(4, 9).await, Ok(0));
    server.sql("INSERT INTO leasehold_objects.crash_marks SELECT 'n', 'alarm', 'k', 0, m, m, now() FROM generate_series(0, 4) m");
    assert_eq!(store.remove_expired_marks(4, 3).await, Ok(3));
    assert_eq!(store.remove_expired_marks(4, 3).await, Ok(1));
}

#[tokio::test]
async fn m6_a_trigger_that_a_restore_has_lost_is_added_again() {
    let (store, server) = on_postgres().await;
    store.secret(NAMESPACE, SecretChange::Create("a")).await.unwrap();
    server.sql(
        "SET search_path TO leasehold_objects; DROP TRIGGER end_life ON objects; DROP TRIGGER end_lives ON objects; \
         INSERT INTO lives VALUES ('shop', 'cart', 'gone', 1)",
    );
    acquire(&*store, Fence { generation: 2, ..fence(0, 5) }).await;
    store.secret(NAMESPACE, SecretChange::None).await.unwrap();
    let found = "SELECT (SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'end_li%') || ' ' || life FROM leasehold_objects.ended_lives";
    assert_eq!(server.sql(found).trim(), "2 1");
}

#[tokio::test]
async fn k13_no_server_is_used_on_an_earlier_timeline_than_a_binding_grant_of_its_system() {
    let ((store, server), grants) = (on_postgres().await, tokio::sync::watch::Sender::new(None));
    let own = server.sql("SELECT system_identifier FROM pg_control_system()").trim().parse::<u64>().unwrap();
    store.follow(grants.subscribe());
    for (system, number, era, is_binding, is_used) in [
        (own, 1, 0, true, true),
        (own + 1, 2, 0, true, true),
        (0, 2, 0, true, true),
        (own, 2, 0, false, true),
        (own, 2, 0, true, false),
        (own, 1, 1, true, true),
    ] {
        let granted = Timeline {
            server: ServerTimeline { system, number },
            era,
            epoch_base: ShardEpoch::NEVER_OWNED,
            is_binding,
        };
        grants.send_replace(Some(granted));
        for answer in [store.register(NAMESPACE, 1).await.map(drop), store.epochs(NAMESPACE).await.map(drop)] {
            let is_refused = matches!(&answer, Err(Error::Unavailable(why)) if why.contains("former primary"));
            assert_eq!((answer.is_ok(), is_refused), (is_used, !is_used), "{granted:?}: {answer:?}");
        }
    }
}
