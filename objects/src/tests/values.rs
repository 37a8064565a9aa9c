//! Every value follows the rules of a state, and nothing that a turn writes is dropped in silence.

use super::HOUR;
use crate::testkit::TestStore;
use crate::{
    Bytes, Client, Error, Kind, KindOptions, Method, MethodError, Methods, Objects, Page, Start, Timer, Turn, format,
};
use futures::StreamExt;
use leasehold_objects_calls::Operation;
use leasehold_shards::QuotaError;
use leasehold_shards::testkit::TestShards;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tempfile::NamedTempFile;
use tracing::subscriber::DefaultGuard;

const TILLS: Kind<u32> = Kind::new("till");
const BOOK: Method<u32, (Booking,), Booking> = TILLS.method("book");
const COUNT: Method<u32, (), u32> = TILLS.method("count");

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Booking {
    Deposit { amount: u32 },
    Withdrawal { amount: u32 },
}

#[derive(Debug, Serialize, Deserialize)]
struct Line {
    count: u32,
}

#[derive(Serialize, Deserialize)]
struct Guest {
    id: Option<u32>,
}

struct Bench {
    test: TestStore,
    tills: Objects<u32>,
    client: Client,
    log: NamedTempFile,
    _running: (TestShards<()>, DefaultGuard),
}

impl Bench {
    async fn new(kind: Kind<u32>) -> Self {
        let log = NamedTempFile::new().unwrap();
        let logging = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(log.reopen().unwrap());
        let logging = tracing::subscriber::set_default(logging.finish());
        let (cluster, test, _) = super::start::<u32>().await;
        let (tills, client) = (test.store().kind(kind).unwrap(), test.store().client());
        Self { test, tills, client, log, _running: (cluster, logging) }
    }

    async fn turn<R>(&self, block: impl AsyncFnOnce(&mut Turn<u32>) -> Result<R, Error>) -> Result<R, Error> {
        self.tills.open("a", block).await
    }

    /// Stores `entry` in the log and in the map.
    async fn store(&self, entry: Value) {
        self.turn(async |it| it.log("lines").append(&entry).and(it.map("lines").put("x", &entry))).await.unwrap();
    }

    /// Reads both as a `Line`, and puts them back with a higher count.
    async fn count_up(&self) {
        let turn = self.turn(async |it| {
            let (number, line) = it.log::<Line>("lines").page(Page::last(1)).await?.remove(0);
            it.log("lines").put(number, &Line { count: line.count + 1 })?;
            let line = it.map::<Line>("lines").get("x").await?.unwrap();
            it.map("lines").put("x", &Line { count: line.count + 1 })
        });
        turn.await.unwrap();
    }

    async fn stored(&self) -> [Value; 2] {
        let till = self.client.at(TILLS, "a");
        [till.log("lines").get(1).await, till.map("lines").get("x").await].map(|it| it.unwrap().unwrap())
    }

    fn warnings_of(&self, words: &str) -> usize {
        std::fs::read_to_string(&self.log).unwrap().matches(words).count()
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, words: &str) {
    let why = result.err().expect("it was accepted").to_string();
    assert!(why.contains(words), "{why}");
}

#[tokio::test]
async fn m14_a_variant_that_would_arrive_as_another_is_refused_wherever_it_is_written() {
    const OUT: Booking = Booking::Withdrawal { amount: 30 };
    let (bench, why) = (Bench::new(TILLS).await, "another variant");
    bench.test.store().serve(Methods::new().method(BOOK, |_: &mut Turn<u32>, _: Booking| Ok(OUT))).unwrap();
    assert_refused(bench.client.call(BOOK, "a", (OUT,)).await, "argument 1: a Booking would be");
    assert_refused(bench.client.call(BOOK, "a", (Booking::Deposit { amount: 1 },)).await, "result: a Booking would be");
    assert_refused(bench.turn(async |it| it.send(BOOK, "b", (OUT,))).await, why);
    assert_refused(bench.turn(async |it| it.schedule(Timer::after(HOUR), BOOK, "b", (OUT,))).await, why);
    assert_refused(bench.turn(async |it| it.log("all").append(&OUT)).await, why);
    assert_refused(bench.turn(async |it| it.map("all").put("x", &OUT)).await, why);
    assert_refused(bench.tills.once("a", "once", async |_| Ok::<_, Error>(OUT)).await, why);
}

#[test]
fn k10_a_wrapped_number_keeps_its_type_and_an_optional_one_its_value() {
    #[derive(Serialize, Deserialize)]
    struct Euros(u32);
    #[derive(Serialize, Deserialize)]
    struct Cents(u32);
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Price {
        Euros(Euros),
        Cents(Cents),
    }
    assert_refused(format::encode(&[Ok::<_, ()>(Price::Cents(Cents(1)))]), "a Cents would be read back");
    assert_refused(format::encode(&Some(f64::NAN)), "as None");
    assert_refused(format::encode(&[Some(f32::INFINITY)]), "as None");
    assert_eq!(&*format::encode(&(Price::Euros(Euros(1)), Some(0.5), Some(Value::Null))).unwrap(), "[1,0.5,null]");
}

#[test]
fn k10_a_value_that_its_type_derives_or_normalises_is_no_loss() {
    #[derive(Serialize, Deserialize)]
    enum Size {
        Dozens { dozens: u32 },
        Pieces(Line),
    }
    fn in_pieces<'a, D: serde::Deserializer<'a>>(stored: D) -> Result<Size, D::Error> {
        Ok(Size::Pieces(match Size::deserialize(stored)? {
            Size::Dozens { dozens } => Line { count: 12 * dozens },
            Size::Pieces(line) => line,
        }))
    }
    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(deserialize_with = "in_pieces")]
        size: Size,
        #[serde(skip_deserializing)]
        mean: f64,
    }
    format::encode(&Order { size: Size::Dozens { dozens: 2 }, mean: f64::NAN }).unwrap();
}

