//! The Rust twin of app.py, which describes the interface.

mod people;
mod profiles;
mod rooms;
mod tasks;

use axum::extract::{DefaultBodyLimit, State};
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use axum::{Json, Router, body::Body, http::StatusCode, response::Result};
use futures::StreamExt;
use leasehold_objects::{Client, CodecError, Encoded, Error, Methods, Objects, Options, Secret, Turn};
use leasehold_shards::{Builder, Shards};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use tokio::net::TcpListener;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Given {
    managers: String,
    name: String,
    store: String,
    grace: f64,
    stop_drain: Option<f64>,
    namespace: Option<String>,
    store_timeout: Option<f64>,
    cache_objects: Option<usize>,
    cache_bytes: Option<usize>,
    cache_idle: Option<f64>,
    max_alarms: Option<u32>,
    release: Option<u8>,
    tables: Option<Vec<String>>,
    via: Option<String>,
    advertise: Option<String>,
    worker: bool,
    secret_file: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    n: i64,
    text: String,
}

struct Blob(Vec<u8>);

impl leasehold_objects::State for Blob {
    fn initial() -> Self {
        Self(Vec::new())
    }

    fn encode(&self) -> Result<Encoded, CodecError> {
        Ok(Encoded::Bytes(self.0[..].into()))
    }

