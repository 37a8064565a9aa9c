//! Every call that the owner of a shard makes.

use super::database::{Backend, Database};
use super::reads::Allowance;
use super::rows::{BUSY_KEY, EXPIRED, FAILING, NOW, OVERDUE, SHARDS};
use leasehold_model::StoreMark;
use leasehold_persistence::conformance::effects::{log, message, sends, timer, whole, with, with_memo};
use leasehold_persistence::conformance::objects::{NAMESPACE, commit, fence, save};
use leasehold_persistence::objects::database_mark::IfMarked;
use leasehold_persistence::objects::effects::{CallOutcome, Effects, Expiry};
use leasehold_persistence::objects::entries::{Collection, PageRead, Place};
use leasehold_persistence::objects::inbox::Received;
use leasehold_persistence::objects::marks::{Entry, Scope, Work};
use leasehold_persistence::objects::memos::{Action, MemoRead, Sort};
use leasehold_persistence::objects::messages::{
    EnvelopeRead, MessageId, MessageRead, NewMessage, Note, Pair, Routine, TimedRead,
};
use leasehold_persistence::objects::operations::{Erasure, Wiped};
use leasehold_persistence::objects::outputs::{Offset, OutputStatus};
use leasehold_persistence::objects::tasks::{NEVER, Swapped, TaskChange, TaskRead, TaskSwap};
use leasehold_persistence::objects::whole::{self, Stage};
use leasehold_persistence::objects::{Change, Commit, Encoded, ObjectId, Read, SecretChange, Wanted, Write, Written};
use std::sync::Arc;

/// How many rows a call asks for.
pub const LIMIT: u32 = 10;
/// The object whose task has an output.
pub const THINKER: &str = "thinker0";
/// The object whose alarm is paused.
pub const PAUSED: &str = "paused0";
/// An imported object with more entries than an export reads at a time.
pub const LONG: &str = "long0";
pub const LONG_LOG: u64 = 600;
/// An imported object whose values an export reads one by one.
pub const LARGE: &str = "large0";

pub fn cart(key: &str) -> ObjectId {
    ObjectId { kind: "cart".into(), key: key.into() }
}

fn routine(method: &str) -> Routine {
    Routine { kind: "cart".into(), method: Some(method.into()) }
}

pub async fn make_calls(database: &Database, round: i64) {
    // The messages of this round have the ids after this one.
    let last_id = 100 * round;

    shards(database).await;
    rows(database, &format!("paused{round}")).await;
    erasure(database, &format!("erased{round}")).await;
    effects(database, &format!("sender{round}"), last_id).await;
    tasks(database, &format!("thinker{round}"), last_id + 10).await;
    import(database, &format!("long{round}"), last_id + 40, LONG_LOG, "[1]").await;
    import(database, &format!("large{round}"), last_id + 41, 1, &format!("[{:20000}]", 1)).await;
    memos(database).await;
    reads(database).await;
    pairs(database, last_id + 20).await;
    timers(database).await;
    alarms(database).await;
    sweeps(database).await;
    if database.backend == Backend::Partitions {
        inbox(database, last_id + 30).await;
    }
}

async fn apply(database: &Database, name: &str, write: Write) {
    let written = database.measure(name, database.store.write(NAMESPACE, &[&write])).await;
    assert_eq!(written, [Written::Applied], "{name}");
}

async fn shards(database: &Database) {
    let store = &database.store;
    let fences = Vec::from_iter((0..SHARDS).map(|shard| fence(shard, 5)));
    database.measure("register", store.register(NAMESPACE, SHARDS)).await;
    database.measure("acquire", store.acquire(NAMESPACE, &Vec::from_iter(&fences))).await;
    database.measure("epochs", store.epochs(NAMESPACE)).await;
    let mark = store.store_database_mark(NAMESPACE, StoreMark::from_u128(1), IfMarked::Keep);
    database.measure("store_database_mark", mark).await;
    database.measure("database_mark", store.database_mark(NAMESPACE)).await;
    database.measure("has_objects", store.has_objects(NAMESPACE)).await;
    database.measure("record_change_times", store.record_change_times()).await;
    database.measure("now_ms", store.now_ms()).await;
    database.measure("reach", store.reach()).await;
}

