//! What every [`ObjectStore`] must do. Each function is one test, and takes an empty store.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use crate::objects::Written::{Applied, Conflict, OtherFence};
use crate::objects::database_mark::IfMarked;
use crate::objects::marks::{Entry, Marked, Scope, Survey, Work};
use crate::objects::{
    Acquired, Change, Commit, Encoded, Fence, Found, ObjectId, ObjectStore, Read, Row, Wanted, Write, Written,
};
use leasehold_model::StoreMark;

/// Makes a tokio test of every conformance test. The argument gives an empty store, and what must live as long.
#[macro_export]
macro_rules! object_store_conformance {
    ($open:expr) => {
        $crate::object_store_conformance! { $open;
            k1_rows_come_back_as_they_were_written_and_namespaces_are_apart,
            k2_a_fence_gives_way_only_to_a_higher_epoch_or_its_own_writer,
            k2_a_write_needs_the_fence_and_the_version_and_fails_only_its_own_key,
            k5_a_new_generation_rules_out_a_late_write_even_after_a_delete,
            k6_a_result_is_stored_once_and_outlives_its_object,
            k7_alarms_come_in_order_and_one_that_is_postponed_comes_later,
            k7_the_latest_due_alarms_come_first_on_request,
            k7_marks_need_the_fence_and_a_watched_key,
            k7_watching_pages_through_equal_times_and_keeps_marks,
            k12_a_record_counts_batches_and_generations_and_refuses_an_owner_that_has_counted_more,
            a7_a_namespace_keeps_its_first_mark_until_that_is_replaced,
        }
        $crate::effects_conformance!($open);
    };
    ($open:expr; $($test:ident,)*) => {
        $(
            #[tokio::test]
            async fn $test() {
                let (store, _kept) = $open;
                $crate::conformance::objects::$test(&*store).await;
            }
        )*
    };
}

pub const NAMESPACE: &str = "shop";

#[must_use]
pub fn fence(shard: u32, epoch: u64) -> Fence {
    Fence { shard, epoch, writer: "a".into(), generation: 1, writes: 0 }
}

pub(super) fn id(key: &str) -> ObjectId {
    ObjectId { kind: "cart".into(), key: key.into() }
}

#[must_use]
pub fn save(json: &str) -> Change {
    Change::Save { state: Some(Encoded::Json(json.into())), alarm: None }
}

/// A write to shard 0 under epoch 5.
#[must_use]
pub fn commit(key: &str, version: u64, change: Change) -> Write {
    (fence(0, 5), Commit::new(id(key), version, change))
}

fn ask(key: &str) -> Read {
    Read { fence: fence(0, 5), id: id(key), wanted: Wanted::Row, max_bytes: 100 }
}

pub async fn acquire(store: &dyn ObjectStore, fence: Fence) -> Acquired {
    store.acquire(NAMESPACE, &[&fence]).await.unwrap()[0]
}

pub async fn write<const N: usize>(store: &dyn ObjectStore, writes: [Write; N]) -> Vec<Written> {
    store.write(NAMESPACE, &writes.each_ref()).await.unwrap()
}

async fn read(store: &dyn ObjectStore, read: Read) -> Found {
    store.read(NAMESPACE, &[&read]).await.unwrap().remove(0)
}

fn found(version: u64, json: &str) -> Found {
    Found::Row(Row { version, state: Some(Encoded::Json(json.into())), ..Row::default() })
}

