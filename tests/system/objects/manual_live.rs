//! The Rust samples of docs/live/rooms.md. `tests/docs` compares them with this.

#![allow(dead_code, reason = "samples are compiled, and not all are run")]

use axum::extract::{Path, Query, State, WebSocketUpgrade};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing::get};
use futures::StreamExt;
use leasehold_objects::{
    Client, Connection, Effects, Error, Instance, Live, Loading, MethodResult, Payload, Service, ServiceError, live,
    object,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

type Done = Result<(), Box<dyn std::error::Error>>;

#[derive(Default)]
struct Chat;

#[live]
impl Live for Chat {
    type Object = Room;
    type Peer = String;

    async fn connect(chat: &Instance<Self>, newcomer: &Connection<String>) -> MethodResult {
        newcomer.send(json!({ "online": users_of(chat) }).to_string());
        chat.broadcast_except(newcomer, json!({ "joined": newcomer.peer() }).to_string());
        Ok(())
    }

    async fn disconnect(chat: &Instance<Self>, leaver: &Connection<String>) -> MethodResult {
        chat.broadcast(json!({ "left": leaver.peer() }).to_string());
        Ok(())
    }

    async fn message(chat: &Instance<Self>, sender: &Connection<String>, payload: Payload) -> MethodResult {
        if let Payload::Text(text) = payload {
            chat.broadcast(json!({ "user": sender.peer(), "text": *text }).to_string());
        }
        Ok(())
    }
}

fn users_of(chat: &Instance<Chat>) -> Vec<String> {
    chat.connections().iter().map(|it| it.peer().clone()).collect()
}

#[derive(Default, Serialize, Deserialize)]
struct Room {
    topic: String,
}

#[object(live = Chat)]
impl Room {
    #[method]
    fn set_topic(&mut self, turn: &mut Effects<Self>, topic: String) -> MethodResult {
        turn.publish(&json!({ "topic": topic }))?;
        self.topic = topic;
        Ok(())
    }
}

#[derive(Deserialize)]
struct Login {
    user: String,
}

async fn socket(client: State<Client>, room: Path<String>, login: Query<Login>, ws: WebSocketUpgrade) -> Response {
    client.live::<Chat>(&room).upgrade(ws, login.0.user)
}

#[tokio::main]
async fn main() -> Result<(), ServiceError> {
    let routes = Router::new().route("/rooms/{room}/socket", get(socket));
    Service::new("chat").object::<Room>().serve(|client| routes.with_state(client)).await
}

struct Editor {
    lines: Vec<String>,
    saved: usize,
}

#[live(max_message_bytes = 10_000)]
impl Live for Editor {
    type Object = Document;

    async fn load(_: &Document, turn: &mut Effects<Document>, _: &mut Loading) -> MethodResult<Self> {
        let entries = turn.log("lines").all().await?;
        let lines: Vec<String> = entries.into_iter().map(|(_, line)| line).collect();
        Ok(Self { saved: lines.len(), lines })
    }

    fn save(&mut self, _: &mut Document, turn: &mut Effects<Document>) -> MethodResult {
        for line in &self.lines[self.saved..] {
            turn.log("lines").append(line)?;
        }
        self.saved = self.lines.len();
        Ok(())
    }

    async fn connect(editor: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        connection.send(Payload::json(&editor.model().lines)?);
        Ok(())
    }

    async fn message(editor: &Instance<Self>, _: &Connection<()>, payload: Payload) -> MethodResult {
        if let Payload::Text(line) = payload {
            editor.model().lines.push(line.to_string());
            editor.changed();
            editor.broadcast(Payload::json(&[&*line])?); // leaves when the line is stored
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Document {}

#[object(live = Editor)]
impl Document {}

async fn online(client: State<Client>, room: Path<String>) -> Result<Json<Vec<String>>, Error> {
    client.live::<Chat>(&room).with(users_of).await.map(Json)
}

async fn events(client: State<Client>, room: Path<String>, login: Query<Login>) -> impl IntoResponse {
    let messages = client.live::<Chat>(&room).subscribe(login.0.user);
    let events = messages.map(|it| str::from_utf8(it.as_bytes()).map(|text| Event::default().data(text)));
    ([("x-accel-buffering", "no")], Sse::new(events))
}

#[tokio::test]
async fn the_manuals_document_shows_only_what_is_stored() -> Done {
    let test = Service::new("editor").object::<Document>().test().await?;
    let mut ann = test.connect::<Editor>("plan", ());
    assert_eq!(ann.next().await, Some("[]".into()));
    ann.send("one").await;
    assert_eq!(ann.next().await, Some(r#"["one"]"#.into()));

    test.fail_next_commit(false);
    ann.send("two").await;
    assert_eq!(ann.next().await, None);
    assert_eq!(ann.close().map(|it| it.code), Some(1012));
    assert_eq!(test.connect::<Editor>("plan", ()).next().await, Some(r#"["one"]"#.into()));
    Ok(())
}

#[tokio::test]
async fn the_manuals_chat_relays_publishes_and_lists_who_is_online() -> Done {
    let test = Service::new("chat").object::<Room>().test().await?;
    let lobby = || Path("lobby".to_owned());
    let mut ann = test.connect::<Chat>("lobby", "ann".into());
    assert_eq!(ann.next().await, Some(r#"{"online":["ann"]}"#.into()));

    let response = events(State(test.client()), lobby(), Query(Login { user: "bob".into() })).await;
    let mut bob = response.into_response().into_body().into_data_stream();
    assert_eq!(bob.next().await.ok_or("the stream has ended")??, "data: {\"online\":[\"ann\",\"bob\"]}\n\n");
    assert_eq!(ann.next().await, Some(r#"{"joined":"bob"}"#.into()));
    assert_eq!(online(State(test.client()), lobby()).await?.0, ["ann", "bob"]);

    ann.send("hello").await;
    let line: Value = ann.next().await.ok_or("the connection has closed")?.parse()?;
    assert_eq!(line, json!({ "user": "ann", "text": "hello" }));

    test.to::<Room>("lobby").set_topic("tea".into()).await?;
    assert_eq!(ann.next().await, Some(r#"{"topic":"tea"}"#.into()));

    drop(bob);
    assert_eq!(ann.next().await, Some(r#"{"left":"bob"}"#.into()));
    Ok(())
}
