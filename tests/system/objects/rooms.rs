//! The kind `room` and its routes, which app.py describes.

use crate::{released, tasks};
use axum::extract::State;
use axum::{Json, Router, body::Body, routing::post};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use leasehold_objects::{
    Bytes, Client, Error, Kind, Method, MethodResult, Methods, Objects, Page, Remote, Start, Store, TaskRef, Timer,
    Turn,
};
use leasehold_shards::Shards;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

#[derive(Default, Serialize, Deserialize)]
pub struct Room {
    n: i64,
}

type Step = Vec<Value>;
type Run = Method<Room, (Vec<Step>,), Vec<Value>>;

pub const ROOMS: Kind<Room> = Kind::new("room");
const ADD: Method<Room, (i64,), i64> = ROOMS.method("add");
pub const RUN: Run = ROOMS.method("run");
const RUN_ASYNC: Run = ROOMS.method("run_async");
const NEWER: Run = ROOMS.method("newer");
const EXISTING: Run = ROOMS.method("existing").must_exist();
const REVERSE: Method<Room, (Bytes,), Bytes> = ROOMS.method("reverse");

pub fn is_planned(what: &str, tag: &str) -> bool {
    Path::new(&format!("{what}-{tag}")).exists()
}

pub fn failure(message: impl ToString) -> Error {
    Error::MethodError { name: "PlannedFailure".to_owned(), message: message.to_string() }
}