#[tokio::test]
async fn m14_an_entry_that_is_put_back_keeps_its_unknown_fields_until_it_is_deleted() {
    let bench = Bench::new(TILLS).await;
    bench.store(json!({"count": 1, "note": "new"})).await;
    bench.count_up().await;
    assert_eq!(bench.stored().await, [(); 2].map(|()| json!({"count": 2, "note": "new"})));
    let reset = bench.turn(async |it| {
        let line = it.map::<Line>("lines").get("x").await?.unwrap();
        it.map::<Line>("lines").delete("x")?;
        it.map("lines").put("x", &line)
    });
    reset.await.unwrap();
    assert_eq!(bench.stored().await[1], json!({"count": 2}));
}

#[tokio::test]
async fn m14_an_entry_that_is_put_elsewhere_is_refused() {
    let copy = async |it: &mut Turn<u32>| {
        let line = it.map::<Line>("lines").get("x").await?.unwrap();
        it.map("lines").put("y", &line).and(it.map("lines").put("z", &line))
    };
    let bench = Bench::new(TILLS).await;
    bench.store(json!({"count": 1, "note": "new"})).await;
    assert_refused(bench.turn(copy).await, "lines[*].note");
}

#[tokio::test]
async fn m14_a_log_and_a_map_are_migrated_for_turns_readers_and_followers() {
    fn rename(entry: &mut Value) {
        if let Some(count) = entry.as_object_mut().and_then(|fields| fields.remove("n")) {
            entry["count"] = count;
        }
    }
    let kind = TILLS.options(|| KindOptions::default().migrate_log("lines", rename).migrate_map("lines", rename));
    let bench = Bench::new(kind).await;
    bench.store(json!({"n": 1, "note": "new"})).await;
    let till = bench.client.at(kind, "a");
    assert_eq!(till.map::<Line>("lines").get("x").await.unwrap().unwrap().count, 1);
    let mut follower = till.log::<Line>("lines").follow(Start::Oldest).await.unwrap();
    assert_eq!(follower.next().await.unwrap().unwrap().value.count, 1);
    bench.count_up().await;
    assert_eq!(bench.stored().await, [(); 2].map(|()| json!({"count": 2, "note": "new"})));
}

#[tokio::test]
async fn a2_a_block_fails_if_it_sets_the_state_after_delete() {
    let bench = Bench::new(TILLS).await;
    let turn = bench.turn(async |it| {
        it.delete();
        it.state = 7;
        Ok(())
    });
    assert_refused(turn.await, "delete()");
}

#[tokio::test(start_paused = true)]
async fn m14_the_result_of_a_message_or_a_timer_is_not_checked() {
    const IN: Booking = Booking::Deposit { amount: 1 };
    let bench = Bench::new(TILLS).await;
    let book = |it: &mut Turn<u32>, _: Booking| {
        it.state += 1;
        Ok(Booking::Withdrawal { amount: 1 })
    };
    bench.test.store().serve(Methods::new().method(BOOK, book)).unwrap();
    let turn = bench.turn(async |it| it.send(BOOK, "b", (IN,)).and(it.schedule(Timer::after(HOUR), BOOK, "b", (IN,))));
    turn.await.unwrap();
    bench.test.advance(2 * HOUR).await;
    assert_eq!(bench.tills.read("b").await, Ok(2));
}

