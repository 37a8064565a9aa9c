//! The layer as a user sees it, with axum and hyper, on the testkit and paused time.
#![allow(clippy::unwrap_used, missing_docs, reason = "a test reads better so")]

mod keys;
mod kit;
mod members;
mod refusals;
mod server;
mod streams;
mod vectors;
mod websockets;
