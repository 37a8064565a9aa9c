//! The Rust twin of people.py and samples.py, which describe it. It has no worker, and no table `members-v2` or
//! `members-wide`, and its function of `members` never blocks.

use crate::rooms::{hold, noted};
use axum::routing::{MethodRouter, post};
use axum::{Json, extract::State};
use chrono::{DateTime, FixedOffset, NaiveDate};
use leasehold_objects::{
    Bytes, Client, DerivedTable, Error, Kind, KindOptions, Method, MethodResult, Methods, Objects, Store, Table, Turn,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::sync::OnceLock;
use uuid::Uuid;

type Person = Map<String, Value>;

/// The option `tables`.
static TABLES: OnceLock<Vec<String>> = OnceLock::new();

const PEOPLE: Kind<Person> = Kind::new("person").options(options);
const EDIT: Method<Person, (Value,), u64> = PEOPLE.method("edit");
const LEDGER: Table<Payment> = Table::new("public.ledger");
const SAMPLES: Table<Sample> = Table::new("samples");

#[derive(Serialize, Deserialize)]
struct Member {
    email: String,
    team: Option<String>,
    age: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Tag {
    tag: String,
    slot: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Payment {
    receipt: String,
    life: String,
    amount: Option<i64>,
    team: Option<String>,
    voucher: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Sample {
    text: Value,
    short: Value,
    #[serde(rename = "it's \"odd\"; $1 --")]
    odd: Value,
    flag: Value,
    small: Value,
    big: Option<i128>,
    ratio: Option<f64>,
    price: Value,
    exact: Value,
    at: Option<DateTime<FixedOffset>>,
    day: Option<NaiveDate>,
    clock: Value,
    uuid: Option<Uuid>,
    data: Option<Bytes>,
    mood: Value,
    words: Value,
    grid: Value,
    doc: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Change {
    set: Map<String, Value>,
    insert: Vec<Map<String, Value>>,
    sample: Option<Value>,
    send: Option<(String, Value)>,
    delete: bool,
    erase: bool,
}

#[derive(Deserialize)]
struct Asked {
    key: String,
    change: Value,
    way: Option<String>,
    once: Option<String>,
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::InvalidField(why.to_string())
}

fn from_hex(hex: &str) -> Result<Bytes, Error> {
    let mut bytes = Vec::new();
    for at in (0..hex.len()).step_by(2) {
        bytes.push(u8::from_str_radix(&hex[at..at + 2], 16).map_err(invalid)?);
    }
    Ok(Bytes(bytes))
}

fn sample_of(given: &Value) -> Result<Sample, Error> {
    let mut rest = given.as_object().cloned().unwrap_or_default();
    for field in ["big", "ratio", "data"] {
        rest.remove(field);
    }

    Ok(Sample {
        odd: given["odd"].clone(),
        big: given["big"].as_str().map(str::parse::<i128>).transpose().map_err(invalid)?,
        ratio: given["ratio"].as_str().map(str::parse::<f64>).transpose().map_err(invalid)?,
        data: given["data"].as_str().map(from_hex).transpose()?,
        ..Sample::deserialize(Value::Object(rest)).map_err(invalid)?
    })
}

fn member(_: &str, person: &Person) -> Option<Member> {
    Some(Member {
        email: person.get("email")?.as_str()?.to_owned(),
        team: person.get("team").and_then(Value::as_str).map(str::to_owned),
        age: person.get("age").and_then(Value::as_i64),
    })
}

fn tags(_: &str, person: &Person) -> Vec<Tag> {
    let tags = person.get("tags").and_then(Value::as_object).into_iter().flatten();
    tags.map(|(tag, slot)| Tag { tag: tag.clone(), slot: slot.as_i64() }).collect()
}

fn last_sample(_: &str, person: &Person) -> MethodResult<Option<Sample>> {
    Ok(person.get("sample").map(sample_of).transpose()?)
}

fn options() -> KindOptions {
    let mut options = KindOptions::default();
    for name in TABLES.get().into_iter().flatten() {
        options = match name.as_str() {
            "members" => options.derives(DerivedTable::new("public.members", "person", member)),
            "tags" => options.derives(DerivedTable::new("tags", "person", tags)),
            "ledger" => options.inserts(LEDGER),
            "samples" => options.inserts(SAMPLES).derives(DerivedTable::new("last_samples", "person", last_sample)),
            _ => panic!("this table is unknown: {name}"),
        };
    }
    options
}

fn increment(person: &mut Person, field: &str) -> u64 {
    let count = person.get(field).and_then(Value::as_u64).unwrap_or(0) + 1;
    person.insert(field.to_owned(), json!(count));
    count
}

fn apply(person: &mut Turn<Person>, change: &Value) -> Result<u64, Error> {
    let change = Change::deserialize(change).map_err(invalid)?;
    let turns = increment(&mut person.state, "n");
    person.state.extend(change.set);

    for mut row in change.insert {
        increment(&mut person.state, "inserts");
        let life = person.state.entry("life").or_insert_with(|| row["receipt"].clone()).clone();
        row.insert("life".to_owned(), life);
        row.entry("amount").or_insert(json!(1));
        person.insert(LEDGER, &Payment::deserialize(Value::Object(row)).map_err(invalid)?)?;
    }
    if let Some(sample) = &change.sample {
        person.insert(SAMPLES, &sample_of(sample)?)?;
    }
    if let Some((key, message)) = change.send {
        person.send(EDIT, &key, (message,))?;
    }
    if change.delete {
        person.delete();
    }
    if change.erase {
        person.erase();
    }
    Ok(turns)
}

async fn block(person: &mut Turn<Person>, change: &Value) -> Result<u64, Error> {
    let turns = apply(person, change)?;
    if let Some(tag) = change["tag"].as_str() {
        hold(tag).await;
    }
    Ok(turns)
}

async fn respond(
    State((client, people)): State<(Client, Objects<Person>)>,
    Json(asked): Json<Asked>,
) -> Result<Json<u64>, Error> {
    let Asked { key, change, way, once } = asked;
    let answer = match (way.as_deref(), once.as_deref()) {
        (Some("block"), Some(once)) => people.once(&key, once, async |person| block(person, &change).await).await,
        (Some("block"), None) => people.open(&key, async |person| block(person, &change).await).await,
        (_, once) => client.call(EDIT, &key, (change,)).idempotency_key(once).await,
    };

    if let Err(Error::ConstraintViolated(violation)) = &answer {
        let sort = json!(violation.sort);
        println!("event violated {} {} {}", violation.table, violation.constraint, sort.as_str().unwrap_or_default());
    }
    noted(answer)
}

/// Declares the kind with these tables. Returns its route, and its method for [`Store::serve`].
pub fn define(store: &Store, tables: Vec<String>) -> Result<(MethodRouter, Methods), Error> {
    TABLES.get_or_init(|| tables);
    let route = post(respond).with_state((store.client(), store.kind(PEOPLE)?));
    let methods = Methods::new().method(EDIT, |person: &mut Turn<Person>, change: Value| Ok(apply(person, &change)?));
    Ok((route, methods))
}
