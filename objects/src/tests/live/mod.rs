//! What only Rust's live objects have. `tests/contract/live-*.json` has the rest. Time is paused, so a `sleep` costs nothing.

mod attribute;
mod documents;
mod panics;
mod runtime;
#[cfg(feature = "websocket")]
mod sockets;

use crate::testkit::TestService;
use crate::{
    Connection, Effects, Error, Instance, Live, Loading, MethodError, MethodResult, Payload, Service, Subscription,
    live, lock, object,
};
use futures::StreamExt;
use leasehold_shards::testkit::TestShards;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const MAX_MESSAGE_BYTES: usize = 400_000;

/// Counts what the models have done.
#[derive(Clone, Default)]
struct Counts(Arc<Mutex<BTreeMap<&'static str, u32>>>);

impl Counts {
    fn add(&self, what: &'static str) {
        *lock(&self.0).entry(what).or_default() += 1;
    }

    fn of(&self, what: &str) -> u32 {
        lock(&self.0).get(what).copied().unwrap_or(0)
    }
}

/// Panics when it is dropped.
struct Fragile;

impl Drop for Fragile {
    fn drop(&mut self) {
        panic!("it was dropped");
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Board;

#[object(live = Canvas)]
impl Board {
    #[method]
    fn comment(&self, turn: &mut Effects<Self>, publishes: bool) -> MethodResult {
        turn.log("comments").append(&0)?;
        if publishes {
            turn.publish(&0)?;
        }
        Ok(())
    }
}

/// Each message is a command, or else a stroke that is stored in a log. Its key says how it loads and runs.
struct Canvas {
    unsaved: Vec<String>,
    counts: Counts,
    _fragile: Option<Fragile>,
}

impl Drop for Canvas {
    fn drop(&mut self) {
        self.counts.add("dropped");
    }
}

#[live(max_message_bytes = MAX_MESSAGE_BYTES)]
impl Live for Canvas {
    type Object = Board;
    type Peer = Option<Fragile>;

    async fn load(_: &Board, turn: &mut Effects<Board>, loading: &mut Loading) -> MethodResult<Self> {
        let key = turn.key();
        turn.log::<u32>("comments").all().await?;
        if key.contains("writing") {
            turn.log("strokes").append(&0)?;
        }
        if key.contains("missing") {
            return Err(Error::NotFound("there is no such board".to_owned()).into());
        }

        let fragile = if key.contains("fragile model") { Some(Fragile) } else { None };
        Ok(Self { unsaved: Vec::new(), counts: Counts::clone(&*loading.shared()?), _fragile: fragile })
    }

    fn save(&mut self, _: &mut Board, turn: &mut Effects<Board>) -> MethodResult {
        self.counts.add("save");
        for stroke in std::mem::take(&mut self.unsaved) {
            turn.log("strokes").append(&stroke)?;
        }
        Ok(())
    }

    async fn run(board: &Instance<Self>) -> MethodResult {
        match board.key() {
            "failing run" => {
                sleep(SECOND).await;
                draw(board, "last");
                Err(MethodError::new("Broken", "it cannot go on"))
            }
            "fragile run" => {
                let _fragile = Fragile;
                pending().await
            }
            _ => Ok(()),
        }
    }

    async fn message(board: &Instance<Self>, from: &Connection<Self::Peer>, payload: Payload) -> MethodResult {
        match str::from_utf8(payload.as_bytes())? {
            "hello" => from.send("hello"),
            "hang" => pending().await,
            "block" => {
                let counts = board.model().counts.clone();
                from.send(counts.of("other task").to_string());
                tokio::spawn(async move { counts.add("other task") });
                std::thread::sleep(Duration::from_millis(60));
            }
            "fragile" => {
                let _fragile = Fragile;
                pending::<()>().await;
            }
            "download" => from.send(vec![0; 4 << 20]),
            "history" => {
                for part in ["first", "second"] {
                    from.send(part);
                    from.drain().await;
                    board.model().counts.add("drained");
                }
            }
            "bye" => {
                from.send("bye");
                from.close(4000, "");
            }
            "invalid close" => from.close(1005, ""),
            stroke => {
                draw(board, stroke);
                board.broadcast(format!("{stroke:.20}"));
            }
        }
        Ok(())
    }

    async fn disconnect(board: &Instance<Self>, _: &Connection<Self::Peer>) -> MethodResult {
        if board.key() == "curious" {
            board.client().live::<Self>(board.key()).with(|_| ()).await?;
        }
        Ok(())
    }

    fn event(_: &Instance<Self>, _: Payload) -> MethodResult {
        Ok(())
    }
}

fn draw(board: &Instance<Canvas>, stroke: &str) {
    board.model().unsaved.push(stroke.to_owned());
    board.changed();
}

async fn start() -> (TestService, Counts) {
    let counts = Counts::default();
    let service = Service::new("test").object::<Board>().with(counts.clone());
    (service.test().await.unwrap(), counts)
}

/// Connects, and waits until the instance has the connection.
async fn join(test: &TestService, key: &str) -> Subscription {
    let mut client = test.connect::<Canvas>(key, None);
    greet(&mut client).await;
    client
}

/// Checks that the connection is served.
async fn greet(client: &mut Subscription) {
    client.send("hello").await;
    assert_eq!(hear(client).await, "hello");
}

async fn hear(client: &mut Subscription) -> String {
    let payload = tokio::time::timeout(3600 * SECOND, client.next()).await.expect("nothing comes");
    String::from_utf8(payload.unwrap_or_else(|| panic!("it is closed: {client:?}")).as_bytes().to_vec()).unwrap()
}

async fn close_code(client: &mut Subscription) -> u16 {
    assert_eq!(tokio::time::timeout(3600 * SECOND, client.next()).await.expect("it stays open"), None);
    client.close().unwrap().code
}

async fn strokes(test: &TestService, key: &str) -> Vec<String> {
    test.to::<Board>(key).log("strokes").all().await.unwrap().into_iter().map(|(_, stroke)| stroke).collect()
}

/// The metrics' counts of a kind's instances and connections.
pub fn gauges(cluster: &TestShards<()>, kind: &str) -> [u32; 2] {
    let metrics = cluster.shards().metrics();
    ["instances", "connections"].map(|name| {
        let start = format!("leasehold_objects_live_{name}{{kind=\"{kind}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
    })
}

/// The warnings and errors that this thread logs while this lives.
pub struct Warnings {
    file: tempfile::NamedTempFile,
    _collecting: tracing::subscriber::DefaultGuard,
    /// With only one subscriber in the process, a test on another thread that reaches a line first would turn it off.
    _second: tracing::Dispatch,
}

impl Warnings {
    pub fn collect() -> Self {
        let second = tracing::Dispatch::new(tracing_subscriber::registry());
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false);
        let lines = lines.without_time().with_target(false).with_writer(file.reopen().unwrap());
        Self { file, _collecting: tracing::subscriber::set_default(lines.finish()), _second: second }
    }

    /// How many of them have all of these texts.
    pub fn with(&self, texts: &[&str]) -> usize {
        let log = std::fs::read_to_string(&self.file).unwrap();
        log.lines().filter(|line| texts.iter().all(|it| line.contains(it))).count()
    }
}
