//! Tables: given what an agent was told, these effects.

use super::super::agent_outcome::{BACKOFF_BASE, BACKOFF_CAP};
use super::super::agent_type::Unreadable;
use super::*;
use Effect::{Answer, Claim, EntriesLost, Find, Read, Replayed, TellFenced, Wait};
use leasehold_model::error::Refusal;
use leasehold_model::{AgentId, ExecutorId, ExecutorName, ShardEpoch, ShardId};
use leasehold_persistence::oplog::layers::{Moved, Upto};
use leasehold_persistence::oplog::{EntryKind, Writer};
use serde_json::json;
use std::time::Duration;

#[path = "agent_core_append_tests.rs"]
mod append;
#[path = "agent_core_archiving_tests.rs"]
mod archiving;
#[path = "agent_core_key_tests.rs"]
mod keys;
#[path = "agent_core_lifecycle_tests.rs"]
mod lifecycle;

/// A number with one method for each kind of decision.
struct Sum;
struct SumState(i64);

impl AgentType for Sum {
    fn name(&self) -> &str {
        "sum"
    }
    fn start(&self, _: &str) -> Box<dyn AgentState> {
        Box::new(SumState(0))
    }
}

fn size(n: i64) -> usize {
    usize::try_from(n).unwrap()
}

impl AgentState for SumState {
    fn decide(&self, method: &str, payload: &Value) -> Decision {
        match (method, payload.as_i64()) {
            ("add", Some(n)) => Decision::Append { events: vec![json!(n)], answer: json!(self.0 + n) },
            ("poison", _) => Decision::Append { events: vec![json!("not a number")], answer: Value::Null },
            ("much", Some(n)) => Decision::Append { events: vec![json!("x".repeat(size(n)))], answer: Value::Null },
            ("many", Some(n)) => Decision::Append { events: vec![json!(0); size(n)], answer: Value::Null },
            ("add", None) => Decision::Reject("a number is needed".into()),
            ("get", _) => Decision::Answer(json!(self.0)),
            ("outside", _) => Decision::Outside(json!(self.0)),
            _ => Decision::UnknownMethod,
        }
    }
    fn apply(&mut self, event: &Value) -> Result<(), Unreadable> {
        self.0 += event.as_i64().ok_or_else(|| Unreadable(event.to_string()))?;
        Ok(())
    }
    fn snapshot(&self) -> Vec<u8> {
        // From a million on it has half the bytes that are allowed, and one more for each above it.
        let padding = usize::try_from(self.0 - 1_000_000).map_or(0, |above| above + MAX_BODY / 2);
        format!("{}{}", self.0, " ".repeat(padding)).into_bytes()
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), Unreadable> {
        self.0 = serde_json::from_slice(snapshot).map_err(|error| Unreadable(error.to_string()))?;
        Ok(())
    }
}

const OPEN: Moment = Moment { now: Tick(10), gate: Ok(()) };
const LAPSED: Moment = Moment { now: Tick(10), gate: Err(Closed::NotReady) };
const GONE: Moment = Moment { now: Tick(10), gate: Err(Closed::NotHeld) };

fn writer(epoch: u64, executor: u128) -> Writer {
    Writer { epoch: ShardEpoch::new(epoch).unwrap(), executor: ExecutorId::from_u128(executor) }
}

fn us() -> Writer {
    writer(7, 1)
}

struct Bench {
    core: AgentCore,
    last: JobId,
}

impl Bench {
    fn with(limits: AgentLimits) -> Self {
        let identity = Identity {
            agent: AgentId::new("sum/a").unwrap(),
            shard: ShardId(3),
            writer: us(),
            executor: ExecutorName::new("e1").unwrap(),
            life: 99,
        };
        Self { core: AgentCore::new(identity, Arc::new(Sum), limits), last: 0 }
    }

    fn new() -> Self {
        Self::with(AgentLimits::default())
    }

    /// An agent whose oplog is open and empty.
    fn open() -> Self {
        Self::open_with(AgentLimits::default())
    }

    fn open_with(limits: AgentLimits) -> Self {
        let mut bench = Self::with(limits);
        assert_eq!(bench.job(Work::Open), [Claim]);
        assert_eq!(bench.step(claimed(1, None)), [Answer(1, Ok(Reply::default()))]);
        bench
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        self.step_at(OPEN, event)
    }

