//! How callers reach the owner of a shard: the [`router`], the gateway's [`http`] routes in front of it, and its [`tunnels`].

pub mod compat;
pub mod cores;
pub mod cors;
pub mod early_answer;
pub mod forward;
pub mod http;
pub mod lookup;
mod presence;
pub mod problem;
mod reachability;
pub mod reservations;
pub mod retry;
pub mod router;
#[cfg(test)]
mod tests;
pub mod tunnels;

pub use reachability::probe_service;
