//! Declaring tables, encoding rows with serde, and deriving rows outside turns. `tests/contract` has the shared rules.

use super::{HOUR, start};
use crate::tables::row::encode;
use crate::testkit::TestService;
use crate::{
    Bytes, CallError, ConstraintSort, DerivedTable, Effects, Encoded, Error, Failure, Kind, KindOptions, MethodError,
    MethodResult, Object, Row, Service, Table, Task, Violation, lock, object,
};
use futures::future::join_all;
use leasehold_objects_calls::{Operation, RowsVerdict};
use leasehold_objects_storage::{Change, Commit};
use leasehold_persistence::objects::Health;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const DDL: &str = "
    CREATE TABLE members (person TEXT PRIMARY KEY, email TEXT, visits BIGINT);
    CREATE UNIQUE INDEX one_email ON members (email);
    CREATE TABLE handles (person TEXT PRIMARY KEY, handle TEXT);
    CREATE TABLE notes (text TEXT);";

const NOTES: Table<Note> = Table::new("notes");

#[derive(Default, Serialize, Deserialize)]
struct Person {
    email: String,
    #[serde(skip)]
    visits: u32,
}

#[derive(Serialize, Deserialize)]
struct Member {
    email: String,
    visits: u32,
}

#[derive(Serialize, Deserialize)]
struct Handle {
    handle: String,
}

#[derive(Serialize, Deserialize)]
struct Note {
    text: String,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("an address is needed")]
struct NoAddress;

/// What the calls of tasks have ended with.
#[derive(Default)]
struct Seen(Mutex<Vec<Result<(), Error>>>);

fn replace_old(state: &mut Value) {
    if state["email"] == "OLD" {
        state["email"] = json!("new");
    }
}

#[object(inserts = [NOTES], options = |options| options.migrate(replace_old))]
impl Person {
    #[table(name = "public.members", key = "person", version = 2)]
    fn member(&self) -> MethodResult<Option<Member>> {
        match self.email.as_str() {
            "panic" => panic!("no address"),
            "fail" => Err(MethodError::new("Odd", "no address")),
            email => Ok(Some(Member { email: email.to_owned(), visits: self.visits })),
        }
    }

    #[table(name = "handles", key = "person")]
    fn handles(&self, key: &str) -> Vec<Handle> {
        vec![Handle { handle: format!("@{key}") }]
    }

    #[cfg(any())]
    #[table(name = "absent", key = "person")]
    fn absent(&self) -> Option<Undefined> {}

    #[method]
    fn set(&mut self, email: String) {
        self.email = email;
        self.visits += 1;
    }

    #[method]
    fn set_checked(&mut self, email: String) -> Result<(), Failure<NoAddress>> {
        if email.is_empty() {
            return Err(NoAddress.into());
        }
        self.email = email;
        Ok(())
    }

    #[method]
    fn note(&self, turn: &mut Effects<Self>, bytes: usize) -> MethodResult {
        Ok(turn.insert(NOTES, &Note { text: "x".repeat(bytes) })?)
    }

    #[method]
    fn set_later(&self, turn: &mut Effects<Self>, email: String) -> MethodResult<String> {
        Ok(turn.tasks().confirm(email)?)
    }

    #[task]
    async fn confirm(task: Task<Self>, #[shared] seen: &Arc<Seen>, email: String) {
        let ended = task.to_self().set(email).await;
        lock(&seen.0).push(ended);
    }
}

fn service(seen: &Arc<Seen>) -> Service {
    Service::new("people").object::<Person>().with(Arc::clone(seen))
}

async fn people() -> TestService {
    service(&Default::default()).test().await.unwrap().with_ddl(DDL).unwrap()
}

fn column(test: &TestService, query: &str) -> Vec<Value> {
    let rows = test.sql(query, &[]).unwrap();
    rows.iter().flat_map(|row| row.as_object().unwrap().values().cloned()).collect()
}

fn refusal(row: &impl Row) -> String {
    let Err(Error::InvalidState(why)) = encode("t", row) else { panic!("the row is not refused") };
    why
}

/// Stores the state of a person as a release without tables would, and leaves nothing in memory.
async fn store_without_tables(test: &TestService, key: &str, state: Value) {
    let calls = &test.store().cache.calls;
    let lease = test.store().shards.check(0).unwrap();
    let change = Change::Save { state: Some(Encoded::Json(state.to_string().into())), alarm: None };
    let commit = Commit::new(Person::KIND.object(key), 0, change);

    // This read waits until the shard's storage is served.
    test.to::<Person>("other").read().await.unwrap();
    calls.commit(&lease, &commit, test.store().cache.storage.deadline()).await.unwrap();
}