    fn step_at(&mut self, moment: Moment, event: Event) -> Vec<Effect> {
        let mut out = Vec::new();
        self.core.step(moment, event, &mut out);
        out
    }

    fn job(&mut self, work: Work) -> Vec<Effect> {
        self.job_at(OPEN, work)
    }

    fn job_at(&mut self, moment: Moment, work: Work) -> Vec<Effect> {
        self.last += 1;
        self.step_at(moment, Event::Asked(Job { id: self.last, work, until: Tick::NEVER }))
    }

    /// Adds, and gives back what is appended.
    fn add(&mut self, n: i64, key: Option<&str>) -> Append {
        appended(&self.job(call("add", &n.to_string(), key)))
    }

    /// The sum as a read tells it.
    fn get(&mut self) -> i64 {
        match self.job(call("get", "", None)).as_slice() {
            [Answer(_, Ok(reply))] => serde_json::from_slice(&reply.payload).unwrap(),
            other => panic!("{other:?}"),
        }
    }
}

fn call(method: &str, payload: &str, key: Option<&str>) -> Work {
    Work::Invoke { method: method.into(), payload: payload.into(), key: key.map(str::to_owned) }
}

fn claimed(next: u64, snapshot: Option<u64>) -> Event {
    Event::Claimed(Ok(Claimed { next: EntryIndex(next), snapshot: snapshot.map(EntryIndex) }))
}

fn appended(effects: &[Effect]) -> Append {
    match effects {
        [Effect::Append(append)] => append.clone(),
        other => panic!("no append: {other:?}"),
    }
}

fn stored_at(expected: u64, entries: &[NewEntry]) -> Vec<Entry> {
    let at = |(n, entry): (usize, &NewEntry)| Entry {
        index: EntryIndex(expected + n as u64),
        writer: us(),
        entry: entry.clone(),
    };
    entries.iter().enumerate().map(at).collect()
}

/// An entry of an earlier life that added `n`.
fn old(index: u64, n: i64, key: Option<&str>) -> Entry {
    let body = Body::Invocation(Invoked { method: "add".into(), answer: b"\"old\"".to_vec(), events: vec![json!(n)] });
    let entry = NewEntry {
        kind: EntryKind::Invocation,
        key: key.map(str::to_owned),
        body: body.encode(EntryId::new(1, index)),
    };
    Entry { index: EntryIndex(index), writer: writer(6, 2), entry }
}

fn old_snapshot(index: u64, state: &str) -> Entry {
    let body = Body::Snapshot(state.into()).encode(EntryId::new(1, index));
    let entry = NewEntry { kind: EntryKind::Snapshot, key: None, body };
    Entry { index: EntryIndex(index), writer: writer(6, 2), entry }
}

fn fenced<T>(recorded: Option<Writer>) -> Result<T, Error> {
    Err(Error::Fenced { recorded, offered: us() })
}

fn unknown<T>() -> Result<T, Error> {
    Err(Error::Unknown("lost".into()))
}

fn unavailable<T>() -> Result<T, Error> {
    Err(Error::Unavailable("locked".into()))
}

fn done(job: JobId, payload: &str) -> Effect {
    Answer(job, Ok(Reply { payload: payload.into(), replayed: false }))
}

fn seen(job: JobId, payload: &str) -> Effect {
    Answer(job, Ok(Reply { payload: payload.into(), replayed: true }))
}

/// The reason of the only answer in `effects`.
fn reason(effects: &[Effect]) -> &'static str {
    let mut answers =
        effects.iter().filter_map(|effect| if let Answer(_, answer) = effect { Some(answer) } else { None });
    match (answers.next(), answers.next()) {
        (Some(Err(CallError::Refused(refusal))), None) => refusal.reason(),
        (Some(Err(CallError::Unknown(_))), None) => "unknown",
        other => panic!("{other:?} in {effects:?}"),
    }
}

fn ok(append: &Append) -> Event {
    Event::Appended(Ok(EntryIndex(append.expected.0 + append.entries.len() as u64)))
}

