//! The manager's and the holder's actors: each turns messages into events of the pure core and performs its effects.

pub mod clock;
pub mod expiry;
pub mod extension;
pub mod holder;
pub mod identity_file;
pub mod labels;
pub mod lease_key;
#[cfg(feature = "manager")]
pub mod manager;
pub mod quotas;
pub mod shard_log;
pub mod stopwatch;
pub mod succession;
pub mod supervision;
pub mod throttle;
