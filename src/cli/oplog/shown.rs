//! What `oplog check` and `oplog stats` both print: their progress on standard error, and the counts of a store.

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use leasehold_persistence::oplog::audit::{Report, Usage};
use serde::Serialize;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// How often a line of progress is written if there is no progress bar.
const PACE: Duration = Duration::from_secs(2);

/// Shows progress: as a bar on a terminal, and elsewhere as a line now and then.
pub(super) struct Progress {
    bar: Option<ProgressBar>,
    total: u64,
    told: Instant,
}

impl Progress {
    /// Starts to show the progress through about `total` oplogs.
    pub fn start(total: u64) -> Self {
        let bar = io::stderr().is_terminal().then(|| {
            let looks = "{bar:40} {human_pos}/{human_len} oplogs  {per_sec}  {eta} left  {msg}";
            let style = ProgressStyle::with_template(looks).unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(total).with_style(style)
        });
        Self { bar, total, told: Instant::now() }
    }

    /// Shows how far `report` has come.
    pub fn show(&mut self, report: &Report) {
        if let Some(bar) = &self.bar {
            bar.set_position(report.seen());
            if report.found > 0 {
                bar.set_message(format!("{} findings", report.found));
            }
        } else if self.told.elapsed() >= PACE {
            self.told = Instant::now();
            let seen = report.seen();
            let entries = report.total.entries;
            let line = format!("{seen} of {} oplogs, {entries} entries, {} findings", self.total, report.found);
            // The write fails only if nobody reads standard error.
            drop(writeln!(io::stderr(), "{line}"));
        }
    }

    /// Takes the bar away.
    pub fn end(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }
}

/// The counts of some oplogs, as `--json` prints them.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Counted {
    oplogs: u64,
    running: u64,
    deleted: u64,
    entries: u64,
    snapshots: u64,
    bytes: u64,
    /// How many of the entries are archived. The next two fields describe the chunks that hold them.
    archived: u64,
    chunks: u64,
    chunk_bytes: u64,
}

impl From<&Usage> for Counted {
    fn from(usage: &Usage) -> Self {
        let Usage { oplogs, running, deleted, entries, snapshots, bytes, archived, chunks, stored } = *usage;
        Self { oplogs, running, deleted, entries, snapshots, bytes, archived, chunks, chunk_bytes: stored }
    }
}

pub(super) const HEADS: [&str; 7] = ["oplogs", "running", "deleted", "entries", "archived", "snapshots", "bytes"];

/// The columns of [`HEADS`].
pub(super) fn columns(usage: &Usage) -> [String; 7] {
    let counts = [usage.oplogs, usage.running, usage.deleted, usage.entries, usage.archived, usage.snapshots];
    let [oplogs, running, deleted, entries, archived, snapshots] = counts.map(|count| count.to_string());
    [oplogs, running, deleted, entries, archived, snapshots, HumanBytes(usage.bytes).to_string()]
}
