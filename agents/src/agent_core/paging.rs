//! Chooses how many entries a replay reads at a time, so that a page fits the store call's deadline and the memory.

use leasehold_persistence::oplog::Entry;

/// The size in bytes that a page should not exceed, estimated from the entries of the previous page.
const TARGET_BYTES: usize = 8 << 20;

/// A page grows by at most this factor after a successful read, and shrinks by this factor after a failed one.
const STEP: u32 = 8;

/// The size of a replay's next page.
pub(super) struct Paging {
    most: u32,
    size: u32,
}

impl Paging {
    /// Starts with pages of `most` entries, which is also their largest size.
    pub(super) fn new(most: u32) -> Self {
        Self { most, size: most }
    }

    /// Entries in the next page.
    pub(super) fn size(&self) -> u32 {
        self.size
    }

    /// Adjusts the size after `entries` were read.
    pub(super) fn read(&mut self, entries: &[Entry]) {
        let bytes: usize = entries.iter().map(|entry| entry.entry.body.len()).sum();
        let Some(mean) = bytes.checked_div(entries.len()) else { return };

        let fits = u32::try_from(TARGET_BYTES / mean.max(1)).unwrap_or(u32::MAX);
        self.size = fits.min(self.size.saturating_mul(STEP)).clamp(1, self.most.max(1));
    }

    /// Shrinks the size after a failed read, which may have been too large for its deadline.
    pub(super) fn failed(&mut self) {
        self.size = (self.size / STEP).max(1);
    }
}
