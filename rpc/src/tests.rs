//! What needs the generated types: decoding, round trips, golden bytes, peers that misbehave.

mod batching;
mod golden;
mod hostile;
mod make;
mod membership;
mod other_clients;
mod properties;
mod quota;
mod rogue;
mod routing;
pub(crate) mod samples;
