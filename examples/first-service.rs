//! The manual's first service. Run it with `shard-manager dev -- first-service`, or with `up`.

use axum::extract::{Path, State};
use axum::{Json, Router, routing::get};
use leasehold_objects::{Client, Error, Service, ServiceError, object};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Visits(u64);

#[object]
impl Visits {
    #[method]
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

async fn visit(State(client): State<Client>, Path(name): Path<String>) -> Result<Json<u64>, Error> {
    client.to::<Visits>(&name).add().await.map(Json)
}

#[tokio::main]
async fn main() -> Result<(), ServiceError> {
    let routes = Router::new().route("/{name}", get(visit));
    Service::new("visits").object::<Visits>().serve(|client| routes.with_state(client)).await
}
