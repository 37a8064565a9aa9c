//! Tasks, beyond what the contract can say: Rust's own API, and several processes.

mod api;
mod outputs;
mod processes;
mod waits;