/// Commits without effects.
async fn rows(database: &Database, key: &str) {
    let store = &database.store;
    let alarm = Change::Save { state: None, alarm: Some(Some(NOW)) };
    let with_result = Commit { result: Some(("once".into(), "1".into())), ..Commit::new(cart(key), 2, save("2")) };
    apply(database, "create", commit(key, 0, save("1"))).await;
    apply(database, "set an alarm", commit(key, 1, alarm)).await;
    apply(database, "store a result", (fence(0, 5), with_result)).await;
    apply(database, "postpone", commit(key, 3, Change::Postpone { until: NOW + 1, failures: 1, error: None })).await;
    database.measure("alarms_of", store.alarms_of(NAMESPACE, &[&cart(key), &cart("k3")])).await;
}

async fn erasure(database: &Database, key: &str) {
    let store = &database.store;
    apply(database, "create", commit(key, 0, save("1"))).await;
    apply(database, "delete", with_memo(commit(key, 1, Change::Delete), Sort::Erasure, key, Action::PutTime)).await;

    let after = Wiped::default();
    let erasure = Erasure { shard: 0, id: cart(key), memo: key.into(), receiver: key.into(), after, limit: LIMIT };
    database.measure("erase", store.erase(NAMESPACE, &erasure)).await;
    database.measure("first_ended_life", store.first_ended_life(0)).await;
}

async fn effects(database: &Database, key: &str, last_id: MessageId) {
    let outcome = CallOutcome { id: "call:1".into(), outcome: "1".into(), expiry: Expiry::After(3_600_000) };
    let steps = [
        ("store an outcome", Effects { outcomes: vec![outcome], ..Effects::default() }),
        ("append", log(2, &[(1, Some("1")), (2, Some("2"))])),
        ("delete an entry", log(3, &[(1, None), (3, Some("3"))])),
        ("send", sends([message(last_id + 1, "k8")])),
        ("consume a message", Effects { consumes: vec![last_id + 1], ..Effects::default() }),
        ("set timers", sends([timer(last_id + 2, NOW, None), timer(last_id + 3, NOW, Some("later"))])),
        ("consume a timer", Effects { consumes: vec![last_id + 2], ..Effects::default() }),
        ("cancel a timer", Effects { cancels: vec!["later".into()], ..Effects::default() }),
    ];

    let mut version = 0;
    for (name, effects) in steps {
        apply(database, name, with(key, version, save("1"), effects)).await;
        version += 1;
    }
    apply(database, "end a life", with(key, version, Change::Delete, Effects::default())).await;
}

async fn tasks(database: &Database, key: &str, task: MessageId) {
    let store = &database.store;
    let swap = async |name, swap: TaskSwap| {
        assert_eq!(database.measure(name, store.swap_tasks(NAMESPACE, &[&swap])).await, [Swapped::Applied], "{name}");
    };

    let start = |id, name| NewMessage { method: "task:think".into(), ..timer(id, NOW, Some(name)) };
    apply(database, "start tasks", with(key, 0, save("1"), sends([start(task, "a"), start(task + 1, "b")]))).await;
    database.measure("tasks", store.tasks(NAMESPACE, &[&TaskRead(MessageRead { id: task, max_bytes: 100 })])).await;

    let record = Arc::<str>::from("{}");
    let begin = TaskChange::Record { record: Arc::clone(&record), time: NOW, failures: 0, error: None };
    let output = Some(OutputStatus::open(None, 3_600_000));
    swap("begin a task", TaskSwap { output, ..TaskSwap::new(task, None, begin) }).await;

    let entries = vec![Offset { attempt: 1, number: 0 }.append(task, Some("think"), &["1".into()])];
    let emit = Effects { entries, attempts: vec![(task, Arc::clone(&record))], ..Effects::default() };
    apply(database, "emit", with(key, 1, Change::Output, emit)).await;

    let finish = TaskChange::Finish { id: task + 2, method: "add".into(), args: "[]".into(), time: NOW };
    swap("finish a task", TaskSwap::new(task, Some(record), finish)).await;
    swap("remove a task", TaskSwap::new(task + 1, None, TaskChange::Remove)).await;
}

