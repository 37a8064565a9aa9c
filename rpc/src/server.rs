//! The gRPC servers. Each serves an implementation of one of this crate's traits, with `grpc.health.v1` and reflection.
//!
//! A server runs on a listener, or in a simulated network on a stream of connections, until `shutdown` resolves. Then
//! it stops accepting, ends its watches, lets calls finish for at most [`Limits::grace`], and cuts what is left.
//! Dropping the serving future cuts everything at once.

mod access;
mod admission;
mod agent;
mod connections;
mod executor;
mod health;
mod large_answer;
mod log_budget;
mod manager;
mod membership;
mod quota;
mod reflection;
mod relay;
mod run;
mod services;
mod undecodable;
mod whole_tables;

pub use access::{Accepted, Access, GatewayListeners, Peer, Requester};
pub use agent::AgentServer;
pub use executor::ExecutorServer;
pub use health::Health;
pub use log_budget::LogBudget;
pub use manager::ManagerServer;
pub use relay::RelayedCall;

use std::time::Duration;

/// A server's limits. A call beyond its limit is refused with `OVERLOADED`. A connection beyond the limit is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Connections open at once: 4,096 by default.
    pub connections: u32,
    /// HTTP/2 streams open at once on one connection: 4,096 by default. Keep it at least as high as `calls`. Otherwise
    /// a client queues the calls that get no stream, and reports the server as unreachable when they time out.
    pub streams_per_connection: u32,
    /// Calls being handled at once, not counting renewals and watches: 4,096 by default.
    pub calls: u32,
    /// Renewals being handled at once: 16,384 by default. They have a bound of their own, so that other
    /// calls cannot keep them out.
    pub renewals: u32,
    /// Watches of the routing table that are open at once: 4,096 by default, which matches the default of
    /// `connections`.
    pub watches: u32,
    /// The longest time that an invocation may run, also if its caller names no timeout: 60 s by default.
    pub invocation: Duration,
    /// How long calls may go on after shutdown was asked for: 5 s by default.
    pub grace: Duration,
    /// How often a connection is checked by an HTTP/2 ping: 5 s by default.
    pub keepalive_interval: Duration,
    /// How long the ping's answer may take before the connection is closed: 5 s by default. A peer that never begins
    /// to speak HTTP/2 is closed after this time plus `keepalive_interval`.
    pub keepalive_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 4096,
            streams_per_connection: 4096,
            calls: 4096,
            renewals: 16_384,
            watches: 4096,
            invocation: Duration::from_secs(60),
            grace: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(5),
            keepalive_timeout: Duration::from_secs(5),
        }
    }
}

/// Why serving ended before it was asked to.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The descriptors of our own services are not acceptable: a bug in this build.
    #[error("reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The transport gave up.
    #[error("serving: {0}")]
    Transport(#[from] tonic::transport::Error),
    /// The listener has closed, although no shutdown was asked for.
    #[error("nothing can connect any more: the listener is closed")]
    ListenerDead,
}
