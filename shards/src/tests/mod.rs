//! The crate's tests. Those that need the `shard-manager` binary are in `tests/process/library.rs`.

mod calls;
mod cases;
mod joining;
mod long_work;
mod packaging;
mod recipes;
mod service;
mod world;