#[test]
fn the_first_job_opens_the_oplog_and_runs_once_it_is_open() {
    let mut bench = Bench::new();
    assert_eq!(bench.job(call("add", "5", None)), [Claim]);
    let append = appended(&bench.step(claimed(1, None)));
    assert_eq!((append.writer, append.expected, append.entries.len()), (us(), EntryIndex(1), 1));
    assert_eq!(bench.step(ok(&append)), [done(1, "5")]);
    assert_eq!(bench.get(), 5);
}

#[test]
fn the_caller_is_answered_and_the_state_changed_only_after_the_append() {
    let mut bench = Bench::open();
    let append = bench.add(5, None);
    assert_eq!(bench.job(call("get", "", None)), [], "one at a time");
    assert_eq!(bench.step(ok(&append)), [done(2, "5"), done(3, "5")]);
}

#[test]
fn a_replay_starts_at_the_newest_snapshot_and_goes_page_by_page() {
    let mut bench = Bench::with(AgentLimits { page: 2, ..AgentLimits::default() });
    bench.job(call("get", "", None));
    assert_eq!(bench.step(claimed(45, Some(41))), [Read(EntryIndex(41), 2)]);
    let page = vec![old_snapshot(41, "100"), old(42, 1, None)];
    assert_eq!(bench.step(Event::Page(Ok(page))), [Read(EntryIndex(43), 2)]);
    let page = vec![old(43, 2, None), old(44, 3, None)];
    assert_eq!(bench.step(Event::Page(Ok(page))), [Replayed(4), done(1, "106")]);
}

/// 256 entries of 1 MiB would be 256 MiB, which no call of a store has time for.
#[test]
fn a_replay_reads_fewer_entries_at_a_time_where_they_are_large_or_a_page_does_not_come() {
    let large = |index, bytes: usize| {
        let mut entry = old(index, 1, None);
        entry.entry.body = Body::Invocation(Invoked { method: "x".repeat(bytes), answer: vec![], events: vec![] })
            .encode(EntryId::new(1, 1));
        entry
    };
    let mut bench = Bench::new();
    bench.job(call("get", "", None));
    assert_eq!(bench.step(claimed(1000, None)), [Read(EntryIndex(1), 256)]);
    assert!(matches!(bench.step(Event::Page(unavailable()))[..], [Effect::Wait(_)]));
    assert_eq!(bench.step(Event::Woke), [Read(EntryIndex(1), 32)]);
    assert!(matches!(bench.step(Event::Page(unavailable()))[..], [Effect::Wait(_)]));
    assert_eq!(bench.step(Event::Woke), [Read(EntryIndex(1), 4)]);
    let page = |range: std::ops::Range<u64>, bytes| Event::Page(Ok(range.map(|at| large(at, bytes)).collect()));
    assert_eq!(bench.step(page(1..5, 1_000_000)), [Read(EntryIndex(5), 8)]);
    assert_eq!(bench.step(page(5..13, 10)), [Read(EntryIndex(13), 64)]);
    assert_eq!(bench.step(page(13..77, 10)), [Read(EntryIndex(77), 256)]);
}

#[test]
fn a_replay_with_a_hole_a_wrong_kind_or_a_foreign_event_is_corrupt_and_not_retried() {
    let mut poisoned = old(2, 1, None);
    let body = Body::Invocation(Invoked { method: "x".into(), answer: vec![], events: vec![json!("?")] });
    poisoned.entry.body = body.encode(EntryId::new(1, 1));
    let mut mistaken = old(2, 1, None);
    mistaken.entry.kind = EntryKind::Snapshot;
    for page in [
        vec![old(1, 1, None), old(3, 1, None)],
        vec![old(1, 1, None), poisoned],
        vec![old(1, 1, None), mistaken],
        vec![old(1, 1, None)],
    ] {
        let mut bench = Bench::new();
        bench.job(call("get", "", None));
        bench.step(claimed(4, None));
        let effects = bench.step(Event::Page(Ok(page)));
        assert_eq!(reason(&effects), "OPLOG_DAMAGED");
        assert_eq!(bench.job(Work::Open), [Claim], "the next job looks again");
    }
}

#[test]
fn a_replay_whose_end_is_missing_is_corrupt_though_its_last_page_is_empty() {
    let mut bench = Bench::with(AgentLimits { page: 2, ..AgentLimits::default() });
    bench.job(call("get", "", None));
    bench.step(claimed(4, None));
    assert_eq!(bench.step(Event::Page(Ok(vec![old(1, 1, None), old(2, 1, None)]))), [Read(EntryIndex(3), 2)]);
    assert_eq!(reason(&bench.step(Event::Page(Ok(vec![])))), "OPLOG_DAMAGED");
}

