//! Stores behind small traits: [`StateStore`] for the manager, [`OplogStore`] for executors, and
//! [`objects::ObjectStore`] for services.
//!
//! A database row never leaves this crate. A store makes no decisions of its own: it applies a write if the write's
//! condition holds, refuses it, or reports that the outcome is unknown.

pub mod cause;
pub mod cluster;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod election;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod migrations;
pub mod objects;
pub mod oplog;
#[cfg(feature = "postgres")]
mod postgres;
pub mod queue;
pub mod silence;
#[cfg(feature = "tls")]
pub mod tls;
pub mod url;
mod warning;

pub use cluster::StateStore;
pub use election::Elections;
pub use oplog::OplogStore;
pub use url::StoreUrl;
