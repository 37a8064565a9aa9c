//! A whole object as a stream of pieces, which an export reads and an import stores.
//!
//! An object may be too large for one commit, and its import must still be atomic. So its entries are first *staged*:
//! stored, part by part, under a new [life](super::entries) that no object has yet. A commit with
//! [`Change::Replace`](super::Change::Replace) then gives that life to the object.
//!
//! Each part also stores a *marker*, an entry of the life 0, whose place begins with the stage's expiry. A part is stored
//! only together with its marker, so a repeated one changes nothing. When the markers expire, the stage's life is ended,
//! unless an object has it.

use super::effects::Receipt;
use super::entries::{Collection, Logs, Place};
use super::{Encoded, Error, ObjectId};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One piece of an object. Its head comes first, then its timers, and then its entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Begins an object.
    Head(Head),
    /// Belongs to the object that was begun last.
    Content(Content),
}

/// What an object has beside its row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A timer or a task that it has set.
    Timer(Timer),
    /// An entry of one of its logs or maps.
    Entry(Entry),
}

/// The row of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The object.
    pub id: ObjectId,
    /// The version of its row.
    pub version: u64,
    /// When it last changed, if that is known.
    pub changed: Option<i64>,
    /// Its state.
    pub state: Encoded,
    /// When its alarm is due.
    pub alarm: Option<i64>,
    /// The last number of each of its logs.
    pub logs: Logs,
    /// How many entries it has, if that is known.
    pub entries: Option<u64>,
}

/// A timer or a task, without its id, its failures and its attempts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timer {
    /// The receiver's kind.
    pub to_kind: Arc<str>,
    /// The receiver's key.
    pub to_key: Arc<str>,
    /// The method to run, or the name of a task's definition.
    pub method: Arc<str>,
    /// Whether it is a task.
    pub is_task: bool,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// When it is due.
    pub at: i64,
    /// The name under which it was set.
    pub name: Option<Arc<str>>,
    /// For a task with an output: how long that is kept after the task's end.
    pub keep_output_ms: Option<i64>,
}

/// An entry with its whole value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The name of its log or map.
    pub name: Arc<str>,
    /// Where it is in that.
    pub place: Place,
    /// JSON text.
    pub value: Arc<str>,
}

impl Entry {
    /// Its log or map.
    #[must_use]
    pub fn collection(&self) -> Collection {
        Collection { is_log: self.place.as_number().is_some(), name: Arc::clone(&self.name) }
    }
}

/// The map of a stage that holds what is not an entry, in pieces of text. No user's map has such a name.
pub const TEXTS: &str = "#import";

/// Identifies the staged parts of one import of one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    /// The new life. It is random, like the receipt of a commit.
    pub life: Receipt,
    /// When its parts are removed, unless an object has taken them.
    pub expires: i64,
}

#[cfg(any(feature = "sqlite", feature = "postgres"))]
impl Stage {
    /// The place of the marker of the part `number`.
    pub(super) fn marker(self, number: u32) -> String {
        format!("{:015}:{}:{number:010}", self.expires, self.life)
    }
}

/// What a stage has got.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Staged {
    /// How many parts.
    pub parts: u64,
    /// The entries of its map [`TEXTS`], in order.
    pub texts: Vec<Entry>,
}

/// Stores the parts of large objects. These calls need no fence, because no object has the life that they write.
#[async_trait]
pub trait StageStore {
    /// Stores `entries` as the part `number` of `stage`, unless it has that part.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the stage has one of the entries already.
    async fn stage(&self, namespace: &str, stage: Stage, number: u32, entries: &[Entry]) -> Result<(), Error>;

    /// Reads what `stage` has got.
    async fn staged(&self, namespace: &str, stage: Stage) -> Result<Staged, Error>;
}
