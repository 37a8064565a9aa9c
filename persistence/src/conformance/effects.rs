//! What every [`ObjectStore`] must do with entries, messages and outcomes. Each function is one test, and takes an empty store.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use super::objects::{NAMESPACE, acquire, commit, fence, id, save, write};
use crate::objects::Written::{Applied, Backlog, Conflict, Expired};
use crate::objects::effects::{CallOutcome, Effects, Expiry};
use crate::objects::entries::{Collection, EntryChanges, Page, PageRead, Place};
use crate::objects::evidence::{ErrorReport, Evidence};
use crate::objects::memos::{Action, Memo, MemoChange, MemoRead, Sort};
use crate::objects::messages::{
    EnvelopeRead, MessageId, MessageRead, NewMessage, Note, Pair, Routine, TimedRead, Waiting,
};
use crate::objects::operations::{ERASED_OUTCOME, Erasure, Wiped};
use crate::objects::outputs::{self, Offset, OutputStatus};
use crate::objects::tasks::{Swapped, TaskChange, TaskRead, TaskSwap};
use crate::objects::{Alarm, Change, Encoded, Found, ObjectStore, Read, Row, SecretChange, Wanted, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// Makes a tokio test of each of these. The argument gives an empty store, and what must live as long.
#[macro_export]
macro_rules! effects_conformance {
    ($open:expr) => {
        $crate::effects_conformance! { $open;
            a4_a_memo_is_stored_with_its_commit_and_taken_once,
            a5_the_store_orders_messages_and_deletions_and_spares_a_renewed_memo,
            j2_only_the_recorded_attempt_commits_and_none_after_a_deletion,
            j3_a_task_ends_once_and_only_a_cancel_stops_its_result,
            j11_keys_are_listed_by_pages_in_byte_order,
            x10_each_kind_with_objects_is_listed_once,
            j13_an_output_needs_the_attempt_but_no_version_and_is_swept_once_it_has_expired,
            m2_an_outcome_is_stored_once_and_not_after_its_expiry,
            m2_the_error_of_a_failed_alarm_is_no_outcome_of_a_call,
            m4_the_secret_is_made_once_and_can_be_replaced,
            m6_entries_are_paged_both_ways_within_their_bounds,
            m6_a_new_object_under_the_key_inherits_nothing,
            m8_messages_keep_their_order_outlive_their_sender_and_are_consumed_once,
            m9_a_full_backlog_refuses_the_whole_commit_and_no_other,
            m8_successors_are_the_next_messages_of_the_pair_in_order,
            m9_a_scan_finds_each_pair_once_and_failures_are_listed,
            m10_a_name_replaces_or_cancels_a_timer_and_a_deletion_cancels_all,
            m11_the_tables_are_made_by_the_first_commit_that_needs_them,
            m15_timers_are_found_by_time_and_method_and_so_are_paused_ones,
            m15_a_breaker_is_replaced_only_by_who_has_read_it,
            x9_a_wipe_needs_its_memo_and_keeps_ids_receipts_and_other_objects,
            u9_alarms_and_epochs_are_read_by_name,
        }
    };
    ($open:expr; $($test:ident,)*) => {
        $(
            #[tokio::test]
            async fn $test() {
                let (store, _kept) = $open;
                $crate::conformance::objects::acquire(&*store, $crate::conformance::objects::fence(0, 5)).await;
                $crate::conformance::effects::$test(&*store).await;
            }
        )*
    };
}

/// A write with a receipt of its own.
pub fn with(key: &str, version: u64, change: Change, effects: Effects) -> Write {
    static RECEIPTS: AtomicI64 = AtomicI64::new(1);
    let (fence, mut commit) = commit(key, version, change);
    let receipt = RECEIPTS.fetch_add(1, Ordering::Relaxed);
    commit.effects = Some(Arc::new(Effects { receipt, receipt_kept_ms: 60_000, ..effects }));
    (fence, commit)
}

fn of(is_log: bool) -> Collection {
    Collection { is_log, name: "a.b".into() }
}

pub fn log(last: u64, changes: &[(u64, Option<&str>)]) -> Effects {
    let changes = changes.iter().map(|(number, value)| (Place::number(*number), value.map(Into::into))).collect();
    Effects { entries: vec![EntryChanges { of: of(true), last, changes }], ..Effects::default() }
}

pub fn whole(is_log: bool) -> PageRead {
    let of = of(is_log);
    PageRead { fence: fence(0, 5), id: id("a"), places: of.all(), of, reverse: false, limit: 100, max_bytes: 100 }
}

async fn page(store: &dyn ObjectStore, read: PageRead) -> Page {
    store.pages(NAMESPACE, &[&read]).await.unwrap().remove(0).unwrap()
}

/// The values, with `-` for each that was left out.
async fn values(store: &dyn ObjectStore, read: PageRead) -> String {
    page(store, read).await.entries.iter().map(|it| it.value.as_deref().unwrap_or("-")).collect()
}

async fn read(store: &dyn ObjectStore, key: &str, wanted: Wanted) -> Row {
    let read = Read { fence: fence(0, 5), id: id(key), wanted, max_bytes: 200 };
    let Found::Row(row) = store.read(NAMESPACE, &[&read]).await.unwrap().remove(0) else { panic!("{read:?}") };
    row
}

pub fn message(number: MessageId, to: &str) -> NewMessage {
    let (method, args) = ("add".into(), format!("[{number}]").into());
    NewMessage {
        id: number,
        to: id(to),
        method,
        args,
        due: 7,
        is_timer: false,
        name: None,
        trace: None,
        max_backlog: 3,
    }
}

pub fn timer(number: MessageId, due: i64, name: Option<&str>) -> NewMessage {
    NewMessage { due, is_timer: true, name: name.map(Into::into), ..message(number, "a") }
}

pub fn sends<const N: usize>(sends: [NewMessage; N]) -> Effects {
    Effects { sends: sends.into(), ..Effects::default() }
}

fn consumes(number: MessageId) -> Effects {
    Effects { consumes: vec![number], ..Effects::default() }
}

fn pair(from: &str, to: &str) -> Pair {
    Pair { shard: 0, from: id(from), to: id(to) }
}

/// The id of the pair's first message, and its backlog.
async fn first(store: &dyn ObjectStore, from: &str, to: &str) -> Option<(MessageId, u64)> {
    store.first_messages(NAMESPACE, &[&pair(from, to)]).await.unwrap().remove(0).map(|it| (it.id, it.backlog))
}

async fn timed(store: &dyn ObjectStore) -> Vec<MessageId> {
    let reads = [1, 0].map(|shard| TimedRead { shard, times: 0..=i64::MAX, only: None, limit: 10 });
    let timed = store.timed(NAMESPACE, &reads).await.unwrap();
    timed.into_iter().filter(|it| !it.is_cancelled).map(|it| it.id).collect()
}

pub async fn m2_an_outcome_is_stored_once_and_not_after_its_expiry(store: &dyn ObjectStore) {
    let ends = |call: &str, expiry| Effects {
        outcomes: vec![CallOutcome { id: call.into(), outcome: "1".into(), expiry }],
        ..Effects::default()
    };
    let first = with("a", 0, save("1"), ends("x", Expiry::At(253_402_300_799_999)));
    let (late, receipt) =
        (with("b", 0, save("1"), ends("x", Expiry::At(1))), |it: &Write| it.1.effects.as_ref().unwrap().receipt_id());
    assert_eq!(write(store, [late.clone(), first.clone()]).await, [Expired, Applied]);
    let again = with("a", 1, save("2"), ends("x", Expiry::After(60_000)));
    assert_eq!(write(store, [again.clone(), commit("c", 0, save("1"))]).await, [Conflict, Applied]);
    for (key, call, version) in [
        ("a", "x".into(), 1),
        ("b", "x".into(), 0),
        ("a", receipt(&first), 1),
        ("a", receipt(&again), 0),
        ("b", receipt(&late), 0),
    ] {
        assert_eq!(read(store, key, Wanted::Outcome(Arc::clone(&call))).await.version, version, "{call} of {key}");
    }
    assert_eq!((read(store, "a", Wanted::Row).await.version, read(store, "b", Wanted::Row).await.version), (1, 0));
    assert_eq!(store.remove_expired_outcomes(10).await, Ok(0));
}

pub async fn m4_the_secret_is_made_once_and_can_be_replaced(store: &dyn ObjectStore) {
    for (change, secret) in [
        (SecretChange::None, None),
        (SecretChange::Create("a"), Some("a")),
        (SecretChange::Create("b"), Some("a")),
        (SecretChange::Replace("c"), Some("c")),
        (SecretChange::None, Some("c")),
    ] {
        assert_eq!(store.secret(NAMESPACE, change).await.unwrap().as_deref(), secret);
    }
    assert_eq!(store.secret("other", SecretChange::None).await, Ok(None));
}

pub async fn m6_entries_are_paged_both_ways_within_their_bounds(store: &dyn ObjectStore) {
    let mut effects = log(10, &[(1, Some("1")), (2, Some("2")), (9, Some("3")), (10, Some("44"))]);
    let keys = [("é", "8"), ("b", "7"), ("B", "5"), ("a'\"{,", "6"), ("😀", "9")];
    let changes = keys.map(|(key, value)| (Place::key(key), Some(value.into()))).into();
    effects.entries.push(EntryChanges { of: of(false), last: 0, changes });
    assert_eq!(
        write(store, [with("b", 0, save("1"), log(1, &[(1, Some("0"))])), with("a", 0, save("1"), effects)]).await,
        vec![Applied; 2]
    );
    let middle = Place::number(1).next()..Place::number(10);
    for (read, expected) in [
        (whole(false), "56789"),
        (whole(true), "12344"),
        (PageRead { reverse: true, limit: 2, ..whole(true) }, "443"),
        (PageRead { places: middle, ..whole(true) }, "23"),
        (PageRead { max_bytes: 4, ..whole(true) }, "123-"),
        (PageRead { max_bytes: 3, reverse: true, ..whole(true) }, "443--"),
    ] {
        assert_eq!(values(store, read).await, expected);
    }
    let before = page(store, whole(true)).await;
    write(store, [with("a", 1, save("1"), log(12, &[(1, Some("5")), (2, None), (11, Some("6")), (12, None)]))]).await;
    let after = page(store, whole(true)).await;
    assert_eq!((values(store, whole(true)).await.as_str(), after.life, after.last), ("53446", before.life, 12));
    assert_eq!(Vec::from_iter(after.entries.iter().map(|it| it.receipt == before.life)), [true, true, true, false]);
    assert_eq!(read(store, "a", Wanted::Row).await.logs, [("a.b".into(), 12)].into());
    assert_eq!(store.pages(NAMESPACE, &[&PageRead { fence: fence(0, 4), ..whole(true) }]).await, Ok(vec![None]));
}

pub async fn m6_a_new_object_under_the_key_inherits_nothing(store: &dyn ObjectStore) {
    write(store, [with("a", 0, save("1"), log(3, &[(1, Some("1")), (2, Some("2")), (3, Some("3"))]))]).await;
    let first_life = page(store, whole(true)).await.life;
    // As a release that knows no entries would.
    write(store, [commit("a", 1, Change::Delete)]).await;
    write(store, [commit("a", 0, save("1"))]).await;
    assert_eq!((page(store, whole(true)).await, read(store, "a", Wanted::Row).await.logs), Default::default());
    write(store, [with("a", 1, save("1"), log(1, &[(1, Some("7"))]))]).await;
    let mut steps = 0;
    while store.remove_ended_lives(1).await.unwrap() {
        steps += 1;
        assert!(steps <= 4, "one step for each entry, and one for the life");
    }
    assert_eq!(values(store, whole(true)).await, "7");
    assert_ne!(page(store, whole(true)).await.life, first_life);
}

pub async fn m8_messages_keep_their_order_outlive_their_sender_and_are_consumed_once(store: &dyn ObjectStore) {
    write(store, [with("a", 0, save("1"), sends([message(9, "b"), message(5, "c"), message(3, "b")]))]).await;
    write(store, [with("a", 1, Change::Delete, sends([message(4, "b")]))]).await;
    let reads =
        [MessageRead { id: 9, max_bytes: 3 }, MessageRead { id: 1, max_bytes: 3 }, MessageRead { id: 3, max_bytes: 2 }];
    let found = store.messages(NAMESPACE, &reads.each_ref()).await.unwrap();
    let found = Vec::from_iter(found.into_iter().map(|it| it.map(|it| (it.pair, it.due, it.args))));
    assert_eq!(found, [Some((pair("a", "b"), 7, Ok("[9]".into()))), None, Some((pair("a", "b"), 7, Err(3)))]);
    for (version, (number, backlog)) in (0..).zip([(9, 3), (3, 2), (4, 1)]) {
        assert_eq!(first(store, "a", "b").await, Some((number, backlog)));
        assert_eq!(write(store, [with("b", version + 1, save("1"), consumes(number))]).await, [Conflict]);
        assert_eq!(write(store, [with("b", version, save("1"), consumes(number))]).await, [Applied]);
        assert_eq!(write(store, [with("b", version + 1, save("1"), consumes(number))]).await, [Conflict]);
    }
    assert_eq!((first(store, "a", "b").await, first(store, "a", "c").await), (None, Some((5, 1))));
}

pub async fn m9_a_full_backlog_refuses_the_whole_commit_and_no_other(store: &dyn ObjectStore) {
    write(store, [with("a", 0, Change::Keep, sends([message(1, "b"), message(2, "b")]))]).await;
    let too_many = with("a", 0, save("1"), sends([message(3, "b"), message(4, "c"), message(5, "b")]));
    assert_eq!(
        write(store, [with("c", 0, save("1"), sends([message(6, "b")])), too_many]).await,
        [Applied, Backlog(2)]
    );
    assert_eq!((read(store, "a", Wanted::Row).await.version, first(store, "a", "c").await), (0, None));
    let spare = NewMessage { max_backlog: 30, ..message(8, "b") };
    assert_eq!(write(store, [with("a", 0, Change::Keep, sends([message(7, "b"), spare]))]).await, [Applied]);
    assert_eq!(first(store, "a", "b").await, Some((1, 4)));
}

pub async fn m9_a_scan_finds_each_pair_once_and_failures_are_listed(store: &dyn ObjectStore) {
    let of_a = sends([message(1, "c"), message(2, "b"), message(3, "b"), timer(4, 20, None)]);
    write(store, [with("a", 0, save("1"), of_a), with("b", 0, Change::Keep, sends([message(5, "a")]))]).await;
    assert_eq!(store.pairs(NAMESPACE, &[(1, None), (0, None)], 2).await, Ok(vec![pair("a", "b"), pair("a", "c")]));
    assert_eq!(store.pairs(NAMESPACE, &[(0, Some(pair("a", "c")))], 2).await, Ok(vec![pair("b", "a")]));
    let postpone = |failures, error: Option<&str>| Note::Postpone { until: 30, failures, error: error.map(evidence) };
    let notes = [(2, postpone(1, Some("why"))), (9, postpone(1, None)), (5, Note::Discard), (1, Note::Marks(4))];
    assert_eq!(store.note(NAMESPACE, &notes.each_ref()).await, Ok(vec![true, false, true, true]));
    store.note(NAMESPACE, &[&(2, postpone(2, None))]).await.unwrap();
    assert_eq!(store.failing(NAMESPACE, &[0, 1], 10, 30).await.unwrap(), []);
    let failing = store.failing(NAMESPACE, &[0, 1], 10, i64::MAX).await.unwrap();
    let [Waiting { id: 2, failures: 2, retry_at: Some(30), backlog: 2, error: Some(error), .. }] = &failing[..] else {
        panic!("{failing:?}")
    };
    assert_eq!(error.evidence, Some(evidence("why").without_traceback()));
    assert_eq!((error.summary.as_str(), timed(store).await, first(store, "b", "a").await), ("why", vec![4, 2], None));
    store.note(NAMESPACE, &[&(2, Note::Retry(3)), &(4, Note::Marks(1))]).await.unwrap();
    assert_eq!(timed(store).await, [2, 4]);
    store.note(NAMESPACE, &[&(1, Note::Retry(3))]).await.unwrap();
    let marks = store.messages(NAMESPACE, &[1, 2].map(|id| MessageRead { id, max_bytes: 9 }).each_ref()).await.unwrap();
    assert_eq!(Vec::from_iter(marks.into_iter().flatten().map(|it| it.marks)), [3, 0]);
}

pub async fn m10_a_name_replaces_or_cancels_a_timer_and_a_deletion_cancels_all(store: &dyn ObjectStore) {
    let timers = sends([timer(1, 30, Some("x")), timer(2, 10, Some("y")), timer(3, 20, None)]);
    write(store, [with("a", 0, save("1"), timers), with("b", 0, save("1"), sends([timer(4, 40, Some("y"))]))]).await;
    assert_eq!(timed(store).await, [2, 3, 1, 4]);
    // A repeating timer consumes itself and takes its own name.
    let repeats =
        Effects { consumes: vec![1], cancels: vec!["y".into(), "z".into()], ..sends([timer(5, 5, Some("x"))]) };
    assert_eq!(write(store, [with("a", 1, Change::Keep, repeats)]).await, [Applied]);
    assert_eq!(timed(store).await, [5, 3, 4]);
    assert_eq!(write(store, [with("a", 1, Change::Keep, consumes(2))]).await, [Conflict]);
    assert_eq!(write(store, [with("a", 1, Change::Delete, consumes(5))]).await, [Applied]);
    assert_eq!(write(store, [with("a", 0, save("1"), consumes(3))]).await, [Conflict]);
    assert_eq!(store.messages(NAMESPACE, &[&MessageRead { id: 3, max_bytes: 9 }]).await, Ok(vec![None]));
    assert_eq!(timed(store).await, [4]);
}

pub async fn m11_the_tables_are_made_by_the_first_commit_that_needs_them(store: &dyn ObjectStore) {
    // A store in memory has no tables to make.
    let had_effects = store.has_effects();
    write(store, [commit("a", 0, save("1"))]).await;
    assert_eq!(read(store, "a", Wanted::Outcome("x".into())).await, Row::default());
    assert_eq!((timed(store).await, first(store, "a", "b").await), (vec![], None));
    assert_eq!(
        (store.remove_ended_lives(1).await, store.secret(NAMESPACE, SecretChange::None).await),
        (Ok(false), Ok(None))
    );
    acquire(store, fence(1, 5)).await;
    assert_eq!(store.has_effects(), had_effects);
    assert_eq!(write(store, [with("a", 1, Change::Keep, sends([message(1, "b")]))]).await, [Applied]);
    assert!(store.has_effects());
}

pub async fn x9_a_wipe_needs_its_memo_and_keeps_ids_receipts_and_other_objects(store: &dyn ObjectStore) {
    const PREFIXES: [&str; 4] = ["call:", "key:", "key:#", "output:"];
    let put = || Action::Put { json: "1".into(), kept_ms: 60_000 };

    let mut receipt = Arc::from("");
    for (key, number) in ["b", "a"].into_iter().flat_map(|key| (0..5).map(move |number| (key, number))) {
        let outcome = |prefix| CallOutcome {
            id: format!("{prefix}{number}").into(),
            outcome: "1".into(),
            expiry: Expiry::After(60_000),
        };
        let mut ends =
            with(key, 0, Change::Keep, Effects { outcomes: PREFIXES.map(outcome).into(), ..Effects::default() });
        ends.1.result = Some((number.to_string().into(), "1".into()));
        for sort in [Sort::KeptMessage, Sort::KeptArguments] {
            ends.1.memos.push(MemoChange { sort, id: format!("{key}:{number}").into(), action: put() });
        }
        receipt = ends.1.effects.as_ref().unwrap().receipt_id();
        assert_eq!(write(store, [ends]).await, [Applied]);
    }
    let stored = async |key, number: u32| {
        let mut values = vec![read(store, key, Wanted::Result(number.to_string().into())).await.state];
        for prefix in PREFIXES {
            values.push(read(store, key, Wanted::Outcome(format!("{prefix}{number}").into())).await.state);
        }
        values
    };
    let json = |text: &str| Some(Encoded::Json(text.into()));

    let mut step =
        Erasure { shard: 0, id: id("a"), memo: "7".into(), receiver: "a".into(), after: Wiped::default(), limit: 2 };
    assert_eq!(store.erase(NAMESPACE, &step).await, Ok(None));
    assert_eq!(stored("a", 0).await, ["1"; 5].map(json));

    assert_eq!(write(store, [with_memo(commit("a", 0, Change::Keep), Sort::Erasure, "7", put())]).await, [Applied]);
    while let Some(after) = store.erase(NAMESPACE, &step).await.unwrap() {
        step.after = after;
    }
    for number in 0..5 {
        let blank = || json(ERASED_OUTCOME);
        assert_eq!(stored("a", number).await, [blank(), blank(), blank(), None, None]);
        assert_eq!(stored("b", number).await, ["1"; 5].map(json));
    }
    for sort in [Sort::KeptMessage, Sort::KeptArguments] {
        let left = memos(store, sort, "", 99).await;
        assert_eq!((left.len(), &*left[0].id), (5, "b:0"));
    }
    assert_eq!(memos(store, Sort::Erasure, "", 9).await, []);
    assert_eq!(read(store, "a", Wanted::Outcome(receipt)).await.state, json("null"));
}

fn evidence(error: &str) -> Arc<Evidence> {
    let report = ErrorReport::new(error, &[], Some("a traceback"));
    Arc::new(Evidence { at_ms: 1, process: Some("unit-1".to_owned()), attempt: 2, report })
}

pub async fn m2_the_error_of_a_failed_alarm_is_no_outcome_of_a_call(store: &dyn ObjectStore) {
    let set = Change::Save { state: Some(Encoded::Json("1".into())), alarm: Some(Some(7)) };
    write(store, [commit("a", 0, set)]).await;
    write(store, [commit("a", 0, Change::Postpone { until: 8, failures: 1, error: Some(evidence("why")) })]).await;

    assert_eq!(read(store, "a", Wanted::Outcome("key:1".into())).await, Row::default());
}

pub async fn u9_alarms_and_epochs_are_read_by_name(store: &dyn ObjectStore) {
    let set = Change::Save { state: Some(Encoded::Json("1".into())), alarm: Some(Some(7)) };
    write(store, [commit("a", 0, save("1")), commit("b", 0, set.clone())]).await;
    let postpone = |until, error| [commit("b", 0, Change::Postpone { until, failures: 3, error })];
    write(store, postpone(8, Some(evidence("why")))).await;
    write(store, postpone(9, None)).await;
    let alarm = Alarm { shard: 0, key: "b".into(), at: 7, due: 9, failures: 3 };
    let failed = (alarm.clone(), Some(evidence("why").without_traceback()));
    assert_eq!(store.alarms_of(NAMESPACE, &[&id("a"), &id("b"), &id("c")]).await, Ok(vec![None, Some(failed), None]));
    // The next alarm inherits no evidence.
    write(store, [commit("b", 1, set)]).await;
    write(store, postpone(10, None)).await;
    assert_eq!(store.alarms_of(NAMESPACE, &[&id("b")]).await, Ok(vec![Some((Alarm { due: 10, ..alarm }, None))]));
    acquire(store, fence(3, 8)).await;
    assert_eq!(
        (store.epochs(NAMESPACE).await, store.epochs("other").await),
        (Ok(vec![(0, 5), (3, 8)]), Ok(Vec::new()))
    );
}

pub async fn m15_timers_are_found_by_time_and_method_and_so_are_paused_ones(store: &dyn ObjectStore) {
    let other = |number| NewMessage { method: "other".into(), ..timer(number, number, None) };
    let routine = Routine { kind: id("a").kind, method: Some("other".into()) };
    let timers = sends([other(1), other(2), timer(3, 3, None), other(4), other(5)]);
    assert_eq!(write(store, [with("a", 0, save("1"), timers)]).await, [Applied]);
    let reads = [None, Some(routine.clone())].map(|only| TimedRead { shard: 0, times: 2..=4, only, limit: 10 });
    assert_eq!(Vec::from_iter(store.timed(NAMESPACE, &reads).await.unwrap().iter().map(|it| it.id)), [2, 3, 4, 2, 4]);
    let failed = [2, 3, 4].map(|id| (id, Note::Postpone { until: 99, failures: 1, error: None }));
    store.note(NAMESPACE, &failed.each_ref()).await.unwrap();
    store.note(NAMESPACE, &[&(2, Note::Retry(0))]).await.unwrap();
    assert_eq!(store.paused(NAMESPACE, &[1, 0], &routine, 10).await.unwrap(), [4]);
    assert!(store.paused(NAMESPACE, &[1], &routine, 10).await.unwrap().is_empty());
}

pub async fn m15_a_breaker_is_replaced_only_by_who_has_read_it(store: &dyn ObjectStore) {
    assert_eq!(store.breakers(NAMESPACE).await.unwrap(), []);
    let routines = [None, Some("m".into())].map(|method| Routine { kind: "k".into(), method });
    for routine in &routines {
        for (old, new, is_stored) in
            [(None, "1", true), (None, "2", false), (Some("1"), "3", true), (Some("1"), "4", false)]
        {
            assert_eq!(store.swap_breaker(NAMESPACE, routine, old, new).await.unwrap(), is_stored, "{routine}: {new}");
        }
    }
    let mut stored = store.breakers(NAMESPACE).await.unwrap();
    stored.sort();
    assert_eq!(stored, routines.map(|routine| (routine, "3".to_owned())));
    assert_eq!(store.breakers("other").await.unwrap(), []);
}

/// Timers and other pairs do not count, and a gap does no harm.
pub async fn m8_successors_are_the_next_messages_of_the_pair_in_order(store: &dyn ObjectStore) {
    let sent =
        sends([message(9, "b"), message(8, "c"), timer(7, 0, None), message(6, "b"), message(5, "b"), message(4, "a")]);
    assert_eq!(store.write(NAMESPACE, &[&with("a", 0, save("1"), sent)]).await, Ok(vec![Applied]));
    let found = store.successors(NAMESPACE, &[&(9, 9), &(1, 9), &(9, 1), &(7, 9), &(5, 9)]).await;
    assert_eq!(found, Ok(vec![vec![6, 5], vec![], vec![6], vec![], vec![]]));
    assert_eq!(store.write(NAMESPACE, &[&with("b", 0, save("1"), consumes(6))]).await, Ok(vec![Applied]));
    assert_eq!(store.successors(NAMESPACE, &[&(9, 9)]).await, Ok(vec![vec![5]]));
    assert_eq!(store.successors("other", &[&(9, 9)]).await, Ok(vec![vec![]]));
}

fn starts(number: MessageId) -> Effects {
    sends([NewMessage { method: "task:think".into(), ..timer(number, number, Some("answer")) }])
}

fn records(record: &str) -> TaskChange {
    TaskChange::Record { record: record.into(), time: 50, failures: 0, error: None }
}

async fn swap(store: &dyn ObjectStore, id: MessageId, old: Option<&str>, change: TaskChange) -> Swapped {
    store.swap_tasks(NAMESPACE, &[&TaskSwap::new(id, old.map(Into::into), change)]).await.unwrap()[0]
}

pub async fn j2_only_the_recorded_attempt_commits_and_none_after_a_deletion(store: &dyn ObjectStore) {
    let by = |record: &str, version| {
        with("a", version, save("2"), Effects { attempts: vec![(1, record.into())], ..Effects::default() })
    };
    let read = TaskRead(MessageRead { id: 1, max_bytes: 9 });
    assert_eq!(write(store, [with("a", 0, save("1"), starts(1))]).await, [Applied]);
    assert_eq!(write(store, [by("first", 1)]).await, [Conflict]);
    assert_eq!(swap(store, 1, None, records("first")).await, Swapped::Applied);
    assert_eq!(swap(store, 1, None, records("first")).await, Swapped::Applied, "it may be repeated");
    assert_eq!(swap(store, 1, None, records("rival")).await, Swapped::Conflict);
    assert_eq!(write(store, [by("first", 1)]).await, [Applied]);

    assert_eq!(swap(store, 1, Some("first"), records("second")).await, Swapped::Applied);
    assert_eq!(write(store, [by("first", 2), commit("b", 0, save("1"))]).await, [Conflict, Applied]);
    let task = store.tasks(NAMESPACE, &[&read]).await.unwrap().remove(0).unwrap();
    assert_eq!((task.record.as_deref(), task.time, task.timer.args), (Some("second"), 50, Ok("[1]".into())));

    assert_eq!(write(store, [commit("a", 2, Change::Delete)]).await, [Applied]);
    assert_eq!(write(store, [by("second", 0)]).await, [Conflict]);
    assert_eq!(swap(store, 1, Some("second"), records("third")).await, Swapped::Conflict);
    assert_eq!(store.tasks(NAMESPACE, &[&read]).await.unwrap(), [None]);
}

pub async fn j3_a_task_ends_once_and_only_a_cancel_stops_its_result(store: &dyn ObjectStore) {
    let finish = |id| TaskChange::Finish { id, method: "answered".into(), args: "[7]".into(), time: id };
    assert_eq!(write(store, [with("a", 0, save("1"), starts(1))]).await, [Applied]);
    assert_eq!(swap(store, 1, None, records("first")).await, Swapped::Applied);
    assert_eq!(swap(store, 1, Some("first"), finish(2)).await, Swapped::Applied);
    assert_eq!(swap(store, 1, Some("first"), finish(3)).await, Swapped::Conflict);
    let result = store.messages(NAMESPACE, &[&MessageRead { id: 2, max_bytes: 9 }]).await.unwrap().remove(0).unwrap();
    assert_eq!((&*result.method, result.args, result.due), ("answered", Ok("[7]".into()), 2));

    for number in [4, 5] {
        assert_eq!(write(store, [with("a", 1, Change::Keep, starts(number))]).await, [Applied]);
        assert_eq!(swap(store, number, None, records("later")).await, Swapped::Applied);
        assert_eq!(timed(store).await, [2, number]);
    }
    let cancel = Effects { cancels: vec!["answer".into()], ..starts(6) };
    assert_eq!(write(store, [with("a", 1, Change::Keep, cancel)]).await, [Applied]);
    assert_eq!(timed(store).await, [6]);
    assert_eq!(swap(store, 6, None, TaskChange::Remove).await, Swapped::Applied);
    assert!(timed(store).await.is_empty());
}

pub async fn j11_keys_are_listed_by_pages_in_byte_order(store: &dyn ObjectStore) {
    assert_eq!(write(store, ["é", "b", "a", "Z"].map(|key| commit(key, 0, save("1")))).await, vec![Applied; 4]);
    let own = id("a").kind;
    for (kind, after, expected) in [(&*own, "", "Zab"), (&own, "b", "é"), (&own, "é", ""), ("0", "", "")] {
        assert_eq!(store.keys(NAMESPACE, kind, after, 3).await.unwrap().concat(), expected);
    }
}

pub async fn x10_each_kind_with_objects_is_listed_once(store: &dyn ObjectStore) {
    assert_eq!(store.kinds(NAMESPACE, 9).await.unwrap().concat(), "");
    let of = |(kind, key): (&str, &str)| {
        let mut write = commit(key, 0, save("1"));
        write.1.id.kind = kind.into();
        write
    };
    assert_eq!(write(store, [("b", "1"), ("b", "2"), ("a", "3"), ("Z", "4")].map(of)).await, vec![Applied; 4]);
    assert_eq!(store.kinds(NAMESPACE, 9).await.unwrap().concat(), "Zab");
    assert_eq!(store.kinds(NAMESPACE, 2).await.unwrap().concat(), "Za");
}

pub async fn j13_an_output_needs_the_attempt_but_no_version_and_is_swept_once_it_has_expired(store: &dyn ObjectStore) {
    let emits = |task, record: &str| {
        let items = Offset { attempt: 1, number: 0 }.append(task, Some("think"), &["1".into(), "2".into()]);
        let entries = [items].into_iter().chain(outputs::naming([("answer", task)])).collect();
        with("a", 0, Change::Output, Effects { entries, attempts: vec![(task, record.into())], ..Effects::default() })
    };
    let count = async |of| page(store, PageRead { of, ..whole(false) }).await.entries.len();
    assert_eq!(write(store, [commit("a", 0, save("1"))]).await, [Applied]);
    for (task, until, left) in [(1, 1001, (4, 1)), (2, 1000, (0, 0))] {
        assert_eq!(write(store, [with("a", 1, Change::Keep, starts(task))]).await, [Applied]);
        assert_eq!(swap(store, task, None, records("first")).await, Swapped::Applied);
        for (record, expected) in [("rival", Conflict), ("first", Applied), ("first", Applied)] {
            assert_eq!(write(store, [emits(task, record)]).await, [expected]);
        }
        // With this time to keep, the sweep looks at it at once.
        let output = Some(OutputStatus { until: Some(until), ..OutputStatus::open(Some("answer".into()), -3_600_000) });
        let end = TaskSwap { id: task, old: Some("first".into()), change: TaskChange::Remove, output };
        assert_eq!(store.swap_tasks(NAMESPACE, &[&end]).await.unwrap(), [Swapped::Applied]);
        assert_eq!(store.remove_expired_outcomes(10).await, Ok(0));
        for _ in 0..3 {
            store.sweep_outputs(1000, 2).await.unwrap();
        }
        assert_eq!(store.sweep_outputs(1000, 2).await, Ok(false));
        assert_eq!((count(outputs::items(task)).await, count(outputs::names()).await), left);
    }
    assert_eq!(count(outputs::items(1)).await, 4);
}

/// `write`, which also changes the memo `id`.
pub fn with_memo(mut write: Write, sort: Sort, id: &str, action: Action) -> Write {
    write.1.memos.push(MemoChange { sort, id: id.into(), action });
    write
}

async fn memos(store: &dyn ObjectStore, sort: Sort, from: &str, limit: u32) -> Vec<Memo> {
    let reads = [1, 0].map(|shard| MemoRead { sort, shard, from: from.into(), limit });
    let mut found = store.memos(NAMESPACE, &reads.each_ref()).await.unwrap();
    assert_eq!(found[0], [], "of another shard");
    found.remove(1)
}

pub async fn a4_a_memo_is_stored_with_its_commit_and_taken_once(store: &dyn ObjectStore) {
    let change =
        |key, version, id, action| with_memo(commit(key, version, Change::Keep), Sort::KeptMessage, id, action);
    let put = |json: &str| Action::Put { json: json.into(), kept_ms: 60_000 };
    let values = async |from, limit| {
        let found = memos(store, Sort::KeptMessage, from, limit).await;
        found.iter().map(|it| &*it.json).collect::<String>()
    };

    let puts = [change("a", 0, "x", put("1")), change("b", 7, "y", put("2")), change("c", 0, "z", put("3"))];
    assert_eq!(write(store, puts).await, [Applied, Conflict, Applied]);
    assert_eq!([values("", 9).await, values("", 1).await, values("z", 9).await], ["13", "1", "3"]);
    assert_eq!(memos(store, Sort::KeptArguments, "", 9).await, []);

    assert_eq!(
        write(store, [change("a", 0, "x", Action::Take), change("c", 0, "z", put("4"))]).await,
        vec![Applied; 2]
    );
    let again = [change("a", 0, "x", Action::Take), change("b", 0, "y", Action::Remove)];
    assert_eq!(write(store, again).await, [Conflict, Applied]);
    assert_eq!(values("", 9).await, "4");
}

pub async fn a5_the_store_orders_messages_and_deletions_and_spares_a_renewed_memo(store: &dyn ObjectStore) {
    let delete = |effects| with_memo(with("a", 0, Change::Delete, effects), Sort::Deletion, "a", Action::PutTime);
    // The senders' clocks say the opposite of what happens.
    write(store, [with("b", 0, save("1"), sends([timer(1, 4_000_000_000_000, None)]))]).await;
    write(store, [delete(sends([message(2, "a")]))]).await;
    write(store, [with("b", 1, Change::Keep, sends([timer(3, 0, None), message(4, "a")]))]).await;

    let first = memos(store, Sort::Deletion, "", 9).await;
    let deleted_at: i64 = first[0].json.parse().unwrap();
    let reads = [EnvelopeRead { from: i64::MIN, limit: 9 }, EnvelopeRead { from: 2, limit: 1 }];
    let found = store.envelopes(&reads.each_ref()).await.unwrap();
    let are_before = Vec::from_iter(found[0].iter().map(|it| (it.id, it.stored_at <= deleted_at)));
    assert_eq!(are_before, [(1, true), (2, true), (3, false), (4, false)]);
    assert_eq!(found[1], found[0][1..2]);
    assert_eq!((&*found[1][0].namespace, &found[1][0].to), (NAMESPACE, &id("a")));

    write(store, [delete(Effects::default())]).await;
    store.remove_memos(NAMESPACE, Sort::Deletion, &first).await.unwrap();
    let second = memos(store, Sort::Deletion, "", 9).await;
    assert_eq!(second.len(), 1);
    store.remove_memos(NAMESPACE, Sort::Deletion, &second).await.unwrap();
    assert_eq!(memos(store, Sort::Deletion, "", 9).await, []);
}
