//! Leasehold decides which process owns which shard. It uses renewable leases with fencing epochs, so that ownership
//! stays safe when a process is paused, partitioned or faulty.
//!
//! This crate builds two binaries. `shard-manager` assigns the shards. `shard-executor` holds shards and runs agents on
//! them, or routes calls to their owners. A Rust service can use the parts:
//!
//! | module | for |
//! | --- | --- |
//! | [`agents`] | agent types: the trait, and the ones that the binary ships |
//! | [`bridge`] | agents whose behaviour is an application in any language |
//! | [`serve`] | running a manager or an executor inside another process |
//! | [`certificates`] | making certificates for TLS |
//! | [`dev`] | a whole cluster in one process |
//! | `testkit` | testing a backend of your own (feature `testkit`) |
//! | [`cli`], [`runtime`] | what the two binaries share |
//!
//! These modules are the public API, as `api/` lists it. [`page`] is public only for our benchmark, and may change.
//!
//! The protocol itself is in `leasehold_model`. `docs/internals/architecture.md` shows how the crates fit together.

pub mod certificates;
pub mod cli;
pub mod dev;
mod http;
mod log_queue;
mod open_files;
mod operator;
pub mod page;
#[doc(hidden)]
pub mod programs;
pub mod runtime;
pub mod serve;
#[cfg(feature = "testkit")]
pub mod testkit;
mod unit;
mod up;

#[doc(inline)]
pub use leasehold_agents::{bridge, types as agents};

/// The release, and the hash of the sources from `build.rs`.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("LEASEHOLD_BUILD"));