#[test]
fn after_a_deletion_indexes_go_on_where_the_old_life_ended() {
    let mut bench = Bench::new();
    bench.job(call("add", "1", None));
    assert_eq!(bench.step(claimed(9, None)), [Read(EntryIndex(1), 256)]);
    let effects = bench.step(Event::Page(Ok(vec![])));
    assert_eq!(appended(&effects[1..]).expected, EntryIndex(9));

    let mut bench = Bench::new();
    bench.job(call("get", "", None));
    bench.step(claimed(11, None));
    let page = vec![old(9, 4, None), old(10, 5, None)];
    assert_eq!(bench.step(Event::Page(Ok(page))), [Replayed(2), done(1, "9")]);
}

#[test]
fn a_known_key_is_answered_without_running_again() {
    let mut bench = Bench::open();
    let append = bench.add(5, Some("k"));
    bench.step(ok(&append));
    assert_eq!(bench.job(call("add", "5", Some("k"))), [seen(3, "5")]);
    assert_eq!(bench.get(), 5);
}

#[test]
fn a_key_read_by_the_replay_is_known() {
    let mut bench = Bench::new();
    bench.job(call("add", "5", Some("k")));
    bench.step(claimed(2, None));
    let effects = bench.step(Event::Page(Ok(vec![old(1, 5, Some("k"))])));
    assert_eq!(effects, [Replayed(1), seen(1, "\"old\"")]);
}

#[test]
fn a_key_older_than_the_snapshot_is_looked_up_in_the_store() {
    let mut bench = Bench::new();
    bench.job(call("add", "5", Some("k")));
    bench.step(claimed(42, Some(41)));
    let effects = bench.step(Event::Page(Ok(vec![old_snapshot(41, "100")])));
    assert_eq!(effects, [Replayed(1), Find("k".into())]);
    assert_eq!(bench.step(Event::Found(Ok(Some(old(3, 5, Some("k")))))), [seen(1, "\"old\"")]);
    assert_eq!(bench.job(call("add", "6", Some("new"))), [Find("new".into())]);
    assert_eq!(appended(&bench.step(Event::Found(Ok(None)))).expected, EntryIndex(42));
}

/// An append in doubt may land after the oplog was read anew: no reader may miss what its caller was told.
#[test]
fn an_entry_that_was_written_after_the_replay_is_taken_in_before_its_call_is_answered() {
    let mut bench = Bench::new();
    bench.job(call("add", "5", Some("k")));
    bench.step(claimed(42, Some(41)));
    let effects = bench.step(Event::Page(Ok(vec![old_snapshot(41, "100")])));
    assert_eq!(effects, [Replayed(1), Find("k".into())]);
    let late = || old(42, 5, Some("k"));
    assert_eq!(bench.step(Event::Found(Ok(Some(late())))), [Read(EntryIndex(42), 256)]);
    assert_eq!(bench.step(Event::Page(Ok(vec![late()]))), [Replayed(1), seen(1, "\"old\"")]);
    assert_eq!(bench.get(), 105);

    let opened = || {
        let mut bench = Bench::new();
        bench.job(call("add", "5", Some("k")));
        bench.step(claimed(42, Some(41)));
        bench.step(Event::Page(Ok(vec![old_snapshot(41, "100")])));
        bench
    };
    let mut bench = opened();
    bench.step(Event::Stop);
    assert_eq!(bench.step(Event::Found(Ok(Some(late()))))[0], seen(1, "\"old\""), "nobody reads here any more");

    let mut bench = opened();
    bench.step(Event::Found(Ok(Some(late()))));
    let effects = bench.step(Event::Page(Ok(vec![])));
    assert_eq!(reason(&effects), "OPLOG_DAMAGED", "a store that finds what it cannot read is not asked for ever");
}

