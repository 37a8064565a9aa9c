//! `shard-manager objects export`, `import` and `restore`: whole objects as JSON lines, and the way back.
//!
//! ```text
//! export    database ─▶ export ─▶ lines
//! import    lines ─▶ check ─▶ plan ─▶ (the operator agrees) ─▶ apply ─▶ owners
//! restore   a copy of the database ─▶ export ─▶ lines ─▶ as import
//! ```
//!
//! Each step streams, and passes its result on in a temporary file, so memory does not grow with the objects. Nothing is
//! changed before `apply`.

mod apply;
mod check;
mod digest;
mod duplicates;
pub(super) mod export;
pub(super) mod import;
mod lines;
mod plan;
mod reader;
mod report;
pub(super) mod restore;
mod selection;

use super::tell;
use super::walk::PROGRESS_EVERY;
use crate::cli::{Exit, Failure};
use crate::operator::text::quoted;
use leasehold_objects_storage::ObjectId;
use std::io;
use std::time::Instant;

/// The name of a file that stands for standard input or output.
const STANDARD: &str = "-";

fn name(id: &ObjectId) -> String {
    format!("{} {}", id.kind, quoted(&id.key))
}

fn temporary_failed(error: io::Error) -> Failure {
    let folder = std::env::temp_dir();
    let why = format!("a temporary file in {}: {error}; set TMPDIR to a folder with more room", folder.display());
    Failure::new(Exit::Failed, why)
}

/// Shows how far a step has come, every few seconds.
struct Progress {
    what: &'static str,
    count: u64,
    shown_at: Instant,
}

impl Progress {
    fn new(what: &'static str) -> Self {
        Self { what, count: 0, shown_at: Instant::now() }
    }

    fn advance(&mut self) {
        self.count += 1;
        if self.shown_at.elapsed() >= PROGRESS_EVERY {
            self.shown_at = Instant::now();
            tell(&format!("{} {}", self.count, self.what));
        }
    }
}
