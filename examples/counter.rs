//! Counts the visits of each name, and keeps the counts through a crash.
//!
//! Run it with `shard-manager dev --key 'path:/{key}' -- counter`, with `up`, or as `counter MANAGERS ADDRESS sqlite:visits.db`.

use axum::extract::{Path, State};
use leasehold_objects::{Error, Objects, connect, connect_from_env};
use leasehold_shards::{join, join_from_env};
use std::env::{args, var};
use tokio::net::TcpListener;

async fn visit(State(counters): State<Objects<u64>>, Path(name): Path<String>) -> Result<String, Error> {
    let turn = counters.open(&name, async |visits| {
        visits.state += 1;
        Ok(format!("visit {} of {name}\n", visits.state))
    });
    turn.await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (cluster, database, listener) = match &args().skip(1).collect::<Vec<_>>()[..] {
        [] => (
            join_from_env(),
            connect_from_env().await?,
            TcpListener::bind((var("HOST")?, var("PORT")?.parse()?)).await?,
        ),
        [managers, address, store] => {
            let identity = std::env::temp_dir().join(format!("counter-{address}.identity"));
            let cluster = join(managers).address(address).identity_file(identity);
            (cluster, connect(store).await?, TcpListener::bind(address).await?)
        }
        _ => return Err("usage: counter [MANAGERS ADDRESS STORE]".into()),
    };

    let shards = cluster.service("counter").start(()).await?;
    let counters = database.start(&shards).await?.objects("visits")?;
    let routes = axum::Router::new().route("/{name}", axum::routing::get(visit));
    Ok(shards.serve_until_signal(listener, routes.layer(shards.layer()).with_state(counters)).await?)
}
