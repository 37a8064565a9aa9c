//! The actors of a manager and of a process that holds a lease.
//!
//! Decisions are made in `leasehold-model`, which does no I/O. An actor turns each message into an event for that core,
//! and performs the effects that the core returns.

pub mod clock;
pub mod expiry;
pub mod extension;
pub mod holder;
pub mod identity_file;
pub mod identity_folder;
pub mod labels;
pub mod lease_key;
#[cfg(feature = "manager")]
pub mod manager;
pub mod quotas;
pub mod shard_log;
pub mod stopwatch;
pub mod succession;
pub mod supervision;
pub mod temporary;
pub mod throttle;
