//! The clients and servers of Leasehold's gRPC protocol, `leasehold.v1`.
//!
//! No generated protobuf type leaves this crate. Its traits take and return the types of `leasehold_model`.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`manager`], [`api`], [`invoker`] | the services as traits over plain values |
//! | [`channel`], [`client`] | dial a peer and call it; nothing is retried here |
//! | [`batching`] | calls to one executor that share a gRPC call |
//! | [`managers`] | one client for several managers, which finds their leader |
//! | [`middleware`] | the headers that a gateway and a service's middleware exchange |
//! | [`probe`] | finds out what listens at an address that did not answer as expected |
//! | [`routing`] | routing updates: shared by a server's watchers, and turned into tables by a client |
//! | [`security`] | TLS, tokens, and who may call each route |
//! | `server` | serve something that implements the traits, with health and reflection (feature `server`) |
//! | [`status`] | converts refusals to gRPC statuses and back |
//! | [`tunnel`] | both ends of the connections that executors open to gateways |
//! | [`bounds`] | what a message may carry at most |
//!
//! Decoding never panics. A value that is absent or out of range is refused with the path of its field.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports, reason = "a client uses half of each codec"))]

pub mod api;
#[cfg(feature = "baseline")]
pub mod baseline;
pub mod batching;
pub mod blocking;
pub mod bounds;
pub mod channel;
pub mod client;
mod codec;
mod decode;
mod encode;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod greeting;
mod guard;
pub mod http1;
pub mod invoker;
pub mod manager;
pub mod managers;
pub mod middleware;
pub mod platform;
pub mod probe;
pub mod problem;
pub mod request_key;
pub mod routing;
pub mod security;
#[cfg(feature = "server")]
pub mod server;
pub mod status;
pub mod tunnel;
pub mod websocket;
mod wire;
pub mod witness;

#[cfg(test)]
mod tests;

/// The descriptors of package `leasehold.v1` as an encoded `google.protobuf.FileDescriptorSet`.
#[cfg(feature = "server")]
pub const DESCRIPTORS: &[u8] = include_bytes!("wire/leasehold.v1.binpb");