async fn fill(test: &TestService, key: &str) -> RowsVerdict {
    let client = test.store().cache.calls.client();
    client.check_rows(Person::KIND.object(key), "members".into(), true, HOUR).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn x2_the_attribute_declares_derived_and_inserted_tables() {
    let test = people().await;
    test.to::<Person>("ann").set("a@x".into()).await.unwrap();
    test.to::<Person>("ann").note(2).await.unwrap();

    let members = test.sql("SELECT person, email FROM members WHERE person = ?", &[json!("ann")]).unwrap();
    assert_eq!(members, [json!({ "person": "ann", "email": "a@x" })]);
    assert_eq!(column(&test, "SELECT handle FROM handles"), ["@ann"]);
    assert_eq!(column(&test, "SELECT text FROM notes"), ["xx"]);

    let declared = (Person::KIND.options)().tables.declarations::<Person>("person").unwrap();
    let versions = Vec::from_iter(declared.iter().map(|it| (&*it.name, it.version)));
    assert_eq!(versions, [("notes", 0), ("public.members", 2), ("handles", 1)]);
}

#[tokio::test(start_paused = true)]
async fn x2_a_function_gets_the_state_as_it_is_stored() {
    let test = people().await;
    test.to::<Person>("ann").set("a@x".into()).await.unwrap();
    assert_eq!(column(&test, "SELECT visits FROM members"), [0], "a fill would not see a skipped field either");
}

#[tokio::test(start_paused = true)]
async fn x2_a_function_that_panics_fails_only_its_turn() {
    let test = people().await;
    let ann = test.to::<Person>("ann");
    let ended = join_all(["one", "panic", "two"].map(|email| ann.set(email.into()).into_future())).await;

    assert!(
        matches!(&ended[..], [Ok(()), Err(Error::MethodError { name, .. }), Ok(())] if name == "panic"),
        "{ended:?}"
    );
    assert_eq!(column(&test, "SELECT email FROM members"), ["two"]);
}

#[tokio::test(start_paused = true)]
async fn x3_every_way_of_calling_gets_the_violation() {
    let seen = Default::default();
    let test = service(&seen).test().await.unwrap().with_ddl(DDL).unwrap();
    test.to::<Person>("ann").set("taken".into()).await.unwrap();
    let bob = test.to::<Person>("bob");
    let expected = Error::ConstraintViolated(Violation {
        table: "public.members".into(),
        constraint: "one_email".into(),
        sort: ConstraintSort::Unique,
    });

    assert_eq!(bob.set("taken".into()).await, Err(expected.clone()));
    assert_eq!(bob.call("set", &[json!("taken")]).await.map(drop), Err(expected.clone()));
    let typed = bob.set_checked("taken".into()).await;
    assert!(matches!(&typed, Err(CallError::Other(error)) if *error == expected), "{typed:?}");

    bob.set_later("taken".into()).await.unwrap();
    test.deliver().await;
    assert_eq!(*lock(&seen.0), [Err(expected)]);
}

#[tokio::test(start_paused = true)]
async fn x3_a_refused_block_counts_as_rejected_and_not_as_failed() {
    let test = people().await;
    test.to::<Person>("ann").set("taken".into()).await.unwrap();
    let objects = test.store().kind(Person::KIND).unwrap();
    let refused = objects.open("bob", async |bob| {
        bob.state.email = "taken".into();
        Ok::<_, Error>(())
    });
    assert!(matches!(refused.await, Err(Error::ConstraintViolated(_))));

    let counts = test.store().cache.figures.take().ends[0].counts;
    assert_eq!((counts.rejected, counts.failed), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn x1_rows_count_towards_the_bytes_of_a_turn_and_end_a_shared_commit() {
    let test = people().await;
    let ann = test.to::<Person>("ann");
    let too_large = ann.note(4 << 20).await.unwrap_err();
    assert!(too_large.is_too_large() && too_large.to_string().contains("table notes"), "{too_large}");

    for ended in join_all([3 << 20; 2].map(|bytes| ann.note(bytes).into_future())).await {
        ended.unwrap();
    }
    assert_eq!(column(&test, "SELECT count(*) FROM notes"), [2]);
}

#[tokio::test(start_paused = true)]
async fn x4_turns_that_have_waited_long_behind_an_unavailable_table_fail_with_it() {
    let test = people().await;
    test.sql("DROP TABLE notes", &[]).unwrap();
    let ann = test.to::<Person>("ann");
    ann.set("first".into()).await.unwrap();
    let objects = test.store().kind(Person::KIND).unwrap();

    // The two methods share a commit, which the database holds back for most of the store's timeout.
    test.rows.set_health(Health::Slow);
    let shared = futures::future::join(ann.note(1).into_future(), ann.set("second".into()).into_future());
    let queued = async {
        sleep(Duration::from_millis(1)).await;
        objects.open("ann", async |_| Ok::<_, Error>(())).await
    };
    let recover = async {
        sleep(test.store().cache.storage.timeout().mul_f64(0.95)).await;
        test.rows.set_health(Health::Well);
    };

    let ((noted, set), queued, ()) = tokio::join!(shared, queued, recover);
    for ended in [noted, set, queued] {
        assert!(matches!(&ended, Err(Error::TableUnavailable(why)) if why.contains("notes")), "{ended:?}");
    }
    ann.set("third".into()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn x4_a_method_that_shares_a_commit_with_a_missing_table_succeeds() {
    let test = people().await;
    test.sql("DROP TABLE notes", &[]).unwrap();
    let ann = test.to::<Person>("ann");

    let ended = tokio::join!(ann.note(1).into_future(), ann.set("a@x".into()).into_future());
    assert!(matches!(ended, (Err(Error::TableUnavailable(_)), Ok(()))), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn x5_a_fill_derives_rows_from_the_migrated_state_and_names_each_failure() {
    let test = people().await;
    store_without_tables(&test, "ann", json!({ "email": "OLD" })).await;
    assert_eq!(fill(&test, "ann").await, RowsVerdict::Filled);
    assert_eq!(column(&test, "SELECT email FROM members"), ["new"]);

    let failures = [(json!("panic"), "panic: no address"), (json!("fail"), "Odd: no address"), (json!(7), "decoded")];
    for (email, text) in failures {
        let key = email.to_string();
        store_without_tables(&test, &key, json!({ "email": email })).await;
        let verdict = fill(&test, &key).await;
        assert!(matches!(&verdict, RowsVerdict::Refused(why) if why.contains(text)), "{verdict:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn x5_a_fill_does_not_wait_for_the_objects_turn() {
    let test = people().await;
    store_without_tables(&test, "ann", json!({ "email": "a@x" })).await;
    let objects = test.store().kind(Person::KIND).unwrap();

    let verdict = objects.open("ann", async |_| Ok::<_, Error>(fill(&test, "ann").await)).await;
    assert_eq!(verdict, Ok(RowsVerdict::Filled));
}

#[tokio::test(start_paused = true)]
async fn x2_migrating_an_object_writes_its_rows() {
    let test = people().await;
    store_without_tables(&test, "ann", json!({ "email": "OLD" })).await;

    let migrated = test.store().cache.calls.client().operate(Person::KIND.object("ann"), Operation::Migrate, HOUR);
    assert_eq!(migrated.await, Ok(true));
    assert_eq!(column(&test, "SELECT email FROM members"), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn x1_a_wrong_declaration_is_refused_by_its_table() {
    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        note: Note,
    }

    let (_cluster, test, _) = start::<u32>().await;
    let plain = KindOptions::default;
    let of_text = DerivedTable::new("notes", "key", |_, _: &String| None::<Note>);
    let wrong = [
        (plain().inserts(Table::<Flat>::new("notes")), "without `flatten`"),
        (plain().inserts(Table::<(u8, u8)>::new("notes")), "named fields"),
        (plain().derives(of_text), "must take the state"),
        (plain().inserts(NOTES).inserts(NOTES), "declares it already"),
    ];
    for (options, advice) in wrong {
        let error = test.store().objects_with::<u32>("wrong", options).unwrap_err();
        assert!(matches!(&error, Error::InvalidField(why) if why.contains("notes") && why.contains(advice)), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn x1_a_kind_that_is_in_use_takes_no_further_table() {
    let (_cluster, test, _) = start::<u32>().await;
    let with_table = |name| Kind::<u32>::new(name).options(|| KindOptions::default().inserts(NOTES));
    let error = test.store().kind(with_table("count")).unwrap_err();
    assert!(error.to_string().contains("table notes: the kind count is in use already"), "{error}");

    for kind in [with_table("new"), with_table("new"), Kind::new("new")] {
        test.store().kind(kind).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn x1_a_row_of_another_type_than_the_listed_one_is_refused() {
    let test = people().await;
    let objects = test.store().kind(Person::KIND).unwrap();
    let row = Handle { handle: "x".into() };

    let error = objects.open("ann", async |ann| ann.insert(Table::new("notes"), &row)).await.unwrap_err();
    assert!(error.to_string().contains("another type of row"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn x6_the_testkits_sql_takes_and_gives_bytes_and_reports_errors() {
    let test = people().await;
    let bytes = json!(Bytes(vec![0, 255]));
    let rows = test.sql("SELECT ?1 AS data, hex(?1) AS hex", std::slice::from_ref(&bytes));
    assert_eq!(rows.unwrap(), [json!({ "data": bytes, "hex": "00FF" })]);
    assert!(matches!(test.with_ddl("CREATE TABEL"), Err(Error::InvalidField(why)) if why.contains("TABEL")));
}

/// A row with the one column `it`.
#[derive(Serialize, Deserialize)]
struct One<V> {
    it: V,
}

/// Bytes as the crate `serde_bytes` writes them.
#[derive(Deserialize)]
struct SerdeBytes(Vec<u8>);

impl Serialize for SerdeBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

fn cell(it: impl Row) -> String {
    let row = encode("t", &One { it }).unwrap();
    row[1..row.len() - 1].to_owned()
}

#[test]
fn x1_each_sort_of_value_has_its_cell() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Status {
        Open,
        Closed { by: u8 },
    }

    assert_eq!(cell(u128::MAX), u128::MAX.to_string());
    assert_eq!(cell(0.1_f32), "0.1");
    assert_eq!(cell(None::<u8>), "null");
    assert_eq!(cell(Status::Open), r#""open""#);
    assert_eq!(cell(Status::Closed { by: 1 }), r#"{"json":{"closed":{"by":1}}}"#);
    assert_eq!(cell(vec![Some(Bytes(vec![0, 255])), None]), r#"[{"bytes":"AP8="},null]"#);
    assert_eq!(cell(vec![SerdeBytes(vec![0, 255])]), r#"[{"bytes":"AP8="}]"#);
    assert_eq!(cell(vec![0_u8, 255]), "[0,255]");
    assert_eq!(cell(One { it: SerdeBytes(vec![0, 255]) }), r#"{"json":{"it":[0,255]}}"#);
    assert_eq!(cell(One { it: i128::MIN }), format!(r#"{{"json":{{"it":{}}}}}"#, i128::MIN));
}

#[test]
fn x2_equal_maps_give_equal_text() {
    let map = || One { it: vec![HashMap::<_, _>::from_iter((0..50).map(|key| (key.to_string(), key)))] };
    assert_eq!(cell(map()), cell(map()));
}

#[test]
fn x1_a_number_that_is_not_finite_is_refused_at_any_depth_by_its_column() {
    #[derive(Serialize, Deserialize)]
    struct Ratio(f32);

    #[derive(Serialize, Deserialize)]
    struct Second<V> {
        first: Option<f64>,
        #[serde(rename = "2nd")]
        second: V,
    }

    fn refusal_of(second: impl Row) -> String {
        refusal(&Second { first: None, second })
    }

    let refusals = [
        refusal_of(f64::NAN),
        refusal_of(Some(f64::INFINITY)),
        refusal_of(Some(Ratio(f32::NAN))),
        refusal_of(vec![One { it: (1, f64::NEG_INFINITY) }]),
    ];
    for why in refusals {
        assert_eq!(why, r#"table t: column "2nd": a number must not be NaN or an infinity"#);
    }
}

#[test]
fn x1_a_field_that_is_skipped_unknown_or_cannot_be_encoded_is_named() {
    #[derive(Serialize, Deserialize)]
    struct Skipping {
        #[serde(skip_serializing_if = "String::is_empty")]
        text: String,
    }

    #[derive(Serialize, Deserialize)]
    struct WriteOnly {
        #[serde(skip_deserializing)]
        extra: u8,
    }

    let refusals = [
        (refusal(&Skipping { text: String::new() }), r#"column "text": the row gives it no value"#),
        (refusal(&WriteOnly { extra: 1 }), r#"the field "extra" is no column"#),
        (refusal(&One { it: BTreeMap::from([((1, 2), 3)]) }), r#"column "it"#),
    ];
    for (why, expected) in refusals {
        assert!(why.starts_with("table t: ") && why.contains(expected), "{why}");
    }
}
