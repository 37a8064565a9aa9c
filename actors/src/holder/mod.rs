//! An executor's side of its lease: the `LeaseHolder` actor, and the [`host::ShardHost`] that works on the shards.

mod change_log;
pub mod host;
pub mod lease_holder;
pub mod lease_metrics;
pub mod message;
pub mod meter;
pub mod tunnel;
