//! Hold shards in your own Rust service.
//!
//! A `shard-manager` decides which process owns which shard. This crate joins its cluster, keeps the lease on a thread
//! of its own, and calls your [`Handler`] when a shard comes or goes. It runs in any tokio program.
//!
//! ```no_run
//! use leasehold_shards::{Handler, Lease, Lost, Refusal};
//! use std::sync::atomic::{AtomicU64, Ordering};
//! use tokio::signal::{ctrl_c, unix::SignalKind, unix::signal};
//!
//! struct Visits;
//!
//! impl Handler for Visits {
//!     type State = AtomicU64;
//!
//!     async fn on_assigned(&self, _: &Lease) -> Result<AtomicU64, Refusal> {
//!         Ok(AtomicU64::new(0))
//!     }
//!
//!     async fn on_lost(&self, lease: &Lease, why: Lost) {
//!         eprintln!("lost {lease}: {why}");
//!     }
//! }
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let shards = leasehold_shards::join("m1:7470,m2:7470").address("10.0.0.7:8080").start(Visits).await?;
//! match shards.enter("tenant-42") {
//!     Ok(visits) => println!("{} earlier visits", visits.fetch_add(1, Ordering::Relaxed)),
//!     Err(not_mine) => println!("ask {:?}", not_mine.owner()),
//! }
//! let mut terminate = signal(SignalKind::terminate())?;
//! shards.run_until(async { tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} } }).await?;
//! # Ok(()) }
//! ```
//!
//! | To | Use |
//! | --- | --- |
//! | join a cluster | [`join_from_env`], [`join`], [`Builder`] |
//! | load, flush and drop a shard's state | [`Handler`] |
//! | load a shard before it moves here | [`Handler::on_prepare`], [`Handler::on_promoted`] |
//! | let a rollout wait | [`Shards::settled`] |
//! | serve HTTP with axum, hyper or tower | [`Shards::layer`], [`ShardLayer`] |
//! | run a server, and stop it in order | [`Shards::serve_until_signal`] |
//! | invent an id that is served here | [`Shards::new_key`] |
//! | serve a call, or redirect it | [`Shards::enter`], [`Entry`], [`NotMine`] |
//! | serve without an open port | [`join_via`], [`Builder::start_tunnelled`] |
//! | store state for each key, without fencing code | the crate `leasehold-objects` |
//! | fence writes | [`Lease`] |
//! | run connections and background loops | [`Lease::spawn`], [`Lease::ending`] |
//! | let another process work on a shard | [`Lease::delegate`] |
//! | give one shard back | [`Lease::give_back`] |
//! | share a limit with other processes | [`Shards::quotas`], [`Reservation`] |
//! | test a handler without a manager | [`testkit`] |
//!
//! A process can be paused between any check and its write. Only your storage can refuse that write: make it check
//! [`Lease::epoch`], as `docs/ownership/handlers.md` shows.

mod assignment;
mod builder;
mod delegation;
mod error;
mod extension;
mod handler;
mod heartbeats;
mod holder;
mod host;
mod isolate;
mod layer;
mod lease;
mod member;
mod metrics;
mod new_key;
mod not_mine;
mod port;
mod preparing;
mod presence;
mod reporting;
mod request_body;
mod routing;
mod scope;
mod server;
mod shards;
mod slots;
mod strays;
mod table_copy;
mod tasks;
pub mod testkit;
mod tunnel;
mod unit;

#[cfg(test)]
mod tests;

pub use builder::{Builder, join, join_from_env, join_via};
pub use delegation::Delegation;
pub use error::Error;
pub use handler::{Handler, Lost, OrRefuse, Refusal};
pub use layer::{ResponseBody, ShardLayer, ShardService};
pub use lease::{Lease, Over, WriteError};
pub use leasehold_actors::quotas::{QuotaError, Quotas, Reservation};
pub use not_mine::{NotMine, Owner};
pub use request_body::RequestBody;
pub use shards::Shards;
pub use slots::Entry;

/// Locks a mutex whose value stays valid when a thread panics.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
