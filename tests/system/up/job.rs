//! job.py in Rust. It has one thread, so a load silences it. `POST /slow` makes a call after four seconds.

use axum::{Router, extract::State, routing::post};
use leasehold_objects::{Client, Effects, Error, MethodResult, Service, ServiceError, Timer, object};
use serde::{Deserialize, Serialize};
use std::env::var;
use std::time::{Duration, UNIX_EPOCH};

#[derive(Default, Serialize, Deserialize)]
struct Job(bool); // whether it has been started

#[object]
impl Job {
    #[method]
    fn tick(&self, turn: &mut Effects<Self>) -> MethodResult {
        let due = turn.due().unwrap_or(turn.now());
        println!("the report for {}", due.duration_since(UNIX_EPOCH)?.as_secs_f64());
        Ok(turn.timer(Timer::at(due + Duration::from_secs(5)).name("tick")).to_self().tick()?)
    }

    #[method]
    fn start(&mut self, turn: &mut Effects<Self>) -> MethodResult {
        if !self.0 {
            self.0 = true;
            turn.timer(Timer::now().name("tick")).to_self().tick()?;
        }
        Ok(())
    }
}

async fn start_job(client: Client) {
    while let Err(error) = client.to::<Job>("report").start().await {
        eprintln!("cannot start the job yet: {error}");
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

async fn slow(State(client): State<Client>) -> Result<(), Error> {
    println!("a slow request has begun");
    tokio::time::sleep(Duration::from_secs(4)).await;
    client.to::<Job>("report").start().await
}

/// The seconds in the environment variable `name`, if it is set.
fn duration_in(name: &str) -> Option<Duration> {
    let seconds = var(name).ok()?.parse().expect("the test gives whole seconds");
    Some(Duration::from_secs(seconds))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ServiceError> {
    let service = Service::new("job").object::<Job>().start().await?;
    let routes = Router::new().route("/slow", post(slow)).with_state(service.client());

    if let Some(load) = duration_in("APP_LOADS_S") {
        std::thread::sleep(load);
    }
    if let Some(timeout) = duration_in("APP_AWAITS_CALL_S") {
        service.client().to::<Job>("report").start().timeout(timeout).await?;
    }

    tokio::spawn(start_job(service.client()));
    service.serve(routes).await
}
