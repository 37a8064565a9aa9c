//! The methods, blocks, messages and tasks of bursts.py, in Rust.
//!
//! Rust has no `stall_timeout`. So each step blocks the runtime's only thread for a quarter of the lease.

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::future::try_join_all;
use leasehold_objects::{
    Client, Effects, Error, MethodResult, Object, Objects, Service, Turn, connect_from_env, object,
};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const STEP: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(60);
const KEYS: [&str; 6] = ["0", "1", "2", "3", "4", "5"];
static STEPS: AtomicUsize = AtomicUsize::new(0);

fn step() {
    std::thread::sleep(STEP);
    STEPS.fetch_add(1, Ordering::Relaxed);
}

#[derive(Default, Serialize, Deserialize)]
struct Room(u64);

#[object]
impl Room {
    #[method]
    fn report(&mut self) {
        step();
        self.0 += 1;
    }

    #[task]
    async fn job() -> MethodResult {
        step();
        // A task must be `async`, although this one has nothing to wait for.
        std::future::ready(Ok(())).await
    }

    #[method]
    fn order(&mut self, turn: &mut Effects<Self>, sort: String) -> MethodResult {
        self.0 += 1;
        for key in KEYS {
            if sort == "message" {
                turn.to::<Self>(key).report()?;
            } else {
                turn.tasks().job()?;
            }
        }
        Ok(())
    }
}

#[derive(Clone)]
struct App {
    client: Client,
    rooms: Objects<Room>,
}

async fn call(app: &App, key: &str) -> Result<(), Error> {
    app.client.to::<Room>(key).report().timeout(TIMEOUT).await
}

async fn open(app: &App, key: &str) -> Result<(), Error> {
    let block = async |room: &mut Turn<Room>| {
        room.state.report();
        Ok(())
    };
    app.rooms.open(key, block).await
}

async fn burst(State(app): State<App>, Path(sort): Path<String>) -> Result<(), Error> {
    match &*sort {
        "method" => try_join_all(KEYS.map(|key| call(&app, key))).await.map(drop),
        "block" => try_join_all(KEYS.map(|key| open(&app, key))).await.map(drop),
        _ => app.client.to::<Room>("a").order(sort).timeout(TIMEOUT).await,
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A commit takes several exchanges with the database, and each may have to wait for a step.
    let database = connect_from_env().store_timeout(TIMEOUT);
    let service = Service::new("rooms").database(database).object::<Room>().start().await?;
    let app = App { client: service.client(), rooms: service.store().kind(Room::KIND)? };

    let routes = Router::new()
        .route("/rooms/a/{sort}", post(burst))
        .route("/steps", get(async || Json(STEPS.load(Ordering::Relaxed))));
    Ok(service.serve(routes.with_state(app)).await?)
}
