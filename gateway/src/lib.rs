//! How callers reach the owner of a shard: the [`router`], the gateway's [`http`] routes in front of it, and its [`tunnels`].
//!
//! Without the feature `server` it has only what a caller needs: the router, the [`retry`] policy and the [`direct`] way.

// Parts of those serve only the gateway.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

#[cfg(feature = "server")]
pub mod compat;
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

pub use reachability::probe_service;
