//! `shard-executor`: holds shards by lease, runs the agents on them, routes calls to whoever does.

use leasehold::cli::{self, abort_on_panic, keep_private};
use leasehold::runtime;
use std::process::ExitCode;

/// A gateway spends much of its time allocating, on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    abort_on_panic("shard-executor");
    keep_private();
    match cli::parse::<cli::executor::Cli>() {
        Ok(command) => runtime::run(cli::executor::run(command)),
        Err(code) => code,
    }
}
