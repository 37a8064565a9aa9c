//! The crate's tests. Those that need the `shard-manager` binary are in `tests/process/library.rs`.

mod calls;
mod cases;
mod joining;
mod long_work;
mod moves;
mod packaging;
mod placing;
mod recipes;
mod service;
mod world;