#[test]
fn a_key_pushed_out_of_memory_is_looked_up_in_the_store() {
    let mut bench = Bench::open_with(AgentLimits { recent_keys: 2, ..AgentLimits::default() });
    for key in ["a", "b"] {
        let append = bench.add(1, Some(key));
        bench.step(ok(&append));
    }
    assert_eq!(bench.job(call("add", "1", Some("a"))), [seen(4, "1")], "two are remembered");
    let append = bench.add(1, Some("c"));
    bench.step(ok(&append));
    assert_eq!(bench.job(call("add", "1", Some("a"))), [Find("a".into())]);
    bench.step(Event::Found(Ok(Some(old(1, 1, Some("a"))))));
    assert!(matches!(bench.job(call("add", "1", Some("c"))).as_slice(), [Answer(_, Ok(Reply { replayed: true, .. }))]));
}

#[test]
fn keys_in_memory_are_bounded_by_bytes_too() {
    let limits = AgentLimits { recent_bytes: 100, ..AgentLimits::default() };
    let used = |bytes| crate::agent_recent::KeyUse::new(String::new(), vec![0; bytes], &[]);
    let mut recent = Recent { complete: true, ..Recent::default() };
    recent.remember("a".into(), used(60), limits);
    recent.remember("a".into(), used(70), limits);
    assert_eq!((recent.bytes, recent.complete), (71, true));
    recent.remember("a".into(), used(99), limits);
    assert_eq!((recent.bytes, recent.complete), (100, true), "as many as are allowed");
    recent.remember("b".into(), used(60), limits);
    assert_eq!((recent.bytes, recent.complete), (61, false));
    assert!(recent.find("a").is_none() && recent.find("b").is_some());
    recent.remember("c".into(), used(200), limits);
    assert_eq!((recent.bytes, recent.order.len(), recent.answers.len()), (0, 0, 0));
}

#[test]
fn a_snapshot_goes_before_the_invocation_that_follows_snapshot_every_without_one() {
    let mut bench = Bench::open_with(AgentLimits { snapshot_every: 2, ..AgentLimits::default() });
    let mut kinds = Vec::new();
    for _ in 0..5 {
        let append = bench.add(1, None);
        kinds.push(append.entries.iter().map(|entry| entry.kind).collect::<Vec<_>>());
        if let [snapshot, _] = append.entries.as_slice() {
            let state = (append.expected.0 - kinds.len() as u64 / 4 - 1).to_string();
            assert_eq!(Body::decode(snapshot.kind, &snapshot.body), Ok(Body::Snapshot(state.into())));
        }
        bench.step(ok(&append));
    }
    let (plain, with) = (vec![EntryKind::Invocation], vec![EntryKind::Snapshot, EntryKind::Invocation]);
    assert_eq!(kinds, [plain.clone(), plain.clone(), with.clone(), plain, with]);
}

#[test]
fn a_state_too_big_for_a_snapshot_is_said_so_and_does_not_stop_the_agent() {
    let mut bench = Bench::open_with(AgentLimits { snapshot_every: 1, ..AgentLimits::default() });
    let append = bench.add(2_000_000, None);
    bench.step(ok(&append));
    let effects = bench.job(call("add", "1", None));
    assert!(matches!(effects[0], Effect::SnapshotTooBig(bytes) if bytes > MAX_BODY));
    assert_eq!(appended(&effects[1..]).entries.len(), 1);
}

#[test]
fn a_snapshot_may_have_as_many_bytes_as_an_entry() {
    let snapshot = |padding: i64| {
        let mut bench = Bench::open_with(AgentLimits { snapshot_every: 1, ..AgentLimits::default() });
        let append = bench.add(1_000_000 + padding, None);
        bench.step(ok(&append));
        bench.job(call("add", "1", None))
    };
    let bytes = |effects: &[Effect]| appended(effects).entries[0].body.len();
    let most = 1 + i64::try_from(MAX_BODY - bytes(&snapshot(1))).unwrap();
    assert_eq!(bytes(&snapshot(most)), MAX_BODY);
    assert_eq!(snapshot(most + 1)[0], Effect::SnapshotTooBig(MAX_BODY + 1));
}

#[test]
fn what_is_wrong_with_a_call_is_said_and_nothing_is_stored() {
    for (method, payload, expected) in
        [("add", "null", "INVOCATION_REJECTED"), ("add", "{", "INVALID_FIELD"), ("nothing", "", "UNKNOWN_METHOD")]
    {
        let mut bench = Bench::open();
        let effects = bench.job(call(method, payload, None));
        assert_eq!((effects.len(), reason(&effects)), (1, expected), "{method} {payload}");
    }
}

