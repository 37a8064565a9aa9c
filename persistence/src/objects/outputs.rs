//! How the output of a task is stored (J13). It needs no table of its own, and earlier releases pass it by.
//!
//! | What | Where |
//! | --- | --- |
//! | The items, and a marker where each attempt begins | The map `#output:TASK` of the task's object |
//! | The name of the task's definition, unless 0.1.5 has stored the output | That map, before the first marker |
//! | The task that was last started under each name | Its map `#outputs` |
//! | The [`OutputStatus`] | Its outcome `output:TASK`, whose expiry is the time of the sweep's next look |

use super::Error;
use super::entries::{Collection, EntryChanges, Place};
use super::messages::MessageId;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub(super) const STATUS_PREFIX: &str = "output:";
/// A cancel only removes the task, so the sweep looks this often whether that is still there.
pub(super) const CHECK_OPEN_MS: i64 = 10 * 60 * 1000;
/// After the end, it looks this often whether the object is still there.
pub(super) const CHECK_ENDED_MS: i64 = 24 * 3600 * 1000;
/// The outputs of one step of the sweep.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) const SWEPT_AT_ONCE: i64 = 100;

/// The map from names to the ids of tasks.
#[must_use]
pub fn names() -> Collection {
    Collection { is_log: false, name: "#outputs".into() }
}

/// The map with the items of `task`.
#[must_use]
pub fn items(task: MessageId) -> Collection {
    Collection { is_log: false, name: format!("#output:{task}").into() }
}

/// The id of the outcome with the status of `task`.
#[must_use]
pub fn status_id(task: MessageId) -> Arc<str> {
    format!("{STATUS_PREFIX}{task}").into()
}

/// Lets each name lead to its task. Of equal names, the last counts.
pub fn naming<'a>(tasks: impl IntoIterator<Item = (&'a str, MessageId)>) -> Option<EntryChanges> {
    let changes = tasks.into_iter().map(|(name, task)| (Place::key(name), Some(task.to_string().into()))).collect();
    Some(EntryChanges { of: names(), last: 0, changes }).filter(|it| !it.changes.is_empty())
}

/// The place in [`items`] that has the task's definition. No cursor of any release leads there, since attempts count from 1.
#[must_use]
pub fn definition_place() -> Place {
    Offset { attempt: 0, number: 0 }.place()
}

/// What [`definition_place`] holds for the definition with this name.
#[must_use]
pub fn definition_text(name: &str) -> Arc<str> {
    serde_json::Value::from(name).to_string().into()
}

/// Where an item is in an output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    /// The attempt, from 1.
    pub attempt: u32,
    /// The item of that attempt, from 1. Its marker has 0.
    pub number: u64,
}

impl Offset {
    /// Its place in [`items`].
    #[must_use]
    pub fn place(self) -> Place {
        Place::key(&format!("{:010}-{:020}", self.attempt, self.number))
    }

    /// The reverse.
    #[must_use]
    pub fn at(place: &Place) -> Option<Self> {
        let (attempt, number) = place.as_key()?.split_once('-')?;
        Some(Self { attempt: attempt.parse().ok()?, number: number.parse().ok()? })
    }

    /// Stores `texts` after this offset. An attempt's first come with its marker, and with the name of the task's
    /// `definition`. It may be repeated.
    #[must_use]
    pub fn append(self, task: MessageId, definition: Option<&str>, texts: &[Arc<str>]) -> EntryChanges {
        let marker = format!(r#"{{"type":"restart","attempt":{}}}"#, self.attempt);
        let marker = (self.number == 0).then(|| (0, marker.into()));
        let numbered = marker.into_iter().chain((self.number + 1..).zip(texts.iter().cloned()));
        let changes = numbered.map(|(number, text)| (Self { number, ..self }.place(), Some(text))).collect();
        let mut appended = EntryChanges { of: items(task), last: 0, changes };

        if let Some(name) = definition
            && self.number == 0
        {
            appended.changes.insert(definition_place(), Some(definition_text(name)));
        }
        appended
    }
}

/// Whether and how the task of an output has ended. It is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutputStatus {
    /// The name under which the task was started.
    pub name: Option<Arc<str>>,
    /// How long the output is kept after the end.
    pub keep_ms: i64,
    /// The last event, as JSON text. A task that is gone without one was cancelled.
    pub end: Option<Arc<str>>,
    /// When the output expires, once the end is known.
    pub until: Option<i64>,
}

impl OutputStatus {
    /// That of a task which has not ended.
    #[must_use]
    pub const fn open(name: Option<Arc<str>>, keep_ms: i64) -> Self {
        Self { name, keep_ms, end: None, until: None }
    }

    /// After damage, the output expires with its task.
    #[must_use]
    pub fn read(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|error| {
            tracing::warn!(%error, "the status of a task's output cannot be read");
            Self::default()
        })
    }

    /// As it is stored.
    #[must_use]
    pub fn text(&self) -> Arc<str> {
        serde_json::to_string(self).expect("it has only numbers and text").into()
    }

    /// How long after it is stored the sweep looks at it.
    #[must_use]
    pub fn first_check_ms(&self) -> i64 {
        if self.until.is_some() { self.keep_ms.min(CHECK_ENDED_MS) } else { CHECK_OPEN_MS }
    }

    /// Notes a cancel. Returns the time until the next look, or `None` if the output must go. sweep_outputs.sql does the same.
    pub(super) fn check(&mut self, has_task: bool, has_items: bool, now: i64) -> Option<i64> {
        if has_task && self.until.is_none() {
            return Some(CHECK_OPEN_MS);
        }
        let left = *self.until.get_or_insert(now + self.keep_ms) - now;
        (has_items && left > 0).then(|| left.min(CHECK_ENDED_MS))
    }
}

/// See the module.
#[async_trait]
pub trait OutputStore {
    /// Looks at some outputs whose time has come, and removes up to `limit` items of the expired ones, from the first on.
    /// Returns whether more may be left. It passes all expired outcomes of calls, so remove those first.
    async fn sweep_outputs(&self, now: i64, limit: u32) -> Result<bool, Error>;
}
