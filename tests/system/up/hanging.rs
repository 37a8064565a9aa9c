//! `GET /visits/NAME` and `GET /hang/HOW` of app.py, in Rust. It has spare threads, so a blocked method stops nothing else.

use axum::extract::{Path, State};
use axum::{Json, Router, routing::get};
use leasehold_objects::{Error, Kind, Method, MethodResult, Methods, Objects, Turn};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};

const VISITS: Kind<u64> = Kind::new("visits");
const HANG: Method<u64, ()> = VISITS.method("hang");

fn block() {
    std::thread::sleep(Duration::from_secs(3600));
}

fn hang(_: &mut Turn<u64>) -> MethodResult {
    block();
    Ok(())
}

async fn visit(State(visits): State<Objects<u64>>, Path(name): Path<String>) -> Result<Json<Value>, Error> {
    let count = visits.open(&name, async |count| {
        count.state += 1;
        Ok::<_, Error>(count.state)
    });
    Ok(Json(json!({ "visits": count.await? })))
}

async fn begin_to_hang(State(visits): State<Objects<u64>>, Path(how): Path<String>) -> Result<(), Error> {
    let turn = visits.open("poison", async |turn| {
        match &*how {
            "message" => turn.send(HANG, "poison", ())?,
            "alarm" => turn.set_alarm(SystemTime::now()),
            _ => (0..64).for_each(|_| drop(tokio::spawn(async { block() }))),
        }
        Ok(())
    });
    turn.await
}

#[tokio::main(worker_threads = 4)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let database = leasehold_objects::connect_from_env().await?;
    let shards = leasehold_shards::join_from_env().start(()).await?;
    let store = database.start(&shards).await?;
    let visits = store.kind(VISITS)?;
    store.serve(Methods::new().method(HANG, hang))?;
    visits.on_alarm(1, async |_, _| {
        block();
        Ok::<_, Error>(())
    })?;
    let routes = Router::new().route("/visits/{name}", get(visit)).route("/hang/{how}", get(begin_to_hang));
    let routes = routes.with_state(visits).layer(store.layer()).layer(shards.layer().open_path("/visits/open")?);
    let listener = tokio::net::TcpListener::bind((std::env::var("HOST")?, std::env::var("PORT")?.parse()?)).await?;
    Ok(shards.serve_until_signal(listener, routes).await?)
}
