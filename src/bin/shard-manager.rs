//! `shard-manager`: decides which executor owns which shard.

use std::process::ExitCode;

/// Replaces the system allocator, because the gateway inside `up` spends much of its time allocating, on several
/// threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    leasehold::programs::manager()
}
