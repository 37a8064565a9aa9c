//! Counts visits in `open` blocks. Run it with `shard-manager dev --key 'path:/{key}' -- visits-up`, or with `up`.
//!
//! `GET /alice?sleep_ms=500` waits within its turn, as a slow call would.

use axum::extract::{Path, Query, State};
use axum::{Json, Router, routing::get};
use leasehold_objects::{Error, Objects, Service, ServiceError};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Deserialize)]
struct Options {
    #[serde(default)]
    sleep_ms: u64,
}

async fn visit(
    State(visits): State<Objects<u64>>,
    Path(name): Path<String>,
    Query(options): Query<Options>,
) -> Result<Json<Value>, Error> {
    let count = visits.open(&name, async |count| {
        count.state += 1;
        tokio::time::sleep(Duration::from_millis(options.sleep_ms)).await;
        Ok::<_, Error>(count.state)
    });
    Ok(Json(json!({ "visits": count.await?, "pid": std::process::id() })))
}

#[tokio::main]
async fn main() -> Result<(), ServiceError> {
    let service = Service::new("visits-up").start().await?;
    let visits = service.store().objects("visits")?;
    service.serve(Router::new().route("/{name}", get(visit)).with_state(visits)).await
}
