//! `shard-executor`: holds shards by lease and runs the agents on them, or routes calls to their owners.

use std::process::ExitCode;

/// Replaces the system allocator, because a gateway spends much of its time allocating, on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    leasehold::programs::executor()
}
