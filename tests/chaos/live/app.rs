//! app.py in Rust.

mod board_kinds;

use axum::extract::{Path, State, WebSocketUpgrade};
use axum::response::Response;
use axum::{Router, routing::get};
use board_kinds::{Board, EventBoard};
use leasehold_objects::{
    Client, Connection, Effects, Instance, Live, LiveOptions, Loading, MethodResult, Payload, Service, ServiceError,
    connect_from_env, object,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::env::var;
use std::time::{Duration, UNIX_EPOCH};

const STORE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, Deserialize)]
struct Room {}

#[object(live = Edits)]
impl Room {}

#[derive(Serialize, Deserialize)]
struct Entry {
    edit: String,
    instance: String,
}

struct Edits {
    instance: String,
    entries: Vec<Entry>,
    saved: usize,
}

impl Edits {
    fn news(&self, after: usize) -> MethodResult<Payload> {
        Ok(Payload::json(&json!({ "instance": self.instance, "after": after, "entries": self.entries[after..] }))?)
    }
}

// The attribute `live` cannot leave an option out at run time, so this writes `options` itself.
impl Live for Edits {
    type Object = Room;
    type Peer = ();

    fn options() -> LiveOptions {
        // The model has a `save`, and neither `reload` nor `event`.
        let options = LiveOptions::new(true, false, false);
        match var("SAVE_DELAY_S") {
            Ok(seconds) => options.save_delay(Duration::from_secs(seconds.parse().expect("the test gives seconds"))),
            Err(_) => options,
        }
    }

    async fn load(_: &Room, turn: &mut Effects<Room>, _: &mut Loading) -> MethodResult<Self> {
        let began_ms = UNIX_EPOCH.elapsed().expect("the clock is set").as_millis();
        let stored = turn.log::<Entry>("edits").all().await?;

        let entries: Vec<_> = stored.into_iter().map(|(_, entry)| entry).collect();
        let unit = var("UNIT").expect("the test names the unit");
        Ok(Self { instance: format!("{unit}@{began_ms}+{}", entries.len()), saved: entries.len(), entries })
    }

    fn save(&mut self, _: &mut Room, turn: &mut Effects<Room>) -> MethodResult {
        for entry in &self.entries[self.saved..] {
            turn.log("edits").append(entry)?;
        }
        self.saved = self.entries.len();
        Ok(())
    }

    async fn connect(room: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        connection.send(room.model().news(0)?);
        Ok(())
    }

    async fn message(room: &Instance<Self>, _: &Connection<()>, payload: Payload) -> MethodResult {
        let edit: String = payload.parse()?;
        let mut model = room.model();
        if model.entries.iter().any(|entry| entry.edit == edit) {
            return Ok(());
        }

        let after = model.entries.len();
        let instance = model.instance.clone();
        model.entries.push(Entry { edit, instance });
        if after.is_multiple_of(2) {
            room.changed();
            room.broadcast(model.news(after)?);
        } else {
            room.broadcast(model.news(after)?);
            room.changed();
        }
        Ok(())
    }
}

async fn socket(State(client): State<Client>, Path(key): Path<String>, upgrade: WebSocketUpgrade) -> Response {
    client.live::<Edits>(&key).upgrade(upgrade, ())
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), ServiceError> {
    let database = connect_from_env().store_timeout(STORE_TIMEOUT);
    let routes = Router::new().route("/rooms/{key}", get(socket)).merge(board_kinds::routes());
    let service = Service::new("rooms").database(database).object::<Room>().object::<Board>().object::<EventBoard>();
    service.serve(|client| routes.with_state(client)).await
}