/// Imports an object with `count` entries and a timer, which all have `value`, as its state does.
async fn import(database: &Database, key: &str, timer_id: MessageId, count: u64, value: &str) {
    let store = &database.store;
    let entry = |number| whole::Entry { name: "log".into(), place: Place::number(number), value: value.into() };
    let entries = Vec::from_iter((1..=count).map(entry));

    let stage = Stage { life: 3_000_000 + timer_id, expires: NEVER };
    database.measure("stage", store.stage(NAMESPACE, stage, 1, &entries)).await;
    assert_eq!(database.measure("staged", store.staged(NAMESPACE, stage)).await.parts, 1);

    apply(database, "create", with(key, 0, save("1"), log(1, &[(1, Some("1"))]))).await;
    let sends = vec![NewMessage { args: value.into(), ..timer(timer_id, NEVER, None) }];
    let effects = Effects { receipt: stage.life, receipt_kept_ms: 60_000, sends, ..Effects::default() };
    let change = Change::Replace { state: Encoded::Json(value.into()), alarm: None, version: 5 };
    let replace = Commit { effects: Some(Arc::new(effects)), ..Commit::new(cart(key), 1, change) };
    apply(database, "replace", (fence(0, 5), replace)).await;
}

async fn memos(database: &Database) {
    let store = &database.store;
    let change = |action| with_memo(commit("deleted", 0, Change::Keep), Sort::Deletion, "id", action);
    apply(database, "put a memo", change(Action::PutTime)).await;
    apply(database, "take a memo", change(Action::Take)).await;

    let read = MemoRead { sort: Sort::Deletion, shard: 0, from: "".into(), limit: LIMIT };
    let found = database.measure("memos", store.memos(NAMESPACE, &[&read])).await;
    database.measure("remove_memos", store.remove_memos(NAMESPACE, Sort::Deletion, &found[0])).await;
    database.measure("envelopes", store.envelopes(&[&EnvelopeRead { from: 0, limit: LIMIT }])).await;
    database.measure("record_store_times", store.record_store_times()).await;
}

async fn reads(database: &Database) {
    let store = &database.store;
    for wanted in [Wanted::Row, Wanted::Result("once".into()), Wanted::Outcome("call:4".into())] {
        let read = Read { fence: fence(0, 5), id: cart(BUSY_KEY), wanted, max_bytes: 100 };
        database.measure("read", store.read(NAMESPACE, &[&read])).await;
    }
    for reverse in [false, true] {
        let of = Collection { is_log: true, name: "log".into() };
        let read = PageRead { id: cart(BUSY_KEY), of, reverse, limit: LIMIT, ..whole(true) };
        database.measure("pages", store.pages(NAMESPACE, &[&read])).await;
    }
    database.measure("kinds", store.kinds(NAMESPACE, LIMIT)).await;
    database.measure("keys", store.keys(NAMESPACE, "cart", "k5", LIMIT)).await;
    database.measure("secret", store.secret(NAMESPACE, SecretChange::Create("a"))).await;
    database.measure("secret", store.secret(NAMESPACE, SecretChange::None)).await;
}

async fn pairs(database: &Database, id: MessageId) {
    let store = &database.store;
    let busy = Pair { shard: 0, from: cart(BUSY_KEY), to: cart("k8") };
    let send = NewMessage { max_backlog: 100_000, ..message(id, "k8") };
    let version = u64::from(database.is_filled());
    apply(database, "send behind a queue", with(BUSY_KEY, version, Change::Keep, sends([send]))).await;

    let before_busy = Pair { to: cart("k7"), ..busy.clone() };
    database.measure("pairs", store.pairs(NAMESPACE, &[(0, Some(before_busy)), (1, None)], LIMIT)).await;
    let first = database.measure("first_messages", store.first_messages(NAMESPACE, &[&busy])).await;
    let first = first[0].as_ref().unwrap().id;
    database.measure("successors", store.successors(NAMESPACE, &[&(first, LIMIT)])).await;
    database.measure("messages", store.messages(NAMESPACE, &[&MessageRead { id, max_bytes: 100 }])).await;

    let postpone = Note::Postpone { until: NOW, failures: 1, error: None };
    for note in [postpone, Note::Discard] {
        assert_eq!(database.measure("note", store.note(NAMESPACE, &[&(id, note)])).await, [true]);
    }
}

