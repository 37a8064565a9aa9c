//! How many entries a replay asks for at a time: as many as a call of the store has time for, and memory room.

use leasehold_persistence::oplog::Entry;

/// What a page may come to, as far as the one before it can tell: 8 MiB.
const TARGET_BYTES: usize = 8 << 20;

/// By how much a page may be greater than the one before, and smaller than one that did not come.
const STEP: u32 = 8;

/// See the module.
pub(super) struct Paging {
    most: u32,
    size: u32,
}

impl Paging {
    /// Pages of at most `most` entries, of which the first has as many.
    pub(super) fn new(most: u32) -> Self {
        Self { most, size: most }
    }

    /// Entries in the next page.
    pub(super) fn size(&self) -> u32 {
        self.size
    }

    /// A page was read.
    pub(super) fn read(&mut self, entries: &[Entry]) {
        let Some(mean) = entries.iter().map(|entry| entry.entry.body.len()).sum::<usize>().checked_div(entries.len())
        else {
            return;
        };
        let fits = u32::try_from(TARGET_BYTES / mean.max(1)).unwrap_or(u32::MAX);
        self.size = fits.min(self.size.saturating_mul(STEP)).clamp(1, self.most.max(1));
    }

    /// A page did not come: perhaps for want of time.
    pub(super) fn failed(&mut self) {
        self.size = (self.size / STEP).max(1);
    }
}