#[test]
fn an_entry_may_have_as_many_events_and_bytes_as_are_allowed_and_no_more() {
    let bytes = |method: &str, n: usize| {
        let effects = Bench::open().job(call(method, &n.to_string(), None));
        match effects.as_slice() {
            [Effect::Append(append)] => Some(append.entries[0].body.len()),
            refused => (reason(refused) != "INVOCATION_REJECTED").then_some(0),
        }
    };
    assert!(bytes("many", MAX_EVENTS).is_some_and(|bytes| bytes > MAX_EVENTS));
    assert_eq!(bytes("many", MAX_EVENTS + 1), None);
    let most = MAX_BODY - bytes("much", 0).unwrap();
    assert_eq!((bytes("much", most), bytes("much", most + 1)), (Some(MAX_BODY), None));
}

#[test]
fn a_key_whose_entry_is_damaged_is_refused_at_once() {
    let mut bench = Bench::new();
    bench.job(call("add", "5", Some("k")));
    bench.step(claimed(42, Some(41)));
    bench.step(Event::Page(Ok(vec![old_snapshot(41, "100")])));
    let damaged = Error::Corrupt { place: "entry 3".into(), what: "kind 9".into() };
    assert_eq!(reason(&bench.step(Event::Found(Err(damaged)))), "OPLOG_DAMAGED");
    assert_eq!(bench.get(), 100);
}

/// R21: being open admits nobody, so that agents can be recovered before the fence is.
#[test]
fn an_agent_is_opened_under_a_shut_gate_and_begins_nothing() {
    let mut bench = Bench::open();
    assert_eq!(bench.job_at(LAPSED, Work::Open), [Answer(2, Ok(Reply::default()))]);
    assert_eq!(reason(&bench.job_at(LAPSED, call("get", "", None))), "SHARDING_NOT_READY");
}

/// Else a few slow invocations would hold up the recovery of all other agents.
#[test]
fn whoever_only_wants_it_open_waits_for_nobodys_invocation() {
    let mut bench = Bench::new();
    bench.job(call("add", "5", None));
    bench.job(call("add", "6", None));
    assert_eq!(bench.job(Work::Open), []);
    let opened = bench.step(claimed(1, None));
    assert_eq!(opened[0], Answer(3, Ok(Reply::default())));
    appended(&opened[1..]);
    assert_eq!(bench.job(Work::Open), [Answer(4, Ok(Reply::default()))], "also while it is at work");
}

#[test]
fn a_full_queue_refuses_as_overloaded() {
    let mut bench = Bench::open_with(AgentLimits { queue: 1, ..AgentLimits::default() });
    bench.add(1, None);
    assert_eq!(bench.job(call("get", "", None)), []);
    assert_eq!(reason(&bench.job(call("get", "", None))), "OVERLOADED");
}

/// F7: who gave up an attempt may not be told that the call is refused when it has run, or is going to.
#[test]
fn a_full_queue_has_an_answer_or_the_old_place_for_who_asks_again() {
    let mut bench = Bench::open_with(AgentLimits { queue: 2, ..AgentLimits::default() });
    let first = bench.add(1, Some("first"));
    assert_eq!(bench.job(call("add", "2", Some("second"))), []);
    assert_eq!(bench.job(call("add", "3", Some("third"))), []);
    let given_up = bench.last - 1;
    let refused = bench.job(call("add", "2", Some("second")));
    assert!(matches!(refused[..], [Answer(job, Err(_))] if job == given_up), "{refused:?}");
    assert_eq!(reason(&bench.job(call("add", "4", Some("fourth")))), "OVERLOADED");
    let effects = bench.step(ok(&first));
    let second = appended(&effects[1..]);
    assert_eq!(bench.job(call("get", "", None)), []);
    let again = bench.job(call("add", "1", Some("first")));
    assert!(matches!(&again[..], [Answer(_, Ok(reply))] if reply.replayed), "{again:?}");
    let ended = bench.step(ok(&second));
    assert!(ended.iter().any(|effect| matches!(effect, Answer(job, Ok(_)) if *job == given_up + 2)), "{ended:?}");
}

