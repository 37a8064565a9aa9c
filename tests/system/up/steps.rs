//! steps.py in Rust.

use axum::Router;
use axum::extract::{Path, State, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use leasehold_objects::{
    Client, Connection, Effects, Error, Instance, Live, Loading, MethodError, MethodResult, Object, Objects, Payload,
    Service, live, object,
};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Room {
    text: String,
}

#[object(live = Echo)]
impl Room {
    #[alarm]
    async fn on_alarm(key: String, rooms: Objects<Self>) -> Result<(), Error> {
        rooms
            .open(&key, async |room| {
                "alarmed".clone_into(&mut room.state.text);
                Ok(())
            })
            .await
    }
}

struct Echo(String);

#[live]
impl Live for Echo {
    type Object = Room;
    type Peer = ();

    async fn load(_: &Room, turn: &mut Effects<Room>, _: &mut Loading) -> MethodResult<Self> {
        if &*turn.key() == "locked" {
            return Err(MethodError::rejected("LOCKED", "as ordered"));
        }
        Ok(Self(String::new()))
    }

    fn save(&mut self, room: &mut Room, _: &mut Effects<Room>) -> MethodResult {
        if self.0 == "unsavable" {
            return Err(MethodError::new("Error", "the save fails as ordered"));
        }
        room.text.clone_from(&self.0);
        Ok(())
    }

    async fn connect(_: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        connection.send("welcome");
        Ok(())
    }

    async fn message(room: &Instance<Self>, connection: &Connection<()>, payload: Payload) -> MethodResult {
        let text = String::from_utf8_lossy(payload.as_bytes()).into_owned();
        if text == "fail" {
            return Err(MethodError::new("Error", "the message fails as ordered"));
        }
        room.model().0 = text;
        room.changed();
        connection.send(payload);
        Ok(())
    }
}

struct Status(StatusCode);

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self(error.status())
    }
}

async fn block(State(rooms): State<Objects<Room>>, Path((key, how)): Path<(String, String)>) -> StatusCode {
    // The task turns a panic into a response.
    let ended = tokio::spawn(async move {
        let opened = rooms.open(&key, async |room| {
            match how.as_str() {
                "refuse" => return Err(Status(StatusCode::NOT_FOUND)),
                "fail" => panic!("the block fails as ordered"),
                "alarm" => room.set_alarm(room.now()),
                _ => {}
            }
            Ok(())
        });
        opened.await.map_or_else(|status| status.0, |()| StatusCode::OK)
    });
    ended.await.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

async fn socket(State(client): State<Client>, Path(key): Path<String>, upgrade: WebSocketUpgrade) -> Response {
    client.live::<Echo>(&key).upgrade(upgrade, ())
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let running = Service::new("rooms").object::<Room>().start().await?;
    let blocks = Router::new().route("/rooms/{key}/{how}", post(block)).with_state(running.store().kind(Room::KIND)?);
    let sockets = Router::new().route("/rooms/{key}", get(socket)).with_state(running.client());
    Ok(running.serve(blocks.merge(sockets)).await?)
}
