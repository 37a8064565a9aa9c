//! Whole processes: what a configuration becomes. The binaries and `shard-manager dev` are made of these.

pub(crate) mod archive;
pub(crate) mod certificate;
mod door;
pub(crate) mod election_store;
pub mod executor;
pub(crate) mod gateway;
mod join_tokens;
pub mod manager;
mod proven_witnesses;
pub mod replica;
mod servers;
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

/// The same place, in the stores' words. `ca_file` is of a server in `rediss:`.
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

/// Does `work` on a worker thread: a file system that hangs in it keeps no signal from being heard.
pub(crate) async fn aside<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T, Failure> {
    tokio::spawn(work).await.map_err(|error| Failure::new(Exit::Failed, format!("the start was cut short: {error}")))
}

/// A listener and where it is.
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
        // Hosts may share a connection. Each has a stream of shard sets, a watch and a renewal.
        streams_per_connection: of.connections.saturating_mul(3).max(of.calls).max(1024),
        grace: GRACE,
        ..defaults
    }
}
