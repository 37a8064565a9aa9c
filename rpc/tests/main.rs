//! Clients and servers over loopback, and the wire format. One binary, so that it is linked once.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

mod loopback;
mod managers;
mod support;
mod tunnels;
mod wire_stability;