    fn decode(stored: &Encoded) -> Result<Self, CodecError> {
        Ok(Self(stored.as_bytes().into()))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Steps {
    key: String,
    once: Option<String>,
    add: i64,
    text: Option<String>,
    repeat: Option<usize>,
    alarm: Option<u64>,
    delete: bool,
    erase: bool,
    tag: Option<String>,
    nested: Option<String>,
    fail: bool,
    padding: usize,
    bytes: Vec<u8>,
}

type Counters = Objects<Counter>;

async fn released(name: &str) {
    while Path::new(&format!("hold-{name}")).exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn increment(counter: &mut Turn<Counter>) -> Result<(), Error> {
    counter.state.n += 1;
    Ok(())
}

async fn on_alarm(counters: Counters, key: String) -> Result<(), CodecError> {
    println!("event alarm {key}");
    released(&key).await;
    if Path::new(&format!("fail-{key}")).exists() {
        return Err("planned failure: planned cause".into());
    }
    if Path::new(&format!("crash-{key}")).exists() {
        let set_again = counters.open(&key, async |counter| {
            counter.set_alarm(std::time::SystemTime::now());
            Ok::<_, leasehold_objects::Error>(())
        });
        set_again.await?;
        std::process::exit(3);
    }
    Ok(counters.open(&key, increment).await?)
}

async fn block(counters: &Counters, counter: &mut Turn<Counter>, steps: &Steps) -> Result<Value> {
    counter.state.n += steps.add;
    if let Some(text) = &steps.text {
        counter.state.text = text.repeat(steps.repeat.unwrap_or(1));
    }
    if let Some(ms) = steps.alarm {
        counter.set_alarm((ms > 0).then(|| UNIX_EPOCH + Duration::from_millis(ms)));
    }
    if steps.delete {
        counter.delete();
    }
    if steps.erase {
        counter.erase();
    }
    if let Some(tag) = &steps.tag {
        println!("event begun {tag}");
        released(tag).await;
    }
    if let Some(other) = &steps.nested {
        counters.open(other, increment).await?;
    }
    if steps.fail {
        return Err(StatusCode::IM_A_TEAPOT.into());
    }
    let alarm = counter.alarm().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map(|since| since.as_millis());
    Ok(json!({ "n": counter.state.n, "alarm": alarm, "padding": "x".repeat(steps.padding) }))
}

async fn turn(State(counters): State<Counters>, Json(steps): Json<Steps>) -> Result<Json<Value>> {
    Ok(Json(match &steps.once {
        Some(once) => counters.once(&steps.key, once, async |counter| block(&counters, counter, &steps).await).await?,
        None => counters.open(&steps.key, async |counter| block(&counters, counter, &steps).await).await?,
    }))
}

async fn read(State(counters): State<Counters>, Json(steps): Json<Steps>) -> Result<Json<Counter>, Error> {
    counters.read(&steps.key).await.map(Json)
}

async fn watch(State(counters): State<Counters>, Json(Steps { key, .. }): Json<Steps>) -> Result<Body, Error> {
    let start = (counters.watch(&key).await?, key, true);
    Ok(Body::from_stream(futures::stream::unfold(start, |(mut states, key, is_first)| async move {
        if !is_first {
            released(&format!("watch-{key}")).await;
        }
        Some((states.next().await?.map(|state| format!("{}\n", state.n)), (states, key, false)))
    })))
}

async fn blob(State(blobs): State<Objects<Blob>>, Json(steps): Json<Steps>) -> Result<Json<Vec<u8>>, Error> {
    let turn = blobs.open(&steps.key, async |blob| {
        blob.state.0.extend(&steps.bytes);
        Ok(Json(blob.state.0.clone()))
    });
    turn.await
}

async fn held(State(shards): State<Shards<()>>) -> Json<Vec<(u32, u64)>> {
    Json(shards.held().iter().map(|lease| (lease.shard(), lease.epoch())).collect())
}

async fn metrics(State(shards): State<Shards<()>>) -> String {
    shards.metrics()
}

fn database(given: &Given) -> Options {
    let mut options = leasehold_objects::connect(&given.store);
    options = given.namespace.iter().fold(options, Options::namespace);
    options = given.store_timeout.map(Duration::from_secs_f64).into_iter().fold(options, Options::store_timeout);
    options = given.cache_objects.into_iter().fold(options, Options::cache_objects);
    options = given.cache_bytes.into_iter().fold(options, Options::cache_bytes);
    given.cache_idle.map(Duration::from_secs_f64).into_iter().fold(options, Options::cache_idle)
}

async fn executor(given: Given, member: Builder, address: String) -> Result<(Shards<()>, Router), CodecError> {
    let (database, release) = (database(&given).await?, given.release.unwrap_or(1));
    let member = member.name(given.name).address(given.advertise.unwrap_or(address)).service("objects");
    let member = given.stop_drain.map(Duration::from_secs_f64).into_iter().fold(member, Builder::stop_drain);
    let shards = member.grace(Duration::from_secs_f64(given.grace)).start(()).await?;
    let store = database.start(&shards).await?;
    let counters: Counters = store.objects("counter")?;
    counters.on_alarm(given.max_alarms.unwrap_or(256), on_alarm)?;

    let (people, methods) = match given.tables {
        Some(tables) => {
            let (route, methods) = people::define(&store, tables)?;
            (Router::new().route("/person", route), methods)
        }
        None => (Router::new(), Methods::new()),
    };
    let routes = Router::new()
        .route("/turn", post(turn))
        .route("/same_turn", post(turn))
        .route("/read", post(read))
        .route("/watch", post(watch))
        .route("/blob", post(blob).with_state(store.objects("blob")?))
        .route("/profile", profiles::route(&store, release)?)
        .route("/held", get(held).with_state(shards.clone()))
        .route("/metrics", get(metrics).with_state(shards.clone()))
        .with_state(counters)
        .merge(rooms::serve(&store, &shards, release, methods)?)
        .merge(people)
        .layer(store.layer())
        .layer(shards.layer());
    Ok((shards, routes))
}

#[tokio::main]
async fn main() -> Result<(), CodecError> {
    let given: Given = serde_json::from_str(&std::env::args().nth(1).ok_or("usage: objects-app JSON")?)?;
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let member = given.via.iter().fold(leasehold_shards::join(&given.managers), Builder::via);
    if given.worker {
        let secret = given.secret_file.as_ref().map_or_else(|| Secret::store(database(&given)), Secret::file);
        let routes = rooms::routes(Client::for_worker(member, secret).await?, None);
        println!("event joined {address}");
        let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
        return Ok(axum::serve(listener, routes.layer(DefaultBodyLimit::disable())).await?);
    }
    let (shards, routes) = executor(given, member, address.to_string()).await?;
    println!("event joined {address}");
    Ok(shards.serve_until_signal(listener, routes.layer(DefaultBodyLimit::disable())).await?)
}