#[test]
fn a_full_queue_has_a_place_for_who_asks_again_for_what_is_at_work() {
    let mut bench = Bench::open_with(AgentLimits { queue: 1, ..AgentLimits::default() });
    let first = bench.add(1, Some("first"));
    assert_eq!(bench.job(call("get", "", None)), []);
    assert_eq!(bench.job(call("add", "1", Some("first"))), []);
    assert!(matches!(bench.job(call("add", "1", Some("first")))[..], [Answer(4, Err(_))]), "one place");
    assert_eq!(bench.step(ok(&first)), [done(2, "1"), done(3, "1"), seen(5, "1")]);
}

/// What it remembers until then is of a life that is over.
#[test]
fn a_deleted_agent_with_a_full_queue_answers_nothing_from_memory() {
    let mut bench = Bench::open_with(AgentLimits { queue: 1, ..AgentLimits::default() });
    let first = bench.add(1, Some("first"));
    bench.step(ok(&first));
    bench.job(Work::Delete);
    assert_eq!(bench.job(call("get", "", None)), []);
    bench.step(Event::Deleted(Ok(())));
    assert_eq!(reason(&bench.job(call("add", "1", Some("first")))), "OVERLOADED");
}

/// Case 34: whatever waited when the lease lapsed or the shard left is not begun; the running one is answered.
#[test]
fn nothing_queued_is_begun_once_the_fence_has_closed() {
    for (moment, expected) in [(LAPSED, "SHARDING_NOT_READY"), (GONE, "HANDOFF_IN_PROGRESS")] {
        let mut bench = Bench::open();
        let append = bench.add(5, None);
        bench.job(call("get", "", None));
        let effects = bench.step_at(moment, ok(&append));
        assert_eq!(effects[0], done(2, "5"));
        assert_eq!(reason(&effects[1..]), expected);
    }
}

#[test]
fn nothing_is_begun_for_a_caller_that_no_longer_waits() {
    let mut bench = Bench::open();
    let job = Job { id: 2, work: call("add", "1", None), until: Tick(10) };
    assert_eq!(reason(&bench.step(Event::Asked(job))), "OVERLOADED");
    let job = Job { id: 3, work: call("add", "1", None), until: Tick(11) };
    appended(&bench.step(Event::Asked(job)));
}

#[test]
fn a_call_that_waits_for_an_oplog_that_cannot_be_opened_hears_why_after_three_attempts() {
    let mut bench = Bench::new();
    bench.job(Work::Open);
    bench.job(call("get", "", None));
    for _ in 1..APPEND_ATTEMPTS {
        assert!(matches!(bench.step(Event::Claimed(unavailable())).as_slice(), [Wait(_)]));
        assert_eq!(bench.step(Event::Woke), [Claim]);
    }
    let effects = bench.step(Event::Claimed(unavailable()));
    assert_eq!((reason(&effects), effects.len()), ("STORE_UNAVAILABLE", 2), "{effects:?}");
    assert!(matches!(effects[1], Wait(_)), "the recovery goes on");
    assert_eq!(bench.step(Event::Woke), [Claim]);
    assert!(matches!(bench.step(claimed(1, None)).as_slice(), [Answer(1, Ok(_))]));
}

/// STORE_UNAVAILABLE means that nothing was done: that nobody knows what became of the claim is not said of the call.
#[test]
fn a_claim_of_unknown_outcome_refuses_the_call_without_a_word_of_doubt() {
    let mut bench = Bench::new();
    bench.job(call("add", "5", None));
    for _ in 1..APPEND_ATTEMPTS {
        bench.step(Event::Claimed(unknown()));
        bench.step(Event::Woke);
    }
    let effects = bench.step(Event::Claimed(unknown()));
    let told = Refusal::StoreUnavailable { why: "lost".into() };
    assert!(effects.contains(&Answer(1, Err(told.into()))), "{effects:?}");
}

#[test]
fn opening_is_retried_with_backoff_and_then_refused_retryably() {
    let mut bench = Bench::new();
    bench.job(Work::Open);
    let mut waits = Vec::new();
    for _ in 1..OPEN_ATTEMPTS {
        match bench.step(Event::Claimed(unavailable())).as_slice() {
            [Wait(span)] => waits.push(*span),
            other => panic!("{other:?}"),
        }
        assert_eq!(bench.step(Event::Woke), [Claim]);
    }
    assert!(waits.is_sorted() && waits.iter().all(|wait| *wait <= BACKOFF_CAP), "{waits:?}");
    assert_eq!(reason(&bench.step(Event::Claimed(unavailable()))), "STORE_UNAVAILABLE");
    assert_eq!(bench.job(call("get", "", None)), [Claim], "the next job tries again");
}