pub async fn k1_rows_come_back_as_they_were_written_and_namespaces_are_apart(store: &dyn ObjectStore) {
    for (namespace, count, recorded) in [(NAMESPACE, 16, 16), (NAMESPACE, 8, 16), ("other", 8, 8)] {
        assert_eq!(store.register(namespace, count).await, Ok(recorded));
        store.acquire(namespace, &[&fence(0, 5)]).await.unwrap();
    }
    let (key, mut row) = ("'; é \"\\{,}", Row::default());
    for change in [
        save(r#"{"z": 1.0, "a":1e300,"n":"\u0000\ud800é"}"#),
        Change::Save { state: None, alarm: Some(Some(253_402_300_799_999)) },
        Change::Save { state: Some(Encoded::Bytes([0, 255].into())), alarm: None },
        Change::Save { state: None, alarm: Some(None) },
        Change::Delete,
        Change::Save { state: Some(Encoded::Bytes([].into())), alarm: Some(Some(0)) },
        save("null"),
    ] {
        assert_eq!(write(store, [commit(key, row.version, change.clone())]).await, [Applied]);
        row = change.applied_to(&row);
        assert_eq!(read(store, ask(key)).await, Found::Row(row.clone()));
    }
    assert_eq!(read(store, Read { max_bytes: 3, ..ask(key) }).await, Found::Larger(4));
    assert_eq!(store.read("other", &[&ask(key)]).await.unwrap(), [Found::Row(Row::default())]);
}

pub async fn k2_a_fence_gives_way_only_to_a_higher_epoch_or_its_own_writer(store: &dyn ObjectStore) {
    assert_eq!(read(store, ask("a")).await, Found::OtherFence);
    for (epoch, writer, generation, expected) in [
        (5, "a", 2, Acquired::Yes { writes: 0, previous_epoch: 0 }),
        (5, "a", 2, Acquired::Yes { writes: 0, previous_epoch: 5 }),
        (5, "a", 1, Acquired::Fenced(5)),
        (5, "b", 3, Acquired::Fenced(5)),
        (4, "a", 3, Acquired::Fenced(5)),
        (i64::MAX.cast_unsigned(), "b", 1, Acquired::Yes { writes: 0, previous_epoch: 5 }),
    ] {
        assert_eq!(
            acquire(store, Fence { shard: 0, epoch, writer: writer.into(), generation, writes: 0 }).await,
            expected
        );
    }
    assert_eq!(read(store, ask("a")).await, Found::OtherFence);
}

pub async fn k2_a_write_needs_the_fence_and_the_version_and_fails_only_its_own_key(store: &dyn ObjectStore) {
    store.acquire(NAMESPACE, &[&fence(1, 6), &fence(0, 5)]).await.unwrap();
    write(store, ["a", "b", "c"].map(|key| commit(key, 0, save("1")))).await;
    let writes = [
        commit("a", 0, save("2")),
        commit("b", 2, Change::Delete),
        commit("c", 1, save("2")),
        commit("d", 1, save("2")),
        (fence(1, 5), commit("e", 0, save("2")).1),
        (Fence { writer: "b".into(), ..fence(0, 5) }, commit("f", 0, save("2")).1),
    ];
    assert_eq!(write(store, writes).await, [Conflict, Conflict, Applied, Conflict, OtherFence, OtherFence]);
    let rows = store.read(NAMESPACE, &["a", "b", "c", "d", "e", "f"].map(ask).each_ref()).await.unwrap();
    assert_eq!(rows[..3], [found(1, "1"), found(1, "1"), found(2, "2")]);
    assert!(rows[3..].iter().all(|it| *it == Found::Row(Row::default())), "{rows:?}");
}

pub async fn k5_a_new_generation_rules_out_a_late_write_even_after_a_delete(store: &dyn ObjectStore) {
    let (late, next) = (commit("a", 0, save("1")), Fence { generation: 2, ..fence(0, 5) });
    acquire(store, fence(0, 5)).await;
    acquire(store, next.clone()).await;
    for (_, commit) in [late.clone(), commit("a", 1, Change::Delete)] {
        assert_eq!(write(store, [(next.clone(), commit)]).await, [Applied]);
    }
    assert_eq!(write(store, [late]).await, [OtherFence]);
}

pub async fn k6_a_result_is_stored_once_and_outlives_its_object(store: &dyn ObjectStore) {
    let once = |(fence, commit), json: &str| (fence, Commit { result: Some(("r".into(), json.into())), ..commit });
    let result = |key| Read { wanted: Wanted::Result("r".into()), ..ask(key) };
    acquire(store, fence(0, 5)).await;
    let writes = [commit("a", 0, save("1")), commit("b", 0, Change::Keep), commit("c", 1, Change::Keep)];
    assert_eq!(write(store, writes.map(|it| once(it, "7"))).await, [Applied, Applied, Conflict]);
    assert_eq!(write(store, [once(commit("a", 1, save("2")), "8")]).await, [Conflict]);
    assert_eq!(write(store, [commit("a", 1, Change::Delete)]).await, [Applied]);
    assert_eq!(store.remove_expired_results(10).await, Ok(0));
    let (rows, absent) = ([result("a"), result("b"), result("c"), ask("b")], Found::Row(Row::default()));
    assert_eq!(
        store.read(NAMESPACE, &rows.each_ref()).await.unwrap(),
        [found(1, "7"), found(1, "7"), absent.clone(), absent]
    );
}

pub async fn k7_alarms_come_in_order_and_one_that_is_postponed_comes_later(store: &dyn ObjectStore) {
    let set = |at| Change::Save { state: Some(Encoded::Json("1".into())), alarm: Some(at) };
    let first = async |kind, limit| {
        let alarms = store.alarms(NAMESPACE, kind, &[(1, 9), (0, limit)]).await.unwrap();
        Vec::from_iter(alarms.iter().map(|it| format!("{} {} {} {}", it.key, it.at, it.due, it.failures)))
    };
    acquire(store, fence(0, 5)).await;
    write(
        store,
        [("a", Some(30)), ("b", Some(10)), ("c", Some(20)), ("d", None)].map(|(key, at)| commit(key, 0, set(at))),
    )
    .await;
    assert_eq!(first("cart", 2).await, ["b 10 10 0", "c 20 20 0"]);
    assert_eq!(first("room", 9).await, [""; 0]);
    write(store, ["b", "d", "e"].map(|key| commit(key, 0, Change::Postpone { until: 40, failures: 3, error: None })))
        .await;
    assert_eq!(write(store, [commit("b", 1, save("2")), commit("c", 1, set(None))]).await, vec![Applied; 2]);
    assert_eq!(first("cart", 9).await, ["a 30 30 0", "b 10 40 3"]);
    write(store, [commit("b", 2, set(Some(11))), commit("a", 1, Change::Delete)]).await;
    assert_eq!(first("cart", 9).await, ["b 11 11 0"]);
}

/// Sets alarms in shard 0. Returns their scope.
async fn set_alarms<const N: usize>(store: &dyn ObjectStore, alarms: [(&str, i64); N]) -> Scope {
    let set = |at| Change::Save { state: Some(Encoded::Json("1".into())), alarm: Some(Some(at)) };
    acquire(store, fence(0, 5)).await;
    assert_eq!(write(store, alarms.map(|(key, at)| commit(key, 0, set(at)))).await, vec![Applied; N]);
    Scope { fence: fence(0, 5), work: Work::Alarm, kind: "cart".into() }
}

async fn enter(store: &dyn ObjectStore, scope: &Scope, entry: Entry) -> Marked {
    store.write_marks(NAMESPACE, &[&(scope.clone(), entry)]).await.unwrap()[0]
}

pub async fn k7_the_latest_due_alarms_come_first_on_request(store: &dyn ObjectStore) {
    set_alarms(store, [("a", 10), ("b", 30), ("c", 20), ("d", 31)]).await;
    let latest = store.latest_alarms(NAMESPACE, "cart", &[(1, 9), (0, 2)], 30).await.unwrap();
    assert_eq!(Vec::from_iter(latest.iter().map(|it| &*it.key)), ["b", "c"]);
}

pub async fn k7_marks_need_the_fence_and_a_watched_key(store: &dyn ObjectStore) {
    let scope = set_alarms(store, [("a", 10)]).await;
    let (stale, other) =
        (Scope { fence: fence(0, 4), ..scope.clone() }, Scope { kind: "room".into(), ..scope.clone() });
    let survey = async || store.survey(NAMESPACE, &[&other, &scope]).await.unwrap();
    assert_eq!(enter(store, &stale, Entry::Begin).await, Marked::OtherFence);
    assert_eq!(enter(store, &scope, Entry::Mark("a".into(), 1)).await, Marked::NotWatched);
    assert_eq!(survey().await, [Survey::default(), Survey::default()]);

    assert_eq!(store.watch_alarms(NAMESPACE, &scope, None, 9).await, Ok(None));
    for entry in [Entry::Begin, Entry::Begin, Entry::Mark("a".into(), 2)] {
        assert_eq!(enter(store, &scope, entry).await, Marked::Applied);
    }
    for entry in [Entry::End, Entry::Mark("a".into(), 3), Entry::Forget("a".into())] {
        assert_eq!(enter(store, &stale, entry).await, Marked::OtherFence);
    }
    assert_eq!(store.remove_expired_marks(9, 9).await, Ok(0));
    let marked = Survey { is_begun: true, is_watched: true, marks: vec![("a".into(), 2)] };
    assert_eq!(survey().await, [Survey::default(), marked]);

    for entry in [Entry::End, Entry::Forget("a".into())] {
        assert_eq!(enter(store, &scope, entry).await, Marked::Applied);
    }
    assert_eq!(survey().await, [Survey::default(), Survey::default()]);
}

pub async fn k7_watching_pages_through_equal_times_and_keeps_marks(store: &dyn ObjectStore) {
    let alarms = [("e", 0), ("d", 20), ("c", 20), ("b", 20), ("a", 253_402_300_799_999)];
    let scope = set_alarms(store, alarms).await;
    let watch_all = async || {
        let mut after = store.watch_alarms(NAMESPACE, &scope, None, 2).await.unwrap();
        while after.is_some() {
            after = store.watch_alarms(NAMESPACE, &scope, after.as_ref(), 2).await.unwrap();
        }
    };
    watch_all().await;
    for (marks, (key, _)) in (1..).zip(alarms) {
        assert_eq!(enter(store, &scope, Entry::Mark(key.into(), marks)).await, Marked::Applied);
    }
    watch_all().await;
    let marks = store.survey(NAMESPACE, &[&scope]).await.unwrap().remove(0).marks;
    assert_eq!(
        Vec::from_iter(marks.iter().map(|(key, marks)| format!("{key}{marks}"))),
        ["a5", "b4", "c3", "d2", "e1"]
    );
}

pub async fn k12_a_record_counts_batches_and_generations_and_refuses_an_owner_that_has_counted_more(
    store: &dyn ObjectStore,
) {
    let counted = |shard, writes| Fence { writes, ..fence(shard, 5) };
    let under = |fence, key, version| (fence, commit(key, version, save("1")).1);
    store.acquire(NAMESPACE, &[&fence(0, 5), &fence(1, 5)]).await.unwrap();
    let batch = [under(counted(1, 0), "a", 7), under(counted(0, 0), "b", 0), under(counted(1, 0), "c", 0)];
    assert_eq!(write(store, batch).await, [Conflict, Applied, Applied]);
    assert_eq!(write(store, [under(counted(1, 1), "d", 0), under(counted(0, 1), "e", 0)]).await, [OtherFence, Applied]);
    assert_eq!(read(store, Read { fence: counted(0, 2), ..ask("b") }).await, found(1, "1"));
    assert_eq!(read(store, Read { fence: counted(0, 3), ..ask("b") }).await, Found::OtherFence);
    for (epoch, generation, writes) in [(5, 1, 2), (5, 2, 3), (5, 2, 3), (5, 4, 0), (5, 4, 0), (5, 5, 1), (6, 1, 0)] {
        assert_eq!(
            acquire(store, Fence { epoch, generation, ..counted(0, 9) }).await,
            Acquired::Yes { writes, previous_epoch: 5 }
        );
    }
}

pub async fn a7_a_namespace_keeps_its_first_mark_until_that_is_replaced(store: &dyn ObjectStore) {
    let [first, second] = [1, 2].map(StoreMark::from_u128);
    assert_eq!(store.database_mark(NAMESPACE).await, Ok(None));
    assert_eq!(store.store_database_mark(NAMESPACE, first, IfMarked::Keep).await, Ok(first));
    assert_eq!(store.store_database_mark(NAMESPACE, second, IfMarked::Keep).await, Ok(first));
    assert_eq!(store.database_mark("other").await, Ok(None));
    assert_eq!(store.store_database_mark(NAMESPACE, second, IfMarked::Replace).await, Ok(second));
    assert_eq!(store.database_mark(NAMESPACE).await, Ok(Some(second)));

    acquire(store, fence(0, 5)).await;
    assert_eq!(store.has_objects(NAMESPACE).await, Ok(false));
    write(store, [commit("a", 0, save("1"))]).await;
    assert_eq!(store.has_objects(NAMESPACE).await, Ok(true));
    assert_eq!(store.has_objects("other").await, Ok(false));
}
