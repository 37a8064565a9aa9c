//! Live objects, beyond the scenarios of `tests/contract/live.json`. Time is paused, so a `sleep` costs nothing.

mod bounds;
mod rules;
mod sockets;

use crate::testkit::TestService;
use crate::{
    Connection, Effects, Instance, Live, Loading, MethodError, MethodResult, Payload, Service, Subscription, live,
    lock, object,
};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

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

#[derive(Default, Serialize, Deserialize)]
struct Board {
    title: String,
}

#[object(live = Canvas)]
impl Board {
    #[method]
    fn announce(&self, turn: &mut Effects<Self>, text: String) -> MethodResult {
        Ok(turn.publish(&text)?)
    }
}

/// Each message is a command, or else a stroke that is stored in a log. Its key says how it loads and ticks.
struct Canvas {
    unsaved: Vec<String>,
    counts: Counts,
}

impl Drop for Canvas {
    fn drop(&mut self) {
        self.counts.add("dropped");
    }
}

#[live(max_message_bytes = 4 << 20)]
impl Live for Canvas {
    type Object = Board;
    type Peer = &'static str;

    async fn load(_: &Board, turn: &mut Effects<Board>, loading: &mut Loading) -> MethodResult<Self> {
        let counts = Counts::clone(&*loading.shared()?);
        counts.add("load");
        let mut unsaved = Vec::new();
        match &*turn.key() {
            "failing" if counts.of("mended") == 0 => return Err(MethodError::new("Broken", "it cannot load")),
            "slow" => sleep(SECOND).await,
            "writing" => _ = turn.log("strokes").append(&0)?,
            "migrating" => {
                unsaved.push("migrated".to_owned());
                loading.changed();
            }
            _ => {}
        }
        Ok(Self { unsaved, counts })
    }

    fn save(&mut self, _: &mut Board, turn: &mut Effects<Board>) -> MethodResult {
        self.counts.add("save");
        if self.unsaved == ["erase"] {
            turn.delete();
            return Ok(());
        }
        for stroke in std::mem::take(&mut self.unsaved) {
            for part in stroke.as_bytes().chunks(500_000) {
                turn.log("strokes").append(&String::from_utf8_lossy(part).into_owned())?;
            }
        }
        Ok(())
    }

    async fn run(board: &Instance<Self>) -> MethodResult {
        while board.key() == "ticking" {
            sleep(SECOND / 10).await;
            board.model().counts.add("tick");
            draw(board, "tick");
        }
        Ok(())
    }

    async fn connect(board: &Instance<Self>, connection: &Connection<&'static str>) -> MethodResult {
        if *connection.peer() == "slow" {
            sleep(SECOND).await;
            connection.send("welcome");
        }
        board.model().counts.add("connect");
        Ok(())
    }

    async fn message(board: &Instance<Self>, from: &Connection<&'static str>, payload: Payload) -> MethodResult {
        match str::from_utf8(payload.as_bytes())? {
            "who" => from.send(Vec::from_iter(board.connections().iter().map(|it| *it.peer())).join(" ")),
            "hang" => std::future::pending().await,
            "flood" => board.broadcast_except(from, vec![0; 1 << 20]),
            "call" => board.client().to::<Board>(board.key()).announce("called".to_owned()).await?,
            stroke => {
                draw(board, stroke);
                board.broadcast(format!("{stroke:.20}"));
            }
        }
        Ok(())
    }

    async fn disconnect(board: &Instance<Self>, connection: &Connection<&'static str>) -> MethodResult {
        board.model().counts.add("disconnect");
        if *connection.peer() == "polite" {
            draw(board, "goodbye");
        }
        if *connection.peer() == "curious" {
            board.client().live::<Self>(board.key()).with(|_| ()).await?;
        }
        Ok(())
    }
}

fn draw(board: &Instance<Canvas>, stroke: &str) {
    board.model().unsaved.push(stroke.to_owned());
    board.changed();
}

#[derive(Default, Serialize, Deserialize)]
struct Score(u32);

#[object(live = Game)]
impl Score {
    #[method]
    fn set(&mut self, points: u32) {
        self.0 = points;
    }
}

/// Saves its state, and saves it late.
struct Game(u32);

#[live(must_exist, save_delay = 10 * SECOND)]
impl Live for Game {
    type Object = Score;

    async fn load(score: &Score, _: &mut Effects<Score>, _: &mut Loading) -> MethodResult<Self> {
        Ok(Self(score.0))
    }

    fn save(&mut self, score: &mut Score, _: &mut Effects<Score>) -> MethodResult {
        score.0 = self.0;
        Ok(())
    }

    async fn message(game: &Instance<Self>, _: &Connection<()>, payload: Payload) -> MethodResult {
        if payload == "hang".into() {
            std::future::pending::<()>().await;
        }
        game.model().0 += 1;
        game.changed();
        game.broadcast(game.model().0.to_string());
        Ok(())
    }

    fn event(_: &Instance<Self>, _: Payload) -> MethodResult {
        Err(MethodError::new("Broken", "it knows no event"))
    }
}

async fn start() -> (TestService, Counts) {
    let counts = Counts::default();
    let service = Service::new("test").object::<Board>().object::<Score>().with(counts.clone());
    (service.test().await.unwrap(), counts)
}

/// Connects, and waits until the instance has the connection.
async fn join(test: &TestService, key: &str, name: &'static str) -> Subscription {
    let mut client = test.connect::<Canvas>(key, name);
    client.send("who").await;
    assert!(hear(&mut client).await.contains(name));
    client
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

/// The value of the gauge `leasehold_objects_live_NAME` for boards.
fn gauge(test: &TestService, name: &str) -> u32 {
    let metrics = test.cluster().shards().metrics();
    let start = format!("leasehold_objects_live_{name}{{kind=\"board\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
}
