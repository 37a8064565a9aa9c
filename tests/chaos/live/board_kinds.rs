//! board_kinds.py in Rust.

use axum::Router;
use axum::extract::{Path, Query, State, WebSocketUpgrade};
use axum::response::Response;
use axum::routing::{get, post};
use leasehold_objects::{
    Client, Connection, Effects, Error, Instance, Live, LiveOptions, Loading, Method, MethodError, MethodResult,
    Object, Payload, object,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::time::Duration;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(10);
const STALL: Duration = Duration::from_secs(1);
const DISMISSED: u16 = 4403;

/// What the model needs of its two kinds.
trait BoardKind: Object + leasehold_objects::State + Sync {
    const HAS_EVENT: bool;
    const ADD_METHOD: Method<Self, (String,), ()>;
    const STALL_METHOD: Method<Self, (), ()>;

    fn values(&self) -> &[String];
    fn with_values(values: Vec<String>) -> Self;
}

#[derive(Default, Serialize, Deserialize)]
pub struct Board {
    values: Vec<String>,
}

#[object(live = Model::<Board>)]
impl Board {
    #[method]
    fn add(&mut self, turn: &mut Effects<Self>, value: String) -> MethodResult {
        store(&mut self.values, turn, value)
    }

    #[method]
    async fn stall(&mut self) {
        sleep(STALL).await;
    }
}

impl BoardKind for Board {
    const HAS_EVENT: bool = false;
    const ADD_METHOD: Method<Self, (String,), ()> = Self::ADD;
    const STALL_METHOD: Method<Self, (), ()> = Self::STALL;

    fn values(&self) -> &[String] {
        &self.values
    }

    fn with_values(values: Vec<String>) -> Self {
        Self { values }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct EventBoard {
    values: Vec<String>,
}

#[object(live = Model::<EventBoard>)]
impl EventBoard {
    #[method]
    fn add(&mut self, turn: &mut Effects<Self>, value: String) -> MethodResult {
        store(&mut self.values, turn, value)
    }

    #[method]
    async fn stall(&mut self) {
        sleep(STALL).await;
    }
}

impl BoardKind for EventBoard {
    const HAS_EVENT: bool = true;
    const ADD_METHOD: Method<Self, (String,), ()> = Self::ADD;
    const STALL_METHOD: Method<Self, (), ()> = Self::STALL;

    fn values(&self) -> &[String] {
        &self.values
    }

    fn with_values(values: Vec<String>) -> Self {
        Self { values }
    }
}

#[derive(Deserialize)]
struct Guest {
    user: String,
    until: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct News {
    added: String,
}

fn flag<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split('.').find_map(|it| it.strip_prefix(name)?.strip_prefix('-'))
}

fn fail_if_asked(step: &str, text: &str) -> MethodResult {
    match flag(text, step) {
        None => Ok(()),
        Some("rejected") => Err(MethodError::rejected("REJECTED", "as asked")),
        Some("not_found") => Err(Error::NotFound("as asked".to_owned()).into()),
        Some("unusual") => panic!("as asked"),
        Some("awkward") => std::panic::panic_any(Duration::ZERO),
        Some(_) => Err(MethodError::new("Ordinary", "as asked")),
    }
}

fn store<K: BoardKind>(state: &mut Vec<String>, turn: &mut Effects<K>, value: String) -> MethodResult {
    match value.split('.').next().unwrap_or_default() {
        "state" => state.push(value.clone()),
        "tags" => turn.map("tags").put(&value, &value)?,
        log => _ = turn.log(log).append(&value)?,
    }

    if value.contains(".published") {
        turn.publish(&News { added: value })?;
    }
    Ok(())
}

struct Model<K> {
    state: Vec<String>,
    values: BTreeSet<String>,
    unsaved: Vec<String>,
    kind: PhantomData<K>,
}

fn take<K: BoardKind>(board: &Instance<Model<K>>, value: String) -> MethodResult {
    let mut model = board.model();
    model.values.insert(value.clone());
    if value.starts_with("state.") {
        model.state.push(value.clone());
    }
    board.broadcast(Payload::json(&News { added: value })?);
    Ok(())
}

// The attribute `live` cannot leave `event` out for one kind, so this writes `options` itself.
impl<K: BoardKind> Live for Model<K> {
    type Object = K;
    type Peer = Guest;

    fn options() -> LiveOptions {
        LiveOptions::new(true, false, K::HAS_EVENT)
    }

    async fn load(board: &K, turn: &mut Effects<K>, _: &mut Loading) -> MethodResult<Self> {
        let notes = turn.log::<String>("notes").all().await?;
        if let Some((_, last)) = notes.last() {
            fail_if_asked("load", last)?;
        }
        let edits = turn.log::<String>("edits").all().await?;
        let tags = turn.map::<String>("tags").all().await?;

        let state = board.values().to_vec();
        let mut values = BTreeSet::from_iter(state.clone());
        values.extend(notes.into_iter().chain(edits).map(|(_, value)| value));
        values.extend(tags.into_iter().map(|(_, value)| value));
        Ok(Self { state, values, unsaved: Vec::new(), kind: PhantomData })
    }

    fn save(&mut self, board: &mut K, turn: &mut Effects<K>) -> MethodResult {
        *board = K::with_values(self.state.clone());
        let key = turn.key();
        for value in self.unsaved.drain(..) {
            fail_if_asked("save", &value)?;
            if value.starts_with("edits.") {
                turn.log("edits").append(&value)?;
            }

            let Some(count) = flag(&value, "events") else { continue };
            for _ in 0..count.parse::<usize>()? {
                turn.publish(&News { added: value.clone() })?;
            }
            turn.send(K::ADD_METHOD, &key, ("audit.0".to_owned(),))?;
        }
        Ok(())
    }

    async fn connect(board: &Instance<Self>, connection: &Connection<Guest>) -> MethodResult {
        let Guest { user, until } = connection.peer();
        while until.as_ref().is_some_and(|value| !board.model().values.contains(value)) {
            sleep(POLL).await;
        }

        fail_if_asked("connect", user)?;
        if user.contains(".dismissed") {
            connection.send(json!({ "refused": true }).to_string());
            connection.close(DISMISSED, "");
        } else {
            connection.send(json!({ "snapshot": board.model().values }).to_string());
        }
        Ok(())
    }

    async fn message(board: &Instance<Self>, connection: &Connection<Guest>, payload: Payload) -> MethodResult {
        let text = str::from_utf8(payload.as_bytes())?;
        fail_if_asked("message", text)?;
        match text {
            "ping" => {
                let present: Vec<_> = board.connections().iter().map(|it| it.peer().user.clone()).collect();
                connection.send(json!({ "present": present }).to_string());
            }
            "stall" => board.client().call(K::STALL_METHOD, board.key(), ()).await?,
            value => {
                board.model().unsaved.push(value.to_owned());
                board.changed();
                take(board, value.to_owned())?;
            }
        }
        Ok(())
    }

    async fn disconnect(_: &Instance<Self>, connection: &Connection<Guest>) -> MethodResult {
        fail_if_asked("disconnect", &connection.peer().user)
    }

    fn event(board: &Instance<Self>, event: Payload) -> MethodResult {
        if !K::HAS_EVENT {
            board.broadcast(event);
            return Ok(());
        }

        let News { added } = event.parse()?;
        fail_if_asked("event", &added)?;
        take(board, added)
    }
}

async fn add_value<K: BoardKind>(
    client: State<Client>,
    Path((key, value)): Path<(String, String)>,
) -> Result<(), Error> {
    client.call(K::ADD_METHOD, &key, (value,)).await
}

async fn socket<K: BoardKind>(
    client: State<Client>,
    key: Path<String>,
    Query(guest): Query<Guest>,
    upgrade: WebSocketUpgrade,
) -> Response {
    client.live::<Model<K>>(&key).upgrade(upgrade, guest)
}

fn routes_of<K: BoardKind>() -> Router<Client> {
    let kind = K::KIND.name();
    Router::new()
        .route(&format!("/values/{kind}/{{key}}/{{value}}"), post(add_value::<K>))
        .route(&format!("/rooms/{{key}}/{kind}"), get(socket::<K>))
}

pub fn routes() -> Router<Client> {
    routes_of::<Board>().merge(routes_of::<EventBoard>())
}
