//! How a document's updates are stored in a log. docs/live/documents.md describes the format.
//!
//! A *batch* is the updates of one save, or one snapshot. Each update is preceded by its length. A batch is cut into
//! *parts*, which are entries with consecutive numbers. It counts only once its last part is stored.

use crate::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leasehold_objects_storage::error::too_large;
use serde::{Deserialize, Serialize};
use std::ops::Not;

pub(crate) const LOG: &str = "leasehold.updates";
pub(crate) const MAX_UPDATE_BYTES: usize = 64 << 20;
pub(crate) const PART_BYTES: usize = 512 << 10;
/// Applying an update takes about as long as for this many more bytes of a snapshot.
pub(crate) const UPDATE_OVERHEAD: usize = 32;
/// Reading the entry of a save takes about as long as for this many bytes of a snapshot.
pub(crate) const SAVE_OVERHEAD: usize = 224;

/// One part of a batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Its share of the batch, in base64.
    data: String,
    /// Its place in the batch, from 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    part: usize,
    /// Whether another part follows.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) more: bool,
    /// Whether the batch replaces all that is before it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) snapshot: bool,
    /// Without a flattened field, serde would also read an array as an entry.
    #[serde(flatten)]
    only_an_object: (),
}

const fn is_zero(place: &usize) -> bool {
    *place == 0
}

impl Entry {
    pub(super) fn of_updates(bytes: &[u8], place: usize, more: bool) -> Self {
        Self { data: STANDARD.encode(bytes), part: place, more, ..Self::default() }
    }

    pub(super) fn of_snapshot(bytes: &[u8], place: usize, more: bool) -> Self {
        Self { snapshot: true, ..Self::of_updates(bytes, place, more) }
    }

    pub(super) const fn place(&self) -> usize {
        self.part
    }

    /// Appends the bytes of this entry, whose number is `number`, to `batch`.
    pub(super) fn add_to(&self, batch: &mut Vec<u8>, number: u64) -> Result<(), Error> {
        STANDARD.decode_vec(&self.data, batch).map_err(|_| damaged(number))
    }
}

/// What an update adds to the time of a load, in bytes of a snapshot.
pub(super) const fn weight_of(update: &[u8]) -> usize {
    update.len() + UPDATE_OVERHEAD
}

/// Fails unless `bytes` can be stored as an update or a snapshot.
pub(crate) fn check_size(what: &str, bytes: &[u8]) -> Result<(), Error> {
    if bytes.len() <= MAX_UPDATE_BYTES {
        return Ok(());
    }
    Err(Error::InvalidState(too_large(format!("{what} has {} bytes, and may have {MAX_UPDATE_BYTES}", bytes.len()))))
}

/// What precedes `update` in a batch. Its size must have been checked.
pub(super) fn length_of(update: &[u8]) -> [u8; 4] {
    u32::try_from(update.len()).expect("its size was checked").to_be_bytes()
}

/// The updates of a whole batch, whose first entry is `number`.
pub(super) fn updates_in(mut batch: &[u8], number: u64) -> Result<Vec<Vec<u8>>, Error> {
    let mut updates = Vec::new();
    while !batch.is_empty() {
        let (length, rest) = batch.split_first_chunk().ok_or_else(|| damaged(number))?;
        let (update, rest) =
            rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(|| damaged(number))?;
        updates.push(update.to_vec());
        batch = rest;
    }
    Ok(updates)
}

fn damaged(number: u64) -> Error {
    Error::InvalidState(format!("entry {number} of the log {LOG} holds no updates; restore it"))
}
