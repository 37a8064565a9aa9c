//! The `main` of each binary. It is not a public API.
//!
//! An async function is compiled in each crate that polls it. If the binaries ran the commands themselves, each would compile
//! most of the workspace again.

use crate::cli::{self, abort_on_unsupervised_panic, keep_private};
use crate::runtime;
use std::process::ExitCode;

/// `shard-manager`.
#[must_use]
pub fn manager() -> ExitCode {
    abort_on_unsupervised_panic("shard-manager");
    keep_private();
    match cli::parse::<cli::manager::Cli>() {
        Ok(command) => runtime::run(cli::manager::run(command)),
        Err(code) => code,
    }
}

/// `shard-executor`.
#[must_use]
pub fn executor() -> ExitCode {
    abort_on_unsupervised_panic("shard-executor");
    keep_private();
    match cli::parse::<cli::executor::Cli>() {
        Ok(command) => runtime::run(cli::executor::run(command)),
        Err(code) => code,
    }
}
