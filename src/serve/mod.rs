//! Assembles managers, executors and gateways from their configuration, and runs them inside the current process.
//!
//! The two binaries, `shard-manager up` and `shard-manager dev` all start their parts through this module.

pub(crate) mod archive;
pub(crate) mod certificate;
pub(crate) mod election_store;
pub mod executor;
pub(crate) mod gateway;
mod join_tokens;
mod leader_listener;
mod leader_release;
pub mod manager;
mod proven_witnesses;
pub mod replica;
mod servers;
mod timeline_file;
mod uplink;

use crate::cli::{Exit, Failure};
use crate::http;
use leasehold_config::StorageUrl;
use leasehold_model::security::SecuritySettings;
use leasehold_persistence::StoreUrl;
use leasehold_rpc::security::Security;
use leasehold_rpc::server::Limits;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;

/// How long calls under way may take to end when a process stops.
pub const GRACE: Duration = Duration::from_secs(2);

/// Converts a configured URL to the type that the stores take. `ca_file` applies only to a `rediss:` server.
pub(crate) fn store_url(url: &StorageUrl, ca_file: Option<&Path>) -> StoreUrl {
    match url {
        StorageUrl::Memory => StoreUrl::Memory,
        StorageUrl::Sqlite(path) => StoreUrl::Sqlite(path.clone()),
        StorageUrl::Postgres(url) => StoreUrl::Postgres(url.clone()),
        StorageUrl::Redis(url) => StoreUrl::Redis { url: url.clone(), ca_file: ca_file.map(Path::to_owned) },
        StorageUrl::Etcd(endpoints) => StoreUrl::Etcd(endpoints.clone()),
    }
}

/// Reads certificates and tokens, and logs what is unsafe about their files.
///
/// # Errors
/// Exit code 78, naming the key.
pub(crate) fn load_security(settings: &SecuritySettings) -> Result<Security, Failure> {
    let security = Security::load(settings)?;
    for warning in security.warnings() {
        tracing::warn!("{warning}");
    }
    Ok(security)
}

/// Runs `work` on a worker thread, so that the main thread still handles signals if a file system hangs.
pub(crate) async fn on_worker_thread<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Failure> {
    tokio::spawn(work).await.map_err(|error| Failure::new(Exit::Failed, format!("the start was cut short: {error}")))
}

/// Binds `address`, and returns the listener with its actual address. `what` names the setting in an error.
pub(crate) async fn bind(what: &str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    let failure = |error: std::io::Error| Failure::new(Exit::Failed, error.to_string());
    let listener = http::bind(what, address).await.map_err(failure)?;
    let bound = listener.local_addr().map_err(failure)?;
    Ok((listener, bound))
}

/// The configured bounds of a gRPC listener.
pub(crate) fn limits(of: &leasehold_config::Limits) -> Limits {
    let defaults = Limits::default();
    Limits {
        connections: of.connections,
        calls: of.calls,
        watches: of.connections,
        renewals: of.connections.max(defaults.renewals),
        // Many executors may share one connection. Each needs three streams: one for its shard sets, one to watch the
        // routing table, and one for a renewal.
        streams_per_connection: of.connections.saturating_mul(3).max(of.calls).max(1024),
        grace: GRACE,
        ..defaults
    }
}
