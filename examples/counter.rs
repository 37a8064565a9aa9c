//! Counts the visits of each name, and keeps the counts through a crash. Usage: `counter MANAGERS ADDRESS sqlite:visits.db`.

use axum::extract::{Path, State};
use leasehold_objects::{Error, Objects};
use tokio::signal::{ctrl_c, unix::SignalKind, unix::signal};

async fn visit(State(counters): State<Objects<u64>>, Path(name): Path<String>) -> Result<String, Error> {
    let turn = counters.open(&name, async |visits| {
        visits.state += 1;
        Ok(format!("visit {} of {name}\n", visits.state))
    });
    turn.await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, managers, address, store] = &arguments[..] else {
        return Err("usage: counter MANAGERS ADDRESS STORE".into());
    };
    let listener = tokio::net::TcpListener::bind(address).await?;
    let database = leasehold_objects::connect(store).await?;
    let shards = leasehold_shards::join(managers).address(address).start(()).await?;
    let counters = database.start(&shards).await?.objects("visits")?;
    let routes = axum::Router::new().route("/{name}", axum::routing::get(visit));
    tokio::spawn(axum::serve(listener, routes.layer(shards.layer()).with_state(counters)).into_future());
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
    };
    Ok(shards.run_until(stop).await?)
}
