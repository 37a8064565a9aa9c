//! The crate's tests. Those that need the `shard-manager` binary are in `tests/process/library.rs`.

mod calls;
mod cases;
mod joining;
mod packaging;
mod recipes;
mod service;
mod world;
