//! app.py in Rust. It knows the words `loop`, `hang`, `compute`, `brief` and `slow`.

use axum::Router;
use axum::extract::{Json, Path, State, WebSocketUpgrade};
use axum::response::Response;
use axum::routing::{get, post};
use leasehold_objects::{
    Client, Connection, Effects, Error, Instance, Live, Loading, MethodResult, Object, Objects, Payload, Service,
    Timer, Turn, connect_from_env, live, object,
};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::env::var;
use std::fs::OpenOptions;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{future, hint, process, thread};

const ON_LOAD: &str = "on-load.";
const BRIEF: Duration = Duration::from_millis(200);
const COMPUTE: Duration = Duration::from_millis(500);
const CROWD_STEP: Duration = Duration::from_millis(500);
const SLOW: Duration = Duration::from_secs(4);

fn note(event: &str) {
    let path = var("EVENTS").expect("the test names the file");
    let mut events = OpenOptions::new().append(true).open(path).expect("the test has made the file");
    events.write_all(format!("{event} {}\n", process::id()).as_bytes()).expect("the disk has room");
}

fn compute() {
    let computed = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it is not negative");
    let until = computed() + COMPUTE;
    while computed() < until {
        hint::spin_loop();
    }
}

fn carry_out(text: &str) {
    if var("MENDED").is_ok() || text.starts_with(ON_LOAD) {
        return;
    }
    for word in text.split('.') {
        match word {
            "loop" => {
                note("fault");
                loop {
                    hint::spin_loop();
                }
            }
            "hang" => {
                note("fault");
                thread::sleep(Duration::MAX);
            }
            "compute" => compute(),
            "brief" => thread::sleep(BRIEF),
            "slow" => thread::sleep(SLOW),
            _ => {}
        }
    }
}

async fn wait_for_ever<T>(event: &str) -> T {
    note(event);
    future::pending().await
}

#[derive(Default, Serialize, Deserialize)]
struct Room(Vec<String>);

#[object(live = Editor)]
impl Room {
    #[method]
    fn edit(&mut self, text: String) {
        carry_out(&text);
        self.0.push(text);
    }

    #[method]
    fn relay(&mut self, turn: &mut Effects<Self>, text: String) -> MethodResult {
        turn.to_self().edit(text.clone())?;
        Ok(turn.timer(Timer::now()).to_self().edit(text)?)
    }

    #[method]
    fn linger(&mut self, turn: &mut Effects<Self>) -> MethodResult {
        turn.tasks().wait()?;
        turn.set_alarm(turn.now());
        Ok(())
    }

    #[task]
    async fn wait() -> MethodResult {
        wait_for_ever("task").await
    }

    #[alarm]
    async fn ring(_key: String) -> Result<(), Error> {
        wait_for_ever("alarm").await
    }
}

struct Editor {
    unsaved: Vec<String>,
}

#[live]
impl Live for Editor {
    type Object = Room;

    async fn load(room: &Room, _: &mut Effects<Room>, _: &mut Loading) -> MethodResult<Self> {
        room.0.iter().filter_map(|text| text.strip_prefix(ON_LOAD)).for_each(carry_out);
        Ok(Self { unsaved: Vec::new() })
    }

    fn save(&mut self, room: &mut Room, _: &mut Effects<Room>) -> MethodResult {
        room.0.append(&mut self.unsaved);
        Ok(())
    }

    async fn message(editor: &Instance<Self>, connection: &Connection<()>, payload: Payload) -> MethodResult {
        let text = str::from_utf8(payload.as_bytes())?.to_owned();
        carry_out(&text);
        editor.model().unsaved.push(text.clone());
        editor.changed();
        connection.send(text);
        Ok(())
    }
}

#[derive(Clone)]
struct App {
    client: Client,
    rooms: Objects<Room>,
}

async fn read(State(app): State<App>, Path(key): Path<String>) -> Result<Json<Value>, Error> {
    let edits = app.client.to::<Room>(&key).read().await?;
    Ok(Json(json!({ "edits": edits, "unit": var("UNIT").expect("the test names the unit") })))
}

async fn act(State(app): State<App>, Path((key, action, text)): Path<(String, String, String)>) -> Result<(), Error> {
    let room = app.client.to::<Room>(&key);
    let millis = || Duration::from_millis(text.parse().expect("the test gives milliseconds"));
    match &*action {
        "method" => room.edit(text).await,
        "relay" => room.relay(text).await,
        "linger" => room.linger().await,
        "open" => {
            let block = async |room: &mut Turn<Room>| {
                room.state.edit(text);
                Ok(())
            };
            app.rooms.open(&key, block).await
        }
        "crowd" => {
            let pause = (UNIX_EPOCH + millis()).duration_since(SystemTime::now()).unwrap_or_default();
            let block = async |_: &mut Turn<Room>| {
                tokio::time::sleep(pause).await;
                thread::sleep(CROWD_STEP);
                Ok(())
            };
            app.rooms.open(&key, block).await
        }
        "stall" => {
            thread::sleep(millis());
            Ok(())
        }
        _ => Err(Error::InvalidField(format!("there is no action {action}"))),
    }
}

async fn socket(State(app): State<App>, Path(key): Path<String>, upgrade: WebSocketUpgrade) -> Response {
    app.client.live::<Editor>(&key).upgrade(upgrade, ())
}

/// The variable `TOKIO_WORKER_THREADS` sets the number of threads.
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let database = connect_from_env().hold_keys(var("NO_HOLDS").is_err());
    let service = Service::new("rooms").database(database).object::<Room>().start().await?;
    let app = App { client: service.client(), rooms: service.store().kind(Room::KIND)? };

    let routes = Router::new()
        .route("/rooms/{key}", get(read))
        .route("/rooms/{key}/socket", get(socket))
        .route("/rooms/{key}/{action}/{text}", post(act));
    Ok(service.serve(routes.with_state(app)).await?)
}
