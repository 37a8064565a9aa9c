//! job.py in Rust. It has one thread, so a load silences it. `POST /slow` makes a call after four seconds.

use axum::{Router, extract::State, routing::post};
use leasehold_objects::{Client, Error, Kind, Method, MethodResult, Methods, Timer, Turn};
use std::env::var;
use std::time::{Duration, UNIX_EPOCH};

const JOBS: Kind<bool> = Kind::new("job"); // whether it has been started
const TICK: Method<bool, ()> = JOBS.method("tick");
const START: Method<bool, ()> = JOBS.method("start");

fn tick(job: &mut Turn<bool>) -> MethodResult {
    let due = job.due().unwrap_or(job.now());
    println!("the report for {}", due.duration_since(UNIX_EPOCH)?.as_secs_f64());
    Ok(job.schedule(Timer::at(due + Duration::from_secs(5)).name("tick"), TICK, &job.key(), ())?)
}

fn start(job: &mut Turn<bool>) -> MethodResult {
    if !job.state {
        job.state = true;
        job.schedule(Timer::at(job.now()).name("tick"), TICK, &job.key(), ())?;
    }
    Ok(())
}

async fn start_job(client: Client) {
    while let Err(error) = client.call(START, "report", ()).await {
        eprintln!("cannot start the job yet: {error}");
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

async fn slow(State(client): State<Client>) -> Result<(), Error> {
    println!("a slow request has begun");
    tokio::time::sleep(Duration::from_secs(4)).await;
    client.call(START, "report", ()).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let listener = tokio::net::TcpListener::bind((var("HOST")?, var("PORT")?.parse()?)).await?;
    let database = leasehold_objects::connect_from_env().await?;
    let shards = leasehold_shards::join_from_env().start(()).await?;
    let store = database.start(&shards).await?;
    let routes = Router::new().route("/slow", post(slow)).with_state(store.client());
    let routes = routes.layer(store.layer()).layer(shards.layer());
    if let Ok(seconds) = var("APP_LOADS_S") {
        std::thread::sleep(Duration::from_secs(seconds.parse()?));
    }
    if let Ok(seconds) = var("APP_AWAITS_CALL_S") {
        store.client().call(START, "report", ()).timeout(Duration::from_secs(seconds.parse()?)).await?;
    }

    store.serve(Methods::new().method(TICK, tick).method(START, start))?;
    tokio::spawn(start_job(store.client()));
    Ok(shards.serve_until_signal(listener, routes).await?)
}
