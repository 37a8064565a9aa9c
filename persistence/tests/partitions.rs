//! One partition of PostgreSQL as a store of objects. `make trial NAME=citus` runs these on Citus, one at a time.

use leasehold_harness::Postgres;
use leasehold_persistence::conformance::effects::{log, message, sends, timer, whole, with, with_memo};
use leasehold_persistence::conformance::objects::{NAMESPACE, acquire, commit, fence, save, write};
use leasehold_persistence::objects::Written::{Applied, Conflict};
use leasehold_persistence::objects::distribute::{self, Options};
use leasehold_persistence::objects::effects::{CallOutcome, Effects, Expiry};
use leasehold_persistence::objects::entries::PageRead;
use leasehold_persistence::objects::inbox::Received;
use leasehold_persistence::objects::memos::{Action, MemoRead, Sort};
use leasehold_persistence::objects::messages::{EnvelopeRead, MessageRead};
use leasehold_persistence::objects::{
    Acquired, Change, Fence, Found, MemoryObjectStore, ObjectStore, Read, Row, Wanted, Write, open,
};
use quickcheck::{Arbitrary, Gen};
use sqlx::{Connection, PgConnection};
use std::sync::Arc;

const EMPTY: &str = "TRUNCATE shards, objects, results, lives, \
     ended_lives, stored_entries, messages, outcomes, begun_work, crash_marks, inbox, namespaces, secrets, breakers, \
     database_marks";

/// Its URL.
async fn empty_database() -> (String, Option<Postgres>) {
    if let Ok(url) = std::env::var("CITUS_DATABASE_TO_EMPTY") {
        let mut connection = PgConnection::connect(&url).await.unwrap();
        for sql in ["SET search_path = leasehold_partitions, leasehold_objects", EMPTY] {
            sqlx::raw_sql(sql).execute(&mut connection).await.unwrap();
        }
        return (url, None);
    }
    let server = Postgres::start_with(&[("fsync", "off")]);
    distribute::run(&server.url(), Options { partitions: Some(2), without_citus: true }, &|_| ()).await.unwrap();
    (server.url(), Some(server))
}

async fn open_partition(url: &str) -> Arc<dyn ObjectStore> {
    Arc::clone(&open(url).await.unwrap().partitions()[1])
}

async fn on_partition() -> (Arc<dyn ObjectStore>, Option<Postgres>) {
    let (url, server) = empty_database().await;
    (open_partition(&url).await, server)
}

leasehold_persistence::object_store_conformance!(on_partition().await);

async fn row(store: &dyn ObjectStore, fence: Fence, key: &str) -> Row {
    let read = Read { fence, id: commit(key, 0, Change::Keep).1.id, wanted: Wanted::Row, max_bytes: 1000 };
    let Found::Row(row) = store.read(NAMESPACE, &[&read]).await.unwrap().remove(0) else { panic!("{read:?}") };
    row
}

/// `number` is new in each call.
fn random_write(g: &mut Gen, key: &str, version: u64, number: i64) -> Write {
    let state = save(&serde_json::to_string(&(String::arbitrary(g), "'\\\"{,}%L@objects@$sql$ NULL")).unwrap());
    let mut below = |end| u64::from(u8::arbitrary(g)) % end;
    let outcome =
        CallOutcome { id: below(50).to_string().into(), outcome: "1".into(), expiry: Expiry::After(3_600_000) };
    let (change, effects) = match below(9) {
        0 => (Change::Delete, Effects::default()),
        1 => (state, log(9, &[(1 + below(9), Some("7")), (1 + below(9), None)])),
        2 => (state, sends([message(number, &below(20).to_string())])),
        3 => (state, sends([timer(number, number, Some(&below(3).to_string()))])),
        4 => (Change::Keep, Effects { cancels: vec![below(3).to_string().into()], ..Effects::default() }),
        5 => (Change::Keep, Effects { outcomes: vec![outcome], ..Effects::default() }),
        6 => (state, Effects { consumes: vec![number - 5 * (1 + below(3)).cast_signed()], ..Effects::default() }),
        7 => return commit(key, version, Change::Delete),
        _ => return commit(key, version + below(2), state),
    };
    (fence(0, if below(20) == 0 { 4 } else { 5 }), with(key, version, change, effects).1)
}

#[tokio::test]
async fn d2_random_commits_have_the_answers_and_rows_of_a_database_without_partitions() {
    let ((partition, _server), whole_server) = (on_partition().await, Postgres::start_with(&[("fsync", "off")]));
    let (stores, mut g) = ([open(&whole_server.url()).await.unwrap(), partition], Gen::from_size_and_seed(10, 1));
    let (keys, mut versions, mut applied) = (["a", "NULL", "\"'\\", "{é, }", "%s$1"], [0; 5], 0);
    for store in &stores {
        acquire(&**store, fence(0, 5)).await;
    }
    for first in (1..1000).step_by(keys.len()) {
        let writes = [0, 1, 2, 3, 4].map(|at| random_write(&mut g, keys[at], versions[at], first + at as i64));
        let pages = writes.each_ref().map(|(_, it)| PageRead { id: it.id.clone(), ..whole(true) });
        let messages = Vec::from_iter((first - 50..first + 5).map(|id| MessageRead { id, max_bytes: 100 }));
        let mut seen = Vec::new();
        for store in &stores {
            let (answers, mut rows) = (write(&**store, writes.clone()).await, Vec::new());
            for key in keys {
                rows.push(row(&**store, fence(0, 5), key).await);
            }
            let pages = store.pages(NAMESPACE, &pages.each_ref()).await.unwrap();
            seen.push((answers, rows, pages, store.messages(NAMESPACE, &Vec::from_iter(&messages)).await.unwrap()));
        }
        assert_eq!(seen[0], seen[1], "{writes:?}");
        versions = std::array::from_fn(|at| seen[0].1[at].version);
        applied += seen[0].0.iter().filter(|it| **it == Applied).count();
    }
    assert!((500..950).contains(&applied), "{applied}");
}