#[derive(Debug, thiserror::Error)]
#[error("planned failure")]
pub struct PlannedFailure(#[source] std::io::Error);

/// The step `fail` with a cause, which an [`Error`] cannot have.
pub fn fail(tag: &str) -> Result<(), PlannedFailure> {
    if is_planned("fail", tag) { Err(PlannedFailure(std::io::Error::other("planned cause"))) } else { Ok(()) }
}

/// What Rust's types refuse, the other packages refuse with this error.
fn typed<V: DeserializeOwned>(value: &Value) -> Result<V, Error> {
    V::deserialize(value).map_err(|why| Error::InvalidField(why.to_string()))
}

fn text(step: &[Value], at: usize) -> Result<&str, Error> {
    step.get(at).and_then(Value::as_str).ok_or_else(|| Error::InvalidField(format!("step: no text at {at}")))
}

fn method(name: &str) -> Result<Run, Error> {
    let methods = [RUN, RUN_ASYNC, NEWER, EXISTING];
    methods.into_iter().find(|it| it.name() == name).ok_or_else(|| failure(format!("no method {name}")))
}

fn page<'a, P: Deserialize<'a>>(range: &'a Value, default_limit: u32) -> Result<Page<P>, Error> {
    let bound =
        |name| Option::<P>::deserialize(&range[name]).map_err(|why| Error::InvalidField(format!("{name}: {why}")));
    let limit = typed::<Option<u32>>(&range["limit"])?.unwrap_or(default_limit);
    let page = if range["reverse"] == true { Page::last(limit) } else { Page::first(limit) };
    Ok(page.after(bound("after")?).before(bound("before")?))
}

fn timer(room: &Turn<Room>, when: &Value) -> Result<Timer, Error> {
    let ms = |name: &str| typed(&when[name]).map(Duration::from_millis);
    let timer = match room.due() {
        _ if when.get("at").is_some() => Timer::at(UNIX_EPOCH + ms("at")?),
        Some(due) => Timer::at(due + ms("after")?),
        None => Timer::after(ms("after")?),
    };
    Ok(when["name"].as_str().into_iter().fold(timer, Timer::name))
}

fn add(room: &mut Turn<Room>, by: i64) -> i64 {
    room.state.n += by;
    room.state.n
}

fn take(room: &mut Turn<Room>, step: &[Value]) -> Result<Value, Error> {
    let (text, is_log) = (|at| text(step, at), step.get(1).is_some_and(|form| form == "log"));
    Ok(match (text(0)?, &step[1..]) {
        ("add", [by]) => json!(add(room, typed(by)?)),
        ("append", [_, value]) => json!(room.log(text(1)?).append(value)?),
        ("last", [_]) => json!(room.log::<Value>(text(1)?).last()),
        ("put", [_, _, at, value]) if is_log => json!(room.log(text(2)?).put(typed(at)?, value)?),
        ("put", [_, _, _, value]) => json!(room.map(text(2)?).put(text(3)?, value)?),
        ("remove", [_, _, at]) if is_log => json!(room.log::<Value>(text(2)?).delete(typed(at)?)?),
        ("remove", [_, _, _]) => json!(room.map::<Value>(text(2)?).delete(text(3)?)?),
        ("send", [_, _, steps]) => json!(room.send(method(text(1)?)?, text(2)?, (typed(steps)?,))?),
        ("timer", [_, _, steps, when]) => {
            json!(room.schedule(timer(room, when)?, method(text(1)?)?, text(2)?, (typed(steps)?,))?)
        }
        ("start", [_, _]) => json!(tasks::start(room, text(1)?, text(2)?)?),
        ("cancel", [_]) => json!(room.cancel(text(1)?)?),
        ("due", []) => json!(room.due().and_then(|due| due.duration_since(UNIX_EPOCH).ok()).map(|it| it.as_millis())),
        ("alarm", [ms]) => json!(room.set_alarm(UNIX_EPOCH + Duration::from_millis(typed(ms)?))),
        ("delete", []) => json!(room.delete()),
        ("erase", []) => json!(room.erase()),
        ("text", [length]) => json!("x".repeat(typed(length)?)),
        ("times", [count, Value::Array(inner)]) => {
            (0..typed::<u32>(count)?).try_fold(json!(null), |_, _| take(room, inner))?
        }
        ("say", [_]) => json!(println!("event ran {}", text(1)?)),
        ("block", [ms]) => json!(std::thread::sleep(std::time::Duration::from_millis(typed(ms)?))),
        ("reject", [_]) => return Err(Error::Rejected { code: text(1)?.to_owned(), message: "no".to_owned() }),
        ("fail", [_]) if is_planned("fail", text(1)?) => return Err(failure("planned failure")),
        ("crash", [_]) if is_planned("crash", text(1)?) => std::process::exit(3),
        ("fail" | "crash", [_]) => Value::Null,
        _ => return Err(failure(format!("there is no step {step:?}"))),
    })
}

async fn take_async(room: &mut Turn<Room>, client: &Client, step: &[Value]) -> Result<Value, Error> {
    let (text, is_log) = (|at| text(step, at), step.get(1).is_some_and(|form| form == "log"));
    Ok(match (text(0)?, &step[1..]) {
        ("get", [_, _, at]) if is_log => json!(room.log::<Value>(text(2)?).get(typed(at)?).await?),
        ("get", [_, _, _]) => json!(room.map::<Value>(text(2)?).get(text(3)?).await?),
        ("page", [_, _, range]) if is_log => json!(room.log::<Value>(text(2)?).page(page(range, 100)?).await?),
        ("page", [_, _, range]) => json!(room.map::<Value>(text(2)?).page(page(range, 100)?).await?),
        ("trim", [_, _, range]) if is_log => json!(room.log::<Value>(text(2)?).delete_range(page(range, 1000)?).await?),
        ("trim", [_, _, range]) => json!(room.map::<Value>(text(2)?).delete_range(page(range, 1000)?).await?),
        ("hold", [_]) => json!(hold(text(1)?).await),
        ("call", [_]) => json!(client.call(ADD, text(1)?, (1,)).await.map(drop)?),
        ("ask", [_]) => json!(client.at(ROOMS, text(1)?).read().await?.n),
        _ => take(room, step)?,
    })
}

async fn take_all(room: &mut Turn<Room>, client: &Client, steps: &[Step]) -> Result<Vec<Value>, Error> {
    let mut values = Vec::new();
    for step in steps {
        values.push(take_async(room, client, step).await?);
    }
    Ok(values)
}

pub async fn hold(tag: &str) {
    println!("event begun {tag}");
    released(tag).await;
}

fn run(room: &mut Turn<Room>, steps: Vec<Step>) -> MethodResult<Vec<Value>> {
    let take =
        |step: &Step| Ok(if text(step, 0)? == "fail" { json!(fail(text(step, 1)?)?) } else { take(room, step)? });
    steps.iter().map(take).collect()
}

fn reverse(room: &mut Turn<Room>, mut data: Bytes) -> MethodResult<Bytes> {
    room.log("bytes").append(&data)?;
    data.0.reverse();
    Ok(data)
}

async fn run_async(room: &mut Turn<Room>, client: Client, steps: Vec<Step>) -> MethodResult<Vec<Value>> {
    Ok(take_all(room, &client, &steps).await?)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Asked {
    key: String,
    method: String,
    args: Vec<Value>,
    once: Option<String>,
    timeout: Option<f64>,
    enter: Option<String>,
    next: Option<String>,
    tag: Option<String>,
    steps: Vec<Step>,
    step: Option<Step>,
    log: Option<String>,
    output: Option<String>,
    fail_on_stop: bool,
    after: Option<String>,
    last: Option<u32>,
    limit: u32,
    bytes: Vec<u8>,
}

/// A worker has no shards.
type Process = State<(Client, Option<Shards<()>>)>;

pub fn noted<T>(answer: Result<T, Error>) -> Result<Json<T>, Error> {
    answer.map(Json).inspect_err(|error| println!("event error {error}"))
}

async fn call(State((client, shards)): Process, Json(asked): Json<Asked>) -> Result<Json<Value>, Error> {
    let enter = |key: &Option<String>| shards.as_ref().zip(key.as_ref()).map(|(it, key)| it.enter(key)).transpose();
    let entry = enter(&asked.enter)?;
    if let (Some(_), Some(tag)) = (&entry, &asked.tag) {
        hold(tag).await;
    }
    let (once, timeout) = (asked.once.as_deref(), Duration::from_secs_f64(asked.timeout.unwrap_or(30.0)));
    let by = asked.args.first().and_then(Value::as_i64).filter(|_| asked.method == "add" && asked.args.len() == 1);
    let result = noted(match by {
        Some(by) => client.call(ADD, &asked.key, (by,)).idempotency_key(once).timeout(timeout).await.map(Value::from),
        None => {
            client.at(ROOMS, &asked.key).call(&asked.method, &asked.args).idempotency_key(once).timeout(timeout).await
        }
    })?;
    drop(entry);
    enter(&asked.next)?;
    Ok(result)
}

async fn open(
    State((client, rooms)): State<(Client, Objects<Room>)>,
    Json(asked): Json<Asked>,
) -> Result<Json<Vec<Value>>, Error> {
    noted(rooms.open(&asked.key, async |room| take_all(room, &client, &asked.steps).await).await)
}

async fn read_here(State(rooms): State<Objects<Room>>, Json(asked): Json<Asked>) -> Result<Json<Room>, Error> {
    let (state, ()) = futures::join!(rooms.read(&asked.key), async { println!("event reading {}", asked.key) });
    noted(state)
}

async fn read(room: Remote<Room>, step: Option<Step>) -> Result<Value, Error> {
    let Some(step) = step else { return Ok(json!(room.read().await?)) };
    if text(&step, 0)? == "cached" {
        return Ok(json!(room.read_cached().await?));
    }
    let (log, map) = (room.log::<Value>(text(&step, 2)?), room.map::<Value>(text(&step, 2)?));
    Ok(match (text(&step, 0)?, text(&step, 1)?, &step[3..]) {
        ("get", "log", [at]) => json!(log.get(typed(at)?).await?),
        ("get", "map", [_]) => json!(map.get(text(&step, 3)?).await?),
        ("page", "log", [range]) => json!(log.page(page(range, 100)?).await?),
        ("page", "map", [range]) => json!(map.page(page(range, 100)?).await?),
        _ => return Err(failure(format!("there is no step {step:?}"))),
    })
}

async fn ask(State((client, _)): Process, Json(asked): Json<Asked>) -> Result<Json<Value>, Error> {
    noted(read(client.at(ROOMS, &asked.key), asked.step).await)
}

async fn bytes(State((client, _)): Process, Json(asked): Json<Asked>) -> Result<Json<Value>, Error> {
    let result = client.call(REVERSE, &asked.key, (Bytes(asked.bytes),)).await?;
    let entry = client.at(ROOMS, &asked.key).log::<Bytes>("bytes").get(1).await?;
    Ok(Json(json!([result.0, entry.map(|it| it.0)])))
}

async fn keys(State((client, _)): Process, Json(asked): Json<Asked>) -> Result<Json<Vec<String>>, Error> {
    noted(client.keys(ROOMS, asked.after.as_deref(), asked.limit).await)
}

async fn followed(room: Remote<Room>, asked: Asked) -> Result<BoxStream<'static, Result<Value, Error>>, Error> {
    if let Some(name) = &asked.output {
        let events = room.output_of::<Value>(tasks::TALKER, TaskRef::Name(name), asked.after.as_deref()).await?;
        return Ok(events.map_ok(|it| json!([it.cursor, 0, it.event])).boxed());
    }
    let Some(log) = asked.log else { return Ok(room.watch().await?.map_ok(|state| json!(state)).boxed()) };
    let start = asked.after.map(|cursor| Start::After(cursor.into())).or(asked.last.map(Start::Last));
    let log = if asked.fail_on_stop { room.log::<Value>(&log).fail_on_stop() } else { room.log(&log) };
    let entries = log.follow(start.unwrap_or(Start::Oldest)).await?;
    Ok(entries.map_ok(|it| json!([it.cursor, it.number, it.value])).boxed())
}

async fn follow(State((client, _)): Process, Json(asked): Json<Asked>) -> Body {
    let (tag, room) = (asked.tag.clone(), client.at(ROOMS, &asked.key));
    let lines = stream::once(followed(room, asked)).try_flatten().boxed();
    Body::from_stream(stream::unfold((lines, tag, true), |(mut lines, tag, is_first)| async move {
        if let (Some(tag), false) = (&tag, is_first) {
            released(tag).await;
        }
        let line = lines.next().await?.unwrap_or_else(|error| json!({ "error": error.code() }));
        Some((Ok::<_, Infallible>(format!("{line}\n")), (lines, tag, false)))
    }))
}

/// Those that a worker has too.
pub fn routes(client: Client, shards: Option<Shards<()>>) -> Router {
    Router::new()
        .route("/call", post(call))
        .route("/ask", post(ask))
        .route("/bytes", post(bytes))
        .route("/keys", post(keys))
        .route("/follow", post(follow))
        .with_state((client, shards))
}

/// Serves the methods of `release` and the `others`, and returns an executor's routes.
pub fn serve(store: &Store, shards: &Shards<()>, release: u8, others: Methods) -> Result<Router, Error> {
    let (client, rooms) = (store.client(), store.kind(ROOMS)?);
    let methods = others.method(ADD, |room: &mut Turn<Room>, by| Ok(add(room, by))).method(RUN, run);
    let methods = methods.async_method_with(RUN_ASYNC, client.clone(), run_async);
    let methods = tasks::define(methods.method(EXISTING, run).method(REVERSE, reverse));
    store.serve(if release >= 2 { methods.method(NEWER, run) } else { methods })?;
    let caller = client.clone();
    rooms.on_alarm(256, move |_, key| {
        let call = caller.call(RUN, &key, (vec![vec![json!("append"), json!("log"), json!("alarm")]],));
        async { call.await.map(drop) }
    })?;
    Ok(routes(client.clone(), Some(shards.clone()))
        .route("/read_here", post(read_here).with_state(rooms.clone()))
        .route("/open", post(open).with_state((client, rooms))))
}
