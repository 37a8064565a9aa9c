//! Stores behind small traits: [`ClusterStore`] for the manager, [`OplogStore`] for executors, and
//! [`objects::ObjectStore`] for services.
//!
//! A database row never leaves this crate. Nothing here decides: a store applies a write under its
//! condition, refuses it, or says that it does not know.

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
#[cfg(feature = "tls")]
pub mod tls;
pub mod url;
mod warning;

pub use cluster::{ClusterStore, StateStore};
pub use election::Elections;
pub use oplog::OplogStore;
pub use url::StoreUrl;
