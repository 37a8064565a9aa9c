//! The logs and maps of objects. Their entries are committed with a turn, and read in pages, not with the object's row.
//!
//! A deleted object may have too many entries to remove at once, and a new object under its key must not see them. So
//! entries and timers belong to a *life*, which lasts from the object's first entry or timer until its row is deleted.
//! What an ended life leaves behind is removed later, in steps.

use super::effects::Receipt;
use super::{Error, Fence, ObjectId};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The last number of each log of an object.
pub type Logs = BTreeMap<Arc<str>, u64>;

/// One log or map of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Collection {
    /// Whether this is a log. A log and a map may have the same name.
    pub is_log: bool,
    /// Its name.
    pub name: Arc<str>,
}

/// Where an entry is in its log or map. Places sort as numbers do in a log, and by their bytes in a map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Place(pub(super) String);

impl Place {
    /// The place of an entry in a log. `number` is at most `i64::MAX`.
    #[must_use]
    pub fn number(number: u64) -> Self {
        Self(format!("l{number:019}"))
    }

    /// The place of an entry in a map. `key` has no NUL character.
    #[must_use]
    pub fn key(key: &str) -> Self {
        Self(format!("m{key}"))
    }

    /// Its number, if it is in a log.
    #[must_use]
    pub fn as_number(&self) -> Option<u64> {
        self.0.strip_prefix('l')?.parse().ok()
    }

    /// Its key, if it is in a map.
    #[must_use]
    pub fn as_key(&self) -> Option<&str> {
        self.0.strip_prefix('m')
    }

    /// The smallest place after this one, for use as the bound of a range.
    #[must_use]
    pub fn next(&self) -> Self {
        Self(format!("{}\u{1}", self.0))
    }
}

impl Collection {
    /// A range that contains all its places. Those of a log begin with `l`, and those of a map with `m`.
    #[must_use]
    pub fn all(&self) -> std::ops::Range<Place> {
        let (start, end) = if self.is_log { ("l", "m") } else { ("m", "n") };
        Place(start.to_owned())..Place(end.to_owned())
    }
}

/// What a commit changes in one log or map.
#[derive(Debug, Clone)]
pub struct EntryChanges {
    /// The log or map that changes.
    pub of: Collection,
    /// For a log, its last number after the commit.
    pub last: u64,
    /// JSON text to put there, or `None` to delete the entry.
    pub changes: BTreeMap<Place, Option<Arc<str>>>,
}

impl EntryChanges {
    /// The size of its keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let bytes = |(place, value): (&Place, &Option<Arc<str>>)| {
            place.as_key().map_or(0, str::len) + value.as_deref().map_or(0, str::len)
        };
        self.changes.iter().map(bytes).sum()
    }
}

/// Asks for the first entries of a range, or for the last.
#[derive(Debug, Clone)]
pub struct PageRead {
    /// The reader's fence.
    pub fence: Fence,
    /// The object.
    pub id: ObjectId,
    /// Its log or map.
    pub of: Collection,
    /// The range.
    pub places: std::ops::Range<Place>,
    /// Whether to read backwards from the end of the range.
    pub reverse: bool,
    /// The most entries to return.
    pub limit: u32,
    /// The most bytes of values in the page. Entries beyond this limit are returned without their values.
    pub max_bytes: usize,
}

/// One entry of a [`Page`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Where it is.
    pub place: Place,
    /// The receipt of the commit that added the entry. Replacing its value does not change this.
    pub receipt: Receipt,
    /// The size of its value.
    pub bytes: usize,
    /// JSON text, unless it was left out.
    pub value: Option<Arc<str>>,
}

/// The answer to a [`PageRead`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The id of the object's life, which is the receipt of the commit that began it. It is 0 if the object has had no
    /// entry or timer.
    pub life: Receipt,
    /// The last number of a log.
    pub last: u64,
    /// The entries, in the order that was asked for.
    pub entries: Vec<Entry>,
}

/// Reads the entries of objects, and removes those of deleted objects.
#[async_trait]
pub trait EntryStore {
    /// Reads each page together with its shard's record. A page is `None` if the reader's fence is not the recorded
    /// one.
    async fn pages(&self, namespace: &str, reads: &[&PageRead]) -> Result<Vec<Option<Page>>, Error>;

    /// Removes up to `limit` entries, and as many timers, of lives that have ended. Returns whether more may be left. It
    /// also ends the lives of abandoned [stages](super::whole).
    async fn remove_ended_lives(&self, limit: u32) -> Result<bool, Error>;

    /// The lowest id, from `from` on, of a life that has ended and may still have entries or timers.
    async fn first_ended_life(&self, from: Receipt) -> Result<Option<Receipt>, Error>;
}