#[tokio::test]
async fn k11_an_entry_with_another_id_or_after_a_delete_inherits_nothing() {
    let bench = Bench::new(TILLS).await;
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        // The log and the map get equal entries, so each looks like a copy of the other.
        bench.store(json!({"id": 1, "new": true})).await;
        let (mut id, mut is_same) = (None, true);
        let turn = bench.turn(async |it| {
            let number = it.log::<Guest>("lines").last();
            it.log::<Guest>("lines").get(number).await?;
            it.map::<Guest>("lines").get("x").await?;
            for _ in 0..random.random_range(1..4) {
                let deletes = random.random_bool(0.3);
                if deletes {
                    it.log::<Guest>("lines").delete(number).and(it.map::<Guest>("lines").delete("x"))?;
                }
                id = [None, Some(2), Some(1)][random.random_range(0..if is_same || deletes { 3 } else { 2 })];
                is_same &= !deletes && id != Some(2);
                it.log("lines").put(number, &Guest { id }).and(it.map("lines").put("x", &Guest { id }))?;
            }
            Ok([it.log::<Value>("lines").get(number).await?, it.map("lines").get("x").await?])
        });
        let stored = turn.await;
        let expected = Some(if is_same { json!({"id": id, "new": true}) } else { json!({"id": id}) });
        assert_eq!(stored, Ok([expected.clone(), expected]), "seed {seed}");
    }
}

#[tokio::test]
async fn k11_an_entry_that_moves_onto_another_is_refused() {
    let bench = Bench::new(TILLS).await;
    bench.store(json!({"id": 1, "anns": true})).await;
    let turn = bench.turn(async |it| {
        it.map("lines").put("y", &json!({"id": 2, "bobs": true}))?;
        let guests = it.map::<Guest>("lines").page(Page::first(2)).await?;
        it.map("lines").put("x", &guests[1].1)
    });
    assert_refused(turn.await, "lines[*].bobs");
}

#[tokio::test]
async fn k7_an_alarm_without_a_callback_gets_one_warning() {
    for has_callback in [false, true] {
        let bench = Bench::new(TILLS).await;
        if has_callback {
            bench.tills.on_alarm(1, async |_, _| Ok::<_, Error>(())).unwrap();
        }
        for hours in [1, 2] {
            let set = async |it: &mut Turn<u32>| {
                it.set_alarm(it.now() + hours * HOUR);
                Ok(())
            };
            bench.turn(set).await.unwrap();
        }
        assert_eq!(bench.warnings_of("on_alarm"), usize::from(!has_callback));
    }
}

#[tokio::test(start_paused = true)]
async fn m2_an_idempotency_key_keeps_no_passing_error_of_ours() {
    let (bench, next) = (Bench::new(TILLS).await, Arc::new(Mutex::new(None::<MethodError>)));
    let failure = Arc::clone(&next);
    let count = move |_: &mut Turn<u32>| failure.lock().unwrap().take().map_or(Ok(1), Err);
    bench.test.store().serve(Methods::new().method(COUNT, count)).unwrap();
    let exhausted = QuotaError::Exhausted { resource: "api".into(), used: 1, limit: 1, retry_after: HOUR };
    let ours = [Error::Unreachable, Error::BacklogFull, Error::UnknownMethod, Error::StoreUnavailable];
    let passing = ours.map(|error| error("for now".to_owned()).into()).into_iter().chain([exhausted.into()]);
    for (number, (error, passes)) in
        passing.map(|it| (it, true)).chain([(MethodError::new("Own", ""), false)]).enumerate()
    {
        *next.lock().unwrap() = Some(error);
        let call = || bench.client.call(COUNT, "a", ()).idempotency_key(&*number.to_string());
        let (first, retry) = (call().await, call().await);
        assert_eq!(retry.is_ok(), passes, "{number}: {first:?}, then {retry:?}");
    }
}

#[test]
fn j9_bytes_have_the_form_of_the_other_languages_and_nothing_else_is_read_as_bytes() {
    let text = format::encode(&(Some(Bytes(vec![0xfb, 0xff])), vec![1_u8])).unwrap();
    assert_eq!(&*text, r#"[{"$leasehold:bytes":"+/8="},[1]]"#);
    for other in [r#""+/8=""#, r#"{"$leasehold:bytes":"+/8"}"#, r#"{"$leasehold:bytes":"","more":1}"#] {
        assert!(serde_json::from_str::<Bytes>(other).unwrap_err().to_string().contains("bytes"), "{other}");
    }
}

#[tokio::test(start_paused = true)]
async fn j11_a_service_without_methods_stores_a_migration_once_and_creates_no_object() {
    let (_cluster, test, _) = super::start::<()>().await;
    let (store, kind) = (test.store(), Kind::<Vec<u32>>::new("list"));
    let lists = store.kind(kind.options(|| KindOptions::default().migrate(|it| it[0] = json!(2)))).unwrap();
    lists.open("a", async |it| Ok::<_, Error>(std::mem::replace(&mut it.state, vec![1, 7]))).await.unwrap();
    let migrate = |object| store.cache.calls.client().operate(object, Operation::Migrate, HOUR);
    for (key, is_changed) in [("a", true), ("a", false), ("b", false)] {
        assert_eq!(migrate(kind.object(key)).await, Ok(is_changed));
    }
    assert_eq!(store.client().at(kind, "a").read().await.unwrap(), [2, 7]);
    assert_eq!(store.client().keys(kind, None, 9).await.unwrap(), ["a"]);
    assert_eq!(migrate(Kind::<()>::new("other").object("a")).await.unwrap_err().code(), "UNKNOWN_METHOD");
}