async fn timers(database: &Database) {
    let store = &database.store;
    let shards = Vec::from_iter(0..SHARDS);
    let read = |shard, times, only| TimedRead { shard, times, only, limit: LIMIT };
    let reads = [read(0, 0..=i64::MAX, None), read(3, NOW..=i64::MAX, None), read(2, 0..=NOW, None)];
    database.measure("timed", store.timed(NAMESPACE, &reads)).await;
    database.measure("refill", store.timed(NAMESPACE, &[read(3, 0..=NOW, Some(routine("add")))])).await;
    database.measure("failing", store.failing(NAMESPACE, &shards, LIMIT, i64::MAX)).await;

    // No index has a row's method. So a refill steps over the shard's due rows of other methods, but over no later ones.
    let due = Allowance { table: "messages", rows: OVERDUE };
    let rare = [read(3, 0..=NOW, Some(routine("rare")))];
    database.measure_with("refill of a rare method", due, store.timed(NAMESPACE, &rare)).await;

    // These step over the rows that have failed and are not meant, but over no healthy ones.
    let failing = Allowance { table: "messages", rows: FAILING };
    database.measure_with("failing with tries left", failing, store.failing(NAMESPACE, &shards, LIMIT, NEVER)).await;
    database.measure_with("paused", failing, store.paused(NAMESPACE, &shards, &routine("rare"), LIMIT)).await;
}

async fn alarms(database: &Database) {
    let store = &database.store;
    let shards = [(0, LIMIT), (3, LIMIT)];
    database.measure("alarms", store.alarms(NAMESPACE, "cart", &shards)).await;
    database.measure("latest_alarms", store.latest_alarms(NAMESPACE, "cart", &shards, NOW)).await;

    let scope = Scope { fence: fence(0, 5), work: Work::Alarm, kind: "cart".into() };
    database.measure("survey", store.survey(NAMESPACE, &[&scope])).await;
    let cursor = database.measure("watch_alarms", store.watch_alarms(NAMESPACE, &scope, None, LIMIT)).await;
    database.measure("watch_alarms", store.watch_alarms(NAMESPACE, &scope, cursor.as_ref(), LIMIT)).await;
    for entry in [Entry::Begin, Entry::Mark("k12".into(), 1), Entry::Forget("k12".into()), Entry::End] {
        database.measure("write_marks", store.write_marks(NAMESPACE, &[&(scope.clone(), entry)])).await;
    }

    database.measure("swap_breaker", store.swap_breaker(NAMESPACE, &routine("add"), None, "{}")).await;
    database.measure("breakers", store.breakers(NAMESPACE)).await;
}

async fn sweeps(database: &Database) {
    let store = &database.store;
    database.measure("remove_expired_results", store.remove_expired_results(LIMIT)).await;
    database.measure("remove_expired_outcomes", store.remove_expired_outcomes(LIMIT)).await;
    database.measure("remove_expired_marks", store.remove_expired_marks(4, LIMIT)).await;
    database.measure("remove_ended_lives", store.remove_ended_lives(LIMIT)).await;

    // This steps over the expired outcomes of calls. The owner sweeps those first.
    let expired = Allowance { table: "outcomes", rows: EXPIRED };
    database.measure_with("sweep_outputs", expired, store.sweep_outputs(NOW, LIMIT)).await;
}

async fn inbox(database: &Database, id: MessageId) {
    let inbox = database.store.inbox().unwrap();
    let received = Received { shard: 0, id, sender_shard: 1 };
    let receive = Effects { receives: vec![Arc::new(received)], ..Effects::default() };
    apply(database, "receive", with("receiver", 0, Change::Keep, receive)).await;

    database.measure("contains", inbox.contains(NAMESPACE, &[&received])).await;
    database.measure("list", inbox.list(NAMESPACE, &[0, 2], received, LIMIT)).await;
    database.measure("confirm_gone", inbox.confirm_gone(NAMESPACE, &[id])).await;
    database.measure("forget", inbox.forget(NAMESPACE, &[&(fence(0, 5), id)])).await;
}
