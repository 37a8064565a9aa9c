//! `shard-executor`: holds shards by lease, runs the agents on them, routes calls to whoever does.

use std::process::ExitCode;

/// A gateway spends much of its time allocating, on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    leasehold::programs::executor()
}
