//! How callers reach the owner of a shard.
//!
//! The [`router`] keeps a copy of the routing table, and sends each call to the owner that the table names. A gateway
//! puts its [`http`] routes in front of the router, and holds [`tunnels`] for executors that nobody can dial.
//!
//! Without the feature `server`, the crate has only what a calling process needs: the router, the [`retry`] policy,
//! and [`direct`] requests to an owner.

// The modules that are always built have some items that only the `server` modules use.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

pub mod cores;
#[cfg(feature = "server")]
pub mod cors;
pub mod direct;
#[cfg(feature = "server")]
pub mod early_answer;
#[cfg(feature = "server")]
pub mod forward;
#[cfg(feature = "server")]
pub mod http;
#[cfg(feature = "server")]
pub mod lookup;
#[cfg(test)]
#[path = "../../tests/parts.rs"]
mod parts;
#[cfg(feature = "server")]
mod presence;
#[cfg(feature = "server")]
pub mod problem;
mod reachability;
#[cfg(feature = "server")]
pub mod reservations;
pub mod retry;
pub mod router;
#[cfg(test)]
mod tests;
#[cfg(feature = "server")]
pub mod tunnels;

pub use reachability::{UnitLinks, probe_connection, probe_service};
