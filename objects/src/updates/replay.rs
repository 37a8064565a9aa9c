//! Joins the entries of a document's log into its updates. Nothing here does I/O.

use super::format::{Entry, SAVE_OVERHEAD, updates_in, weight_of};
use crate::Error;
use std::ops::Range;

/// A batch whose last part has not come yet.
struct Unfinished {
    numbers: Range<u64>,
    first: Entry,
    parts: usize,
    bytes: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Replay {
    /// The newest whole snapshot, if there is one, and the whole updates after it.
    pub(crate) updates: Vec<Vec<u8>>,
    /// The sum of their weights, and of the overheads of their saves.
    pub(super) weight: usize,
    /// The weight of that snapshot, or 0.
    pub(super) snapshot_weight: usize,
    /// The first entry that counts: that of the snapshot, or else the log's first. Entries are deleted from the start.
    pub(super) base: Option<(u64, Entry)>,
    /// The number of the last entry that was added, or 0.
    pub(super) last: u64,
    first: u64,
    unfinished: Option<Unfinished>,
    garbage: Vec<Range<u64>>,
}

impl Replay {
    /// Takes the next entries, in the order of their numbers.
    pub(super) fn add(&mut self, page: Vec<(u64, Entry)>) -> Result<(), Error> {
        page.into_iter().try_for_each(|(number, entry)| self.add_entry(number, &entry))
    }

    /// The entries that a snapshot has replaced, and the parts of batches that are not whole.
    pub(super) fn garbage(&self) -> impl Iterator<Item = Range<u64>> {
        self.garbage.iter().chain(self.unfinished.as_ref().map(|it| &it.numbers)).cloned()
    }

    fn add_entry(&mut self, number: u64, entry: &Entry) -> Result<(), Error> {
        if self.base.is_none() {
            self.base = Some((number, entry.clone()));
            self.first = number;
        }
        self.last = number;

        let abandoned = self.unfinished.take_if(|batch| entry.place() != batch.parts || number != batch.numbers.end);
        self.garbage.extend(abandoned.map(|batch| batch.numbers));

        let mut batch = match self.unfinished.take() {
            Some(batch) => batch,
            None if entry.place() == 0 => {
                Unfinished { numbers: number..number, first: entry.clone(), parts: 0, bytes: Vec::new() }
            }
            // The start of this part's batch has been deleted.
            None => {
                // A damaged entry is refused wherever it stands, so that it is not deleted as garbage.
                entry.add_to(&mut Vec::new(), number)?;
                self.garbage.push(number..number + 1);
                return Ok(());
            }
        };

        entry.add_to(&mut batch.bytes, number)?;
        batch.parts += 1;
        batch.numbers.end += 1;
        if entry.more {
            self.unfinished = Some(batch);
            return Ok(());
        }
        self.take(batch, entry.snapshot)
    }

    fn take(&mut self, batch: Unfinished, is_snapshot: bool) -> Result<(), Error> {
        let start = batch.numbers.start;
        let updates = updates_in(&batch.bytes, start)?;
        let weight: usize = updates.iter().map(|update| weight_of(update)).sum();

        if is_snapshot {
            self.updates = updates;
            self.weight = weight;
            self.snapshot_weight = weight;
            self.base = Some((start, batch.first));
            self.garbage = Vec::from_iter((self.first < start).then_some(self.first..start));
        } else {
            self.updates.extend(updates);
            self.weight += weight + SAVE_OVERHEAD;
        }
        Ok(())
    }
}
