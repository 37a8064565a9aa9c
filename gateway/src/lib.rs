//! How callers reach the owner of a shard: the [`router`], and the gateway's [`http`] routes in front of it.

pub mod http;
pub mod lookup;
mod presence;
pub mod problem;
pub mod router;
#[cfg(test)]
mod tests;
