//! The holder's side of a lease: the `LeaseHolder` actor and the [`host::ShardHost`] that it serves.

mod change_log;
pub mod host;
pub mod lease_holder;
pub mod lease_metrics;
pub mod message;
pub mod meter;
pub mod tunnel;
