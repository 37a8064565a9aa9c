//! Counts the visits of each name, and keeps the counts through a crash.
//!
//! Run it with `shard-manager dev --key 'path:/{key}' -- counter`, with `up`, or as `counter MANAGERS ADDRESS sqlite:visits.db`.

use axum::extract::{Path, State};
use leasehold_objects::{Error, Objects, Service, ServiceError, connect};

async fn visit(State(counters): State<Objects<u64>>, Path(name): Path<String>) -> Result<String, Error> {
    let turn = counters.open(&name, async |visits| {
        visits.state += 1;
        Ok(format!("visit {} of {name}\n", visits.state))
    });
    turn.await
}

/// Without arguments, `up` or `dev` says where the cluster and the database are.
fn service() -> Result<Service, Error> {
    let service = Service::new("counter");
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => Ok(service),
        [managers, address, store] => {
            let cluster = leasehold_shards::join(managers).address(address);
            Ok(service.cluster(cluster).database(connect(store)).listen(address))
        }
        _ => Err(Error::InvalidField("usage: counter [MANAGERS ADDRESS STORE]".to_owned())),
    }
}

#[tokio::main]
async fn main() -> Result<(), ServiceError> {
    let service = service()?.start().await?;
    let counters = service.store().objects("visits")?;
    let routes = axum::Router::new().route("/{name}", axum::routing::get(visit));
    service.serve(routes.with_state(counters)).await
}