#[test]
fn a_stop_lets_the_running_invocation_finish_and_refuses_the_rest() {
    let mut bench = Bench::open();
    let append = bench.add(5, None);
    bench.job(call("get", "", None));
    assert_eq!(reason(&bench.step(Event::Stop)), "HANDOFF_IN_PROGRESS");
    assert_eq!(reason(&bench.job(call("get", "", None))), "HANDOFF_IN_PROGRESS");
    assert_eq!(bench.step(ok(&append)), [done(2, "5"), Effect::Stop]);
    assert_eq!(bench.step(Event::StopNow), [], "it has ended");
}

#[test]
fn a_stop_at_once_claims_nothing_about_a_write_under_way() {
    let mut appending = Bench::open();
    appending.add(5, None);
    let mut reading_back = Bench::open();
    reading_back.add(5, None);
    reading_back.step(Event::Appended(unknown()));
    for mut bench in [appending, reading_back] {
        assert_eq!(bench.step(Event::Stop), []);
        let effects = bench.step(Event::StopNow);
        assert_eq!((reason(&effects), &effects[1..]), ("unknown", &[Effect::Stop][..]));
    }
    let mut finding = Bench::open_with(AgentLimits { recent_keys: 0, ..AgentLimits::default() });
    let append = finding.add(1, Some("k"));
    finding.step(ok(&append));
    finding.job(call("add", "1", Some("l")));
    finding.step(Event::Stop);
    assert_eq!(reason(&finding.step(Event::StopNow)), "HANDOFF_IN_PROGRESS");
}

#[test]
fn a_stop_while_opening_ends_at_once_and_refuses_who_waits() {
    let mut claiming = Bench::new();
    claiming.job(call("get", "", None));
    let mut replaying = Bench::new();
    replaying.job(call("get", "", None));
    replaying.step(claimed(500, None));
    for mut bench in [claiming, replaying] {
        let effects = bench.step(Event::Stop);
        assert_eq!((reason(&effects), &effects[1..]), ("HANDOFF_IN_PROGRESS", &[Effect::Stop][..]));
        assert_eq!(bench.step(Event::Page(Ok(vec![old(1, 1, None)]))), []);
    }
    assert_eq!(Bench::new().step(Event::Stop), [Effect::Stop]);
    assert_eq!(Bench::open().step(Event::Stop), [Effect::Stop]);
}

#[test]
fn leaving_marks_the_idle_agent_and_ends_even_if_the_mark_fails() {
    for answer in [Ok(()), unavailable(), unknown()] {
        let mut bench = Bench::open();
        assert_eq!(bench.step(Event::Leave), [Effect::Suspend]);
        assert_eq!(bench.step(Event::Suspended(answer)), [Effect::Stop]);
    }
    assert_eq!(Bench::new().step(Event::Leave), [Effect::Stop]);
}

#[test]
fn leaving_waits_for_work_and_is_called_off_by_new_work() {
    let mut bench = Bench::open();
    let append = bench.add(5, None);
    assert_eq!(bench.step(Event::Leave), []);
    assert_eq!(bench.step(ok(&append)), [done(2, "5"), Effect::Suspend]);
    assert_eq!(bench.job(call("get", "", None)), []);
    assert_eq!(bench.step(Event::Suspended(Ok(()))), [Claim]);
    bench.step(claimed(2, None));
    let effects = bench.step(Event::Page(Ok(vec![old(1, 5, None)])));
    assert_eq!(effects, [Replayed(1), done(3, "5")], "and it stays");
}

#[test]
fn a_late_answer_to_a_call_that_is_over_changes_nothing() {
    let mut bench = Bench::open();
    for event in [
        claimed(9, None),
        Event::Page(Ok(vec![old(1, 1, None)])),
        Event::Found(Ok(None)),
        Event::Appended(Ok(EntryIndex(3))),
        Event::Suspended(Ok(())),
        Event::Woke,
    ] {
        assert_eq!(bench.step(event), []);
    }
    assert_eq!(bench.get(), 0);
}
