//! The tables of the kind that all scenarios use.

use super::kind::Notes;
use super::scripts::{list, text};
use super::steps::from_hex;
use crate::{Bytes, DerivedTable, Effects, Error, KindOptions, MethodError, MethodResult, Row, Table};
use chrono::{DateTime, FixedOffset, NaiveDate};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::HashMap;
use uuid::Uuid;

pub const DDL: &str = include_str!("../../../../tests/contract/tables.sql");

const LEDGER: Table<Booking> = Table::new("ledger");
const TEAMS: Table<Named> = Table::new("teams");
const LATER: Table<Named> = Table::new("later");
const SAMPLES: Table<Sample> = Table::new("samples");

#[derive(Serialize, Deserialize)]
struct Member {
    email: Option<String>,
    team: Option<String>,
    age: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Tag {
    r#box: Option<String>,
    tag: Option<String>,
    weight: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Booking {
    amount: Option<i64>,
    team: Option<String>,
    receipt: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Named {
    name: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Sample {
    text: Option<String>,
    short: Option<String>,
    #[serde(rename = "it's \"odd\"")]
    odd: Option<String>,
    flag: Option<bool>,
    small: Option<i64>,
    big: Option<i128>,
    ratio: Option<f64>,
    price: Option<String>,
    at: Option<DateTime<FixedOffset>>,
    day: Option<NaiveDate>,
    uuid: Option<Uuid>,
    data: Option<Bytes>,
    words: Option<Vec<Option<String>>>,
    list: Option<Vec<Option<String>>>,
    doc: Option<HashMap<String, Value>>,
}

/// The options of a kind that has the tables `names`.
pub fn options(names: &[String]) -> KindOptions {
    names.iter().fold(KindOptions::default(), |options, name| match name.as_str() {
        "members" => options.derives(DerivedTable::new("public.members", "person", member)),
        "tags" => options.derives(DerivedTable::new("tags", "box", tags)),
        "ledger" => options.inserts(LEDGER),
        "teams" => options.inserts(TEAMS),
        "later" => options.inserts(LATER),
        "samples" => options.inserts(SAMPLES),
        _ => panic!("this table is unknown: {name}"),
    })
}

pub fn insert(turn: &mut Effects<Notes>, table: &str, row: &Value) -> Result<(), Error> {
    match table {
        "ledger" => turn.insert(LEDGER, &typed(row)),
        "teams" => turn.insert(TEAMS, &typed(row)),
        "later" => turn.insert(LATER, &typed(row)),
        "samples" => turn.insert(SAMPLES, &sample(row)),
        _ => panic!("this table is unknown: {table}"),
    }
}

fn typed<R: Row>(row: &Value) -> R {
    R::deserialize(row).unwrap()
}

fn sample(row: &Value) -> Sample {
    let mut rest = row.as_object().unwrap().clone();
    let mut take = |field| rest.remove(field).filter(|it| !it.is_null());
    let big = take("big").map(|it| text(&it).parse().unwrap());
    let ratio = take("ratio").map(|it| text(&it).parse().unwrap());
    let data = take("data").as_ref().map(from_hex);
    Sample { big, ratio, data, ..typed(&json!(rest)) }
}

fn last_note<'a>(notes: &'a Notes, field: &str) -> Option<&'a Value> {
    notes.iter().rev().find_map(|note| note.get(field))
}

fn member(_: &str, notes: &Notes) -> MethodResult<Option<Member>> {
    match last_note(notes, "member") {
        Some(row) if row == "broken" => Err(MethodError::new("Broken", "no row")),
        Some(row) => Ok(typed(row)),
        None => Ok(None),
    }
}

fn tags(key: &str, notes: &Notes) -> Vec<Tag> {
    let mut rows = last_note(notes, "tags").map_or(&[][..], list).to_vec();
    for row in &mut rows {
        row.as_object_mut().unwrap().entry("box").or_insert_with(|| json!(key));
    }
    rows.iter().map(typed).collect()
}
