//! What an operator's import sends to the owner of one object.
//!
//! A small object travels in one request. A large one is first staged in *parts*, and its last request then only names
//! the stage. Either way one commit stores the object, so it is never seen in part.

use crate::wire::State;
use leasehold_objects_storage::entries::Logs;
use leasehold_objects_storage::whole::{Content, Entry, Head, Stage, Timer};
use leasehold_objects_storage::{Encoded, ObjectId, Row, Stamp, random_id, unix_ms};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// A part is sent once it has this size. With one more entry of the largest size, it still fits into a request.
pub(crate) const PART_BYTES: usize = 256 << 10;
/// What an entry adds to a part beside its texts.
const ENTRY_OVERHEAD: usize = 64;
/// How long the parts of an abandoned import stay in the database.
const STAGE_KEPT: Duration = Duration::from_secs(6 * 3600);

/// The row that an import may replace. The default stands for an object that is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    version: u64,
    /// A deleted object's versions begin again, so the version alone does not identify a row.
    stamp: Option<String>,
}

impl Expected {
    /// The row that `head` shows.
    #[must_use]
    pub fn of(head: &Head) -> Self {
        Self::new(head.version, Some(head.state.clone()), head.alarm)
    }

    fn new(version: u64, state: Option<Encoded>, alarm: Option<i64>) -> Self {
        if version == 0 {
            return Self::default();
        }
        let stamp = Stamp::of(&Row { state, alarm, ..Row::default() }, 0);
        Self { version, stamp: Some(stamp.to_string()) }
    }

    pub(crate) fn is_absent(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn fits(&self, row: &Row) -> bool {
        *self == Self::new(row.version, row.state.clone(), row.alarm)
    }
}

/// An object without its staged entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Unstaged {
    pub version: u64,
    pub state: State,
    pub alarm: Option<i64>,
    pub logs: Logs,
    pub timers: Vec<Timer>,
    pub entries: Vec<Entry>,
}

/// One part of a large object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Part {
    pub stage: Stage,
    /// From 1.
    pub number: u32,
    pub content: PartContent,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PartContent {
    Entries(Arc<[Entry]>),
    /// The next piece of the JSON text of [`Unstaged`].
    Text(Arc<str>),
}

/// The last request of an import.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Import {
    pub expected: Expected,
    /// The stage, and how many parts it must have.
    pub staged: Option<(Stage, u32)>,
    /// The JSON text of [`Unstaged`], or the end of it that was not staged.
    pub text: Arc<str>,
}

/// An object on its way to its owner. Add its contents, let the client [stage](crate::Client::stage) them whenever it
/// [is full](Self::is_full), and then [import](crate::Client::import) it.
pub struct Upload {
    pub(crate) id: ObjectId,
    pub(crate) unstaged: Unstaged,
    entry_bytes: usize,
    pub(crate) staged: Option<(Stage, u32)>,
    /// Once the import has begun: what is left of the text of `unstaged`.
    pub(crate) text: Option<String>,
}

impl Upload {
    /// Begins an object.
    #[must_use]
    pub fn new(Head { id, version, state, alarm, logs, .. }: Head) -> Self {
        let state = State::new(Some(state));
        let unstaged = Unstaged { version, state, alarm, logs, timers: Vec::new(), entries: Vec::new() };
        Self { id, unstaged, entry_bytes: 0, staged: None, text: None }
    }

    /// The object.
    #[must_use]
    pub const fn id(&self) -> &ObjectId {
        &self.id
    }

    /// Adds a timer or an entry.
    pub fn add(&mut self, content: Content) {
        match content {
            Content::Timer(timer) => self.unstaged.timers.push(timer),
            Content::Entry(entry) => {
                if let Some(number) = entry.place.as_number() {
                    let last = self.unstaged.logs.entry(Arc::clone(&entry.name)).or_default();
                    *last = number.max(*last);
                }
                let key_bytes = entry.place.as_key().map_or(0, str::len);
                self.entry_bytes += entry.name.len() + key_bytes + entry.value.len() + ENTRY_OVERHEAD;
                self.unstaged.entries.push(entry);
            }
        }
    }

    /// Whether its entries must be staged before any more are added.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.entry_bytes >= PART_BYTES
    }

    /// The next part. It counts as staged only after [`Self::note_staged`], so a part that fails is sent again.
    pub(crate) fn next_part(&mut self, content: PartContent) -> Part {
        let begin = || (Stage { life: random_id(), expires: unix_ms(SystemTime::now() + STAGE_KEPT) }, 0);
        let (stage, parts) = *self.staged.get_or_insert_with(begin);
        Part { stage, number: parts + 1, content }
    }

    pub(crate) fn note_staged(&mut self, part: &Part) {
        self.staged = Some((part.stage, part.number));
        match &part.content {
            PartContent::Entries(_) => {
                self.unstaged.entries.clear();
                self.entry_bytes = 0;
            }
            PartContent::Text(piece) => drop(self.text.get_or_insert_default().drain(..piece.len())),
        }
    }
}