#[tokio::test]
async fn k2_no_write_of_an_owner_lands_after_a_takeover_that_races_with_it() {
    let (url, _server) = empty_database().await;
    let (old, new, mut version) = (open_partition(&url).await, open_partition(&url).await, 0);
    acquire(&*old, fence(0, 1)).await;
    for epoch in 1..=400 {
        let keep_writing = async {
            while write(&*old, [(fence(0, epoch), commit("a", version, save("1")).1)]).await == [Applied] {
                version += 1;
            }
        };
        let take_over = async {
            tokio::time::sleep(std::time::Duration::from_millis(epoch % 3)).await;
            while acquire(&*new, fence(0, epoch + 1)).await == Acquired::Locked {}
            row(&*new, fence(0, epoch + 1), "a").await.version
        };
        let ((), at_takeover) = tokio::join!(keep_writing, take_over);
        assert_eq!(at_takeover, version, "epoch {epoch}");
    }
    assert!(version > 0);
}

#[tokio::test]
async fn d3_an_inbox_takes_an_id_once_and_forgets_it_only_under_the_fence() {
    let (partition, _server) = on_partition().await;
    for store in [&*partition, &MemoryObjectStore::default()] {
        let (inbox, [one, two, three]) =
            (store.inbox().unwrap(), [1, 2, 3].map(|id| Received { shard: 0, id, sender_shard: 7 }));
        let receive = |both: [Received; 2]| {
            write(
                store,
                [with("a", 0, Change::Keep, Effects { receives: both.map(Arc::new).into(), ..Effects::default() })],
            )
        };
        acquire(store, fence(0, 5)).await;
        assert_eq!([receive([two, one]).await, receive([three, two]).await], [[Applied], [Conflict]]);
        assert_eq!(inbox.list(NAMESPACE, &[2, 0], Received::default(), 1).await, Ok(vec![one]));
        assert_eq!(inbox.list(NAMESPACE, &[2, 0], one, 9).await, Ok(vec![two]));
        inbox.forget(NAMESPACE, &[&(fence(0, 4), 1), &(fence(0, 5), 2)]).await.unwrap();
        assert_eq!(inbox.contains(NAMESPACE, &[&one, &two, &three]).await, Ok(vec![true, false, false]));
        write(store, [with("a", 0, Change::Keep, sends([message(8, "b")]))]).await;
        assert_eq!(inbox.confirm_gone(NAMESPACE, &[8, 9]).await, Ok(vec![false, true]));
    }
}

#[tokio::test]
async fn a5_a_conversion_puts_each_memo_into_the_partition_of_its_shard() {
    let server = Postgres::start_with(&[("fsync", "off")]);
    let store = open(&server.url()).await.unwrap();
    store.register(NAMESPACE, 8).await.unwrap();
    for shard in 0..8 {
        acquire(&*store, fence(shard, 5)).await;
        let (_, deletion) = with_memo(commit("a", 0, Change::Delete), Sort::DeletedDocument, "a", Action::PutTime);
        assert_eq!(write(&*store, [(fence(shard, 5), deletion)]).await, [Applied]);
    }
    drop(store);
    server
        .sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name LIKE 'leasehold%'");

    distribute::run(&server.url(), Options { partitions: Some(2), without_citus: true }, &|_| ()).await.unwrap();
    let store = open(&server.url()).await.unwrap();
    for shard in 0..8 {
        let read = MemoRead { sort: Sort::DeletedDocument, shard, from: "".into(), limit: 9 };
        let found = store.partitions()[shard as usize % 2].memos(NAMESPACE, &[&read]).await.unwrap();
        assert_eq!(found[0].len(), 1, "in shard {shard}");
    }
}

#[tokio::test]
async fn a5_partitions_of_an_older_build_get_store_times_and_their_timers_count_as_older() {
    let server = Postgres::start_with(&[("fsync", "off")]);
    distribute::run(&server.url(), Options { partitions: Some(2), without_citus: true }, &|_| ()).await.unwrap();
    server.sql("ALTER TABLE leasehold_partitions.messages DROP COLUMN stored_at CASCADE");
    let whole = open(&server.url()).await.unwrap();
    let store = &*whole.partitions()[0];
    let have_times = async || {
        let found = store.envelopes(&[&EnvelopeRead { from: 0, limit: 9 }]).await.unwrap();
        Vec::from_iter(found[0].iter().map(|it| it.stored_at > 0))
    };

    acquire(store, fence(0, 5)).await;
    write(store, [with("a", 0, save("1"), sends([timer(1, 7, None)]))]).await;
    assert_eq!(have_times().await, [false]);

    whole.record_store_times().await.unwrap();
    write(store, [with("a", 1, Change::Keep, sends([timer(2, 7, None)]))]).await;
    assert_eq!(have_times().await, [false, true]);
}
