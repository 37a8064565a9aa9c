//! Serde's ways to spell a record, through real turns. `tests/system/objects` rolls fields out and back between processes.

use crate::objects::Declared;
use crate::testkit::TestStore;
use crate::{CodecError, Encoded, Error, KindOptions, Objects, State};
use leasehold_shards::testkit::TestShards;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};

/// A row's text, as any other program may write it.
struct Text(String);

impl State for Text {
    fn initial() -> Self {
        Self("null".to_owned())
    }

    fn encode(&self) -> Result<Encoded, CodecError> {
        Ok(Encoded::Json(self.0.as_str().into()))
    }

    fn decode(stored: &Encoded) -> Result<Self, CodecError> {
        Ok(Self(String::from_utf8(stored.as_bytes().into())?))
    }
}

/// One object, seen as a `T` and as text.
struct Bench<T> {
    typed: Objects<T>,
    text: Objects<Text>,
    _cluster: TestShards<()>,
}

impl<T: State> Bench<T> {
    async fn new(options: KindOptions) -> Self {
        let cluster = TestShards::new((), 1);
        cluster.assign(0).await.unwrap();
        let test = TestStore::start(&cluster.shards()).await;
        let (store, text) = (test.store(), test.store().objects("order").unwrap());
        let typed = Objects::new(&store.shards, Declared::new::<T>(&store.cache, "order", options).into());
        Self { typed, text, _cluster: cluster }
    }

    /// Stores `row`, changes it as a `T`, and returns the row after that.
    async fn change(&self, row: impl ToString, block: impl FnOnce(&mut T)) -> Result<String, Error> {
        let put =
            async |it: &mut crate::Turn<Text>| Ok::<_, Error>(std::mem::replace(&mut it.state.0, row.to_string()));
        self.text.open("a", put).await?;
        let turn = self.typed.open("a", async |it| {
            block(&mut it.state);
            Ok::<_, Error>(())
        });
        turn.await?;
        Ok(self.text.read("a").await?.0)
    }
}

#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
struct Line {
    sku: String,
    count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Payment {
    Card { number: u32 },
    Voucher { number: u32 },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "line")]
enum Gift {
    Wrapped(Line),
    Loose(Line),
}

