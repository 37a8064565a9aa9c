//! The smallest service that holds shards: it counts visits in memory. Usage: `visits MANAGERS ADDRESS`.

use leasehold_shards::{Entry, Handler, Lease, Lost, Refusal};
use std::sync::atomic::{AtomicU64, Ordering};

struct Visits;

impl Handler for Visits {
    type State = AtomicU64;

    async fn on_assigned(&self, lease: &Lease) -> Result<AtomicU64, Refusal> {
        println!("got {lease}");
        Ok(AtomicU64::new(0))
    }

    async fn on_revoked(&self, lease: &Lease, visits: AtomicU64) {
        println!("handed over {lease} after {} visits", visits.into_inner());
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        println!("lost {lease}: {why}");
    }
}

async fn visit(visits: Entry<AtomicU64>) -> String {
    format!("visit {} to {}\n", visits.fetch_add(1, Ordering::Relaxed) + 1, visits.lease())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, managers, address] = &arguments[..] else { return Err("usage: visits MANAGERS ADDRESS".into()) };
    let listener = tokio::net::TcpListener::bind(address).await?;
    let shards = leasehold_shards::join(managers).address(address).start(Visits).await?;
    let routes = axum::Router::new().route("/{key}", axum::routing::get(visit));
    Ok(shards.serve_until_signal(listener, routes.layer(shards.layer().key_from("path:/{key}")?)).await?)
}
