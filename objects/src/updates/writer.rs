//! Decides what the commits of one instance write to its document's log. Nothing here does I/O.
//!
//! The unsaved updates form one batch. While they are too many bytes for a save, commits of their own write parts
//! *ahead*. The save writes the last part, so the batch counts together with whatever else that save writes.
//!
//! A snapshot reserves its numbers at once, so later updates come after it. Its parts are then filled in by *chores*:
//! commits between the saves, for which no output waits. Chores also delete the entries that do not count.

use super::format::{Entry, PART_BYTES, SAVE_OVERHEAD, check_size, length_of, weight_of};
use super::replay::Replay;
use crate::{Error, Log};
use bytes::BytesMut;
use std::collections::VecDeque;
use std::ops::Range;

pub(crate) const PARTS_AHEAD: usize = 4;
/// Edits may wait for one chore, so that is smaller.
pub(crate) const PARTS_OF_CHORE: usize = 2;
pub(crate) const DELETES_OF_CHORE: usize = 2000;
/// A snapshot is tried whenever the log's weight has grown by a quarter, and by at least this much. It is stored if the log
/// weighs half as much again as it does.
pub(crate) const MIN_GROWTH: usize = 16 << 10;

struct Snapshot {
    batch: Vec<u8>,
    /// The first of its reserved numbers.
    start: u64,
    written: usize,
}

impl Snapshot {
    const fn parts(&self) -> usize {
        self.batch.len().div_ceil(PART_BYTES)
    }
}

pub(crate) struct Writer {
    /// The bytes of the batch that have not been written yet.
    unsaved: BytesMut,
    /// How many parts of that batch were written ahead.
    parts_ahead: usize,
    /// Why the next save must fail. The model has an update that cannot be stored, which nobody may be shown.
    refusal: Option<Error>,
    /// The weight of the updates that a load would apply, with the unsaved ones.
    weight: usize,
    /// That weight when a snapshot was last tried.
    weight_at_try: usize,
    has_untried_updates: bool,
    is_try_wanted: bool,
    snapshot: Option<Snapshot>,
    /// The number from which the next snapshot replaces entries.
    base: u64,
    garbage: VecDeque<Range<u64>>,
}

impl Writer {
    /// `last` is the number of the log's last append.
    pub fn new(replay: &Replay, last: u64) -> Self {
        Self {
            unsaved: BytesMut::new(),
            parts_ahead: 0,
            refusal: None,
            weight: replay.weight,
            weight_at_try: replay.snapshot_weight,
            has_untried_updates: false,
            is_try_wanted: false,
            snapshot: None,
            base: replay.base.as_ref().map_or(last + 1, |(number, _)| *number),
            garbage: replay.garbage().collect(),
        }
    }

    /// Why an update of the model cannot be stored.
    pub const fn refusal(&self) -> Option<&Error> {
        self.refusal.as_ref()
    }

    pub fn add(&mut self, update: &[u8]) {
        if let Err(too_large) = check_size("an update", update) {
            self.refusal.get_or_insert(too_large);
            return;
        }

        self.unsaved.extend_from_slice(&length_of(update));
        self.unsaved.extend_from_slice(update);
        self.weight += weight_of(update);
        self.has_untried_updates = true;
    }

    pub fn must_write_ahead(&self) -> bool {
        self.unsaved.len() > PART_BYTES && self.refusal.is_none()
    }

    pub fn write_ahead(&mut self, log: &mut Log<'_, Entry>) -> Result<(), Error> {
        for _ in 0..PARTS_AHEAD {
            if self.must_write_ahead() {
                log.append(&Entry::of_updates(&self.unsaved.split_to(PART_BYTES), self.parts_ahead, true))?;
                self.parts_ahead += 1;
            }
        }
        Ok(())
    }

    /// Writes the rest of the batch in a save. Returns whether that save should try a snapshot.
    pub fn save(&mut self, log: &mut Log<'_, Entry>) -> Result<bool, Error> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        if self.unsaved.is_empty() {
            return Ok(false);
        }

        // Taking the buffer frees the memory of a large batch.
        let rest = std::mem::take(&mut self.unsaved);
        log.append(&Entry::of_updates(&rest, std::mem::take(&mut self.parts_ahead), false))?;
        self.weight += SAVE_OVERHEAD;

        let has_grown = self.weight - self.weight_at_try >= MIN_GROWTH.max(self.weight_at_try / 4);
        Ok((has_grown || self.is_try_wanted) && self.snapshot.is_none())
    }

    /// Call this when the edits have ended. A small update may have emptied a large document.
    pub const fn want_snapshot(&mut self) {
        self.is_try_wanted = self.has_untried_updates && self.weight >= MIN_GROWTH && self.snapshot.is_none();
    }

    /// Whether a snapshot is wanted, but shows updates that must be saved first. Their save then tries it.
    pub fn awaits_save(&self) -> bool {
        self.is_try_wanted && !self.unsaved.is_empty()
    }

    /// Whether a chore should try a snapshot. That shows the unsaved updates too, so it must wait until there are none.
    pub fn wants_snapshot(&self) -> bool {
        self.is_try_wanted && self.unsaved.is_empty() && self.refusal.is_none()
    }

    /// Takes the model's snapshot if that pays. `None` means that it has failed.
    pub fn offer_snapshot(&mut self, log: &mut Log<'_, Entry>, snapshot: Option<&[u8]>) -> Result<(), Error> {
        self.is_try_wanted = false;
        self.has_untried_updates = false;
        self.weight_at_try = self.weight;

        let Some(bytes) = snapshot.filter(|bytes| 2 * self.weight >= 3 * weight_of(bytes)) else { return Ok(()) };
        self.weight = weight_of(bytes);
        self.weight_at_try = self.weight;

        let snapshot = Snapshot { batch: [&length_of(bytes), bytes].concat(), start: log.last() + 1, written: 0 };
        for _ in 0..snapshot.parts() {
            let reserved = log.append(&Entry::default())?;
            log.delete(reserved)?;
        }
        self.snapshot = Some(snapshot);
        Ok(())
    }

    pub fn has_chore(&self) -> bool {
        !self.garbage.is_empty() || self.snapshot.is_some() || self.wants_snapshot()
    }

    /// Old garbage goes first, so that entries are always deleted from the log's start.
    pub fn do_chore(&mut self, log: &mut Log<'_, Entry>) -> Result<(), Error> {
        if self.garbage.is_empty() {
            self.fill_in(log)?;
        }

        for _ in 0..DELETES_OF_CHORE {
            let Some(numbers) = self.garbage.front_mut() else { break };
            log.delete(numbers.start)?;
            numbers.start += 1;
            if numbers.is_empty() {
                self.garbage.pop_front();
            }
        }
        Ok(())
    }

    fn fill_in(&mut self, log: &mut Log<'_, Entry>) -> Result<(), Error> {
        let Some(snapshot) = &mut self.snapshot else { return Ok(()) };
        let parts = snapshot.parts();
        for (place, bytes) in snapshot.batch.chunks(PART_BYTES).enumerate().skip(snapshot.written).take(PARTS_OF_CHORE)
        {
            log.put(snapshot.start + place as u64, &Entry::of_snapshot(bytes, place, place + 1 < parts))?;
            snapshot.written += 1;
        }

        if snapshot.written == parts {
            self.garbage.push_back(self.base..snapshot.start);
            self.base = snapshot.start;
            self.snapshot = None;
        }
        Ok(())
    }
}