#[derive(Default, Serialize, Deserialize)]
enum Stage {
    #[default]
    Open,
    Paid,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Order {
    stage: Stage,
    lines: Vec<Line>,
    saved: HashMap<String, Line>,
    tags: HashSet<Line>,
    payment: Option<Payment>,
    gift: Option<Gift>,
}

/// The field `new` says which record it belongs to.
fn row() -> Value {
    json!({
        "new": "order",
        "lines": [{"sku": "a", "new": "a", "id": null}, {"sku": "b", "id": 7, "new": "b"}, {"sku": "a", "new": "twin"}],
        "saved": {"c": {"sku": "c", "new": "c"}, "e": {"new": "e"}},
        "tags": Vec::from_iter(('s'..='z').map(|name| json!({"sku": name, "new": name}))),
        "payment": {"type": "Card", "number": 1, "new": "card"},
        "gift": {"type": "Loose", "line": {"new": "gift"}},
    })
}

#[track_caller]
fn assert_carried(row: &str, changes: &Value) {
    let row: Value = serde_json::from_str(row).unwrap();
    assert!(row["tags"].as_array().unwrap().iter().all(|tag| tag["new"] == tag["sku"]), "{row}");
    let carried = json!({
        "order": row["new"],
        "lines": Vec::from_iter(row["lines"].as_array().unwrap().iter().map(|line| &line["new"])),
        "saved": Vec::from_iter(row["saved"].as_object().unwrap().values().map(|line| &line["new"])),
        "payment": row["payment"]["new"],
        "gift": row["gift"]["line"]["new"],
    });
    let mut expected =
        json!({"order": "order", "lines": ["a", "b", "twin"], "saved": ["c", "e"], "payment": "card", "gift": "gift"});
    expected.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    assert_eq!(carried, expected);
}

type Block = fn(&mut Order);

#[tokio::test]
async fn k11_unknown_fields_follow_their_records() {
    let cases: [(Block, Value); 8] = [
        (|it| it.stage = Stage::Paid, json!({})),
        (|it| it.saved.values_mut().for_each(|line| (line.count, line.id) = (1, Some(1))), json!({})),
        (|it| it.lines[1].count = 2, json!({})),
        (|it| it.payment = Some(Payment::Card { number: 2 }), json!({})),
        (|it| it.lines.push(it.lines[0].clone()), json!({"lines": ["a", "b", "twin", null]})),
        (|it| it.lines.truncate(0), json!({"lines": []})),
        (|it| drop(it.saved.remove("c")), json!({"saved": ["e"]})),
        (|it| it.payment = None, json!({"payment": null})),
    ];
    let bench = Bench::new(KindOptions::default()).await;
    for (block, changes) in cases {
        assert_carried(&bench.change(row(), block).await.unwrap(), &changes);
    }
    let mut distinct = row();
    distinct["lines"][2]["sku"] = "z".into();
    let next_in_queue: Block = |it| {
        it.lines.remove(0);
        it.lines.push(Line { sku: "d".to_owned(), ..Line::default() });
    };
    assert_carried(&bench.change(&distinct, next_in_queue).await.unwrap(), &json!({"lines": ["b", "twin", null]}));
    let reversed = bench.change(distinct, |it| it.lines.reverse()).await.unwrap();
    assert_carried(&reversed, &json!({"lines": ["twin", "b", "a"]}));
    assert_eq!(bench.change(row(), |_| {}).await, Ok(row().to_string()));
}

#[tokio::test]
async fn k11_no_other_record_gets_them_and_their_loss_is_refused() {
    let rename: Block = |it| {
        let line = it.saved.remove("c").unwrap();
        it.saved.insert("d".to_owned(), line);
    };
    let shift: Block = |it| {
        let line = it.saved.insert("c".to_owned(), Line { count: 9, ..Line::default() }).unwrap();
        it.saved.insert("e".to_owned(), line);
    };
    let cases: [(Block, &str); 6] = [
        (shift, "state.saved.e.new"),
        (|it| it.lines[1] = Line::default(), "state.lines[1].new"),
        (|it| drop(it.lines.remove(0)), "state.lines[2].new"),
        (rename, "state.saved.c.new"),
        (|it| it.payment = Some(Payment::Voucher { number: 1 }), "state.payment.new"),
        (|it| it.gift = Some(Gift::Wrapped(Line::default())), "state.gift.line.new"),
    ];
    for (block, field) in cases {
        let refused = Bench::new(KindOptions::default()).await.change(row(), block).await;
        assert!(matches!(&refused, Err(Error::InvalidState(why)) if why.contains(field)), "{refused:?}");
    }
}

#[tokio::test]
async fn k11_a_record_that_has_come_to_equal_another_does_not_get_its_fields() {
    let (one, two) = (json!({"count": 1, "new": 1}), json!({"count": 2, "new": 2}));
    let count_up = |it: &mut Order| it.lines.iter_mut().chain(it.saved.values_mut()).for_each(|line| line.count += 1);
    let bench = Bench::new(KindOptions::default()).await;
    let refused = bench.change(json!({"lines": [one, two]}), count_up).await;
    assert!(matches!(&refused, Err(Error::InvalidState(why)) if why.contains("state.lines[0].new")), "{refused:?}");
    let row: Value = bench.change(json!({"saved": {"a": one, "b": two}}), count_up).await.unwrap().parse().unwrap();
    assert_eq!(json!([row["saved"]["a"]["new"], row["saved"]["b"]["new"]]), json!([1, 2]));
}

#[derive(Default, Serialize, Deserialize)]
struct Guest {
    id: Value,
    home: Line,
    work: Line,
    partner: Option<Box<Self>>,
    friends: Vec<Self>,
    seats: HashMap<String, Self>,
}

/// A guest's row before and after a turn that gives some guests another id. All guests look alike.
fn draw_guest(random: &mut StdRng, depth: u32, is_in_new: bool) -> [Value; 2] {
    let (number, form, is_other) = (random.random::<u32>(), random.random_range(0..3), random.random_bool(0.3));
    let is_new = is_in_new || is_other;
    let mut inner = || if depth > 0 { draw_guest(random, depth - 1, is_new) } else { Default::default() };
    let parts = [inner(), inner(), inner(), inner()];
    [0, 1].map(|side| {
        let id = u64::from(number) + u64::from(side == 1 && is_other);
        let id = [json!(id), json!(id.to_string()), json!({"number": id})][form].clone();
        let line = json!({"sku": "a", "count": 1});
        let [partner, one, two, seated] = parts.each_ref().map(|it| &it[side]);
        let mut row = json!({"id": id, "home": line, "work": line, "partner": partner, "friends": [], "seats": {}});
        if depth > 0 {
            (row["friends"], row["seats"]) = (json!([one, two]), json!({"id": seated}));
        }
        if side == 0 || !is_new {
            (row["new"], row["home"]["new"]) = (number.into(), number.into());
        }
        row
    })
}

#[tokio::test]
async fn k11_a_record_with_another_id_inherits_nothing_wherever_it_stands() {
    let bench = Bench::new(KindOptions::default()).await;
    for seed in 0..60 {
        let [before, after] = draw_guest(&mut StdRng::seed_from_u64(seed), 2, false);
        let stored = bench.change(before, |it: &mut Guest| *it = Guest::deserialize(&after).unwrap()).await;
        assert_eq!(stored.map(|it| it.parse::<Value>().unwrap()), Ok(after), "seed {seed}");
    }
}

#[tokio::test]
async fn k11_another_id_within_an_item_that_has_none_is_no_loss() {
    let bench = Bench::<Vec<(u32, Line)>>::new(KindOptions::default()).await;
    let stored = bench.change(json!([[0, {"id": 1, "new": 1}]]), |it| it[0].1.id = Some(2)).await;
    assert_eq!(stored.unwrap(), r#"[[0,{"sku":"","count":0,"id":2}]]"#);
}

#[tokio::test]
async fn k11_a_carried_value_keeps_its_text() {
    #[derive(Default, Serialize, Deserialize)]
    struct Outer {
        n: u32,
        inner: Empty,
    }
    #[derive(Default, Serialize, Deserialize)]
    struct Empty {}

    let value = r#"[123456789012345678901234567890.10, "},\\\"", {"\ud800": {}}]"#;
    let row = format!(r#" {{"n": 0, "inner": {{"a\"": {value}, "b": 1}} }} "#);
    let stored = Bench::new(KindOptions::default()).await.change(row, |it: &mut Outer| it.n = 1).await;
    assert_eq!(stored, Ok(format!(r#"{{"n":1,"inner":{{"a\"":{value},"b":1}}}}"#)));
}

#[tokio::test]
async fn k11_an_alias_a_skipped_field_a_migration_or_a_codec_decides_for_itself() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Renamed {
        #[serde(alias = "old")]
        n: u32,
        #[serde(rename = "gone", skip_serializing)]
        _gone: IgnoredAny,
    }
    let (row, expected) = (r#"{"old":5,"gone":1,"new":1}"#, Ok(r#"{"n":6,"new":1}"#.to_owned()));
    assert_eq!(Bench::new(KindOptions::default()).await.change(row, |it: &mut Renamed| it.n += 1).await, expected);

    #[derive(Default, Serialize, Deserialize)]
    struct Plain {
        n: u32,
    }
    let bench = Bench::new(KindOptions::default().migrate(|row| {
        row.as_object_mut().unwrap().remove("gone");
        if let Some(n) = row.as_object_mut().unwrap().remove("old") {
            row["n"] = n;
        }
    }));
    assert_eq!(bench.await.change(row, |it: &mut Plain| it.n += 1).await, expected);
    assert_eq!(
        Bench::new(KindOptions::default()).await.change(row, |it: &mut Text| it.0 = "{}".into()).await.unwrap(),
        "{}"
    );
}

#[tokio::test]
async fn k10_a_variant_that_would_be_read_back_as_another_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Deposit {
        amount: u32,
    }
    #[derive(Serialize, Deserialize)]
    struct Withdrawal {
        amount: u32,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Entry {
        In(Deposit),
        Out(Withdrawal),
    }
    let bench = Bench::<Vec<Entry>>::new(KindOptions::default()).await;
    for amount in [5, 6] {
        let refused = bench.change(r#"[{"amount":5}]"#, |it| it[0] = Entry::Out(Withdrawal { amount })).await;
        assert!(matches!(&refused, Err(Error::InvalidState(why)) if why.contains("Withdrawal")), "{refused:?}");
    }
    bench.change("[]", |it| it.push(Entry::In(Deposit { amount: 1 }))).await.unwrap();
}

#[tokio::test]
async fn a2_an_initial_that_varies_is_stored_by_the_first_turn_and_never_by_a_read() {
    #[derive(Serialize, Deserialize)]
    struct Token<const IS_RANDOM: bool>(u64, HashSet<u8>);
    impl<const IS_RANDOM: bool> Default for Token<IS_RANDOM> {
        fn default() -> Self {
            Self(if IS_RANDOM { rand::random() } else { 0 }, (0..20).collect())
        }
    }
    async fn five_turns<const IS_RANDOM: bool>(store_initial: bool) -> (usize, bool) {
        let bench = Bench::<Token<IS_RANDOM>>::new(KindOptions::default().store_initial(store_initial)).await;
        bench.typed.read("a").await.unwrap();
        assert_eq!(bench.text.read("a").await.unwrap().0, "null");
        let mut tokens = HashSet::new();
        for _ in 0..5 {
            tokens.insert(bench.typed.open("a", async |it| Ok::<_, Error>(it.state.0)).await.unwrap());
        }
        (tokens.len(), bench.text.read("a").await.unwrap().0 != "null")
    }
    assert_eq!(five_turns::<false>(false).await, (1, false));
    assert_eq!(five_turns::<true>(false).await, (1, true));
    assert_eq!(five_turns::<false>(true).await, (1, true));
}

#[test]
#[should_panic(expected = "drop a stored field with `migrate`")]
fn a1_a_kind_that_is_not_strict_is_refused_with_the_cure() {
    drop(KindOptions::default().strict(true).strict(false));
}
