//! `shard-manager`: decides which executor owns which shard.

use std::process::ExitCode;

/// The gateway of a unit spends much of its time allocating, on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    leasehold::programs::manager()
}
