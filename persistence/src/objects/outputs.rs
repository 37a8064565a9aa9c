//! The output of a task: the stream of items that its attempts emit.
//!
//! An output is stored in entries and an outcome of the task's object. So it needs no table of its own, and older
//! releases ignore it. A periodic *sweep* removes the outputs that have expired.
//!
//! | What | Where |
//! | --- | --- |
//! | The items, and a marker where each attempt begins | The object's map `#output:TASK` |
//! | The name of the task's definition, which 0.1.5 does not store | The same map, before the first marker |
//! | The task that was last started under each name | The object's map `#outputs` |
//! | The [`OutputStatus`] | The object's outcome `output:TASK`, whose expiry says when the sweep checks it next |

use super::Error;
use super::entries::{Collection, EntryChanges, Place};
use super::messages::MessageId;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub(super) const STATUS_PREFIX: &str = "output:";
/// How often the sweep checks whether the task of an open output still exists. An output is open until its status
/// records an end. The check is needed because cancelling a task removes only the task, and does not update the status.
pub(super) const CHECK_OPEN_MS: i64 = 10 * 60 * 1000;
/// How often the sweep checks whether the object of an ended output still exists.
pub(super) const CHECK_ENDED_MS: i64 = 24 * 3600 * 1000;
/// The most outputs that one step of the sweep checks.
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

/// The changes that enter each task under its name in [`names`], or `None` if there are no tasks. If several tasks have
/// one name, the last counts.
pub fn naming<'a>(tasks: impl IntoIterator<Item = (&'a str, MessageId)>) -> Option<EntryChanges> {
    let changes = tasks.into_iter().map(|(name, task)| (Place::key(name), Some(task.to_string().into()))).collect();
    let naming = EntryChanges { of: names(), last: 0, changes };
    if naming.changes.is_empty() { None } else { Some(naming) }
}

/// The place in [`items`] that has the name of the task's definition. It is the place of attempt 0. Real attempts count
/// from 1, so not even an older release mistakes the name for an item.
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
    /// The item of that attempt, from 1. The marker at the start of the attempt has 0.
    pub number: u64,
}

impl Offset {
    /// Its place in [`items`].
    #[must_use]
    pub fn place(self) -> Place {
        Place::key(&format!("{:010}-{:020}", self.attempt, self.number))
    }

    /// The offset of a place in [`items`]; the reverse of [`Self::place`].
    #[must_use]
    pub fn at(place: &Place) -> Option<Self> {
        let (attempt, number) = place.as_key()?.split_once('-')?;
        Some(Self { attempt: attempt.parse().ok()?, number: number.parse().ok()? })
    }

    /// The changes that store `texts` as the items after this offset. Committing them twice does no harm.
    ///
    /// At the start of an attempt, they also store its marker and the name of the task's `definition`.
    #[must_use]
    pub fn append(self, task: MessageId, definition: Option<&str>, texts: &[Arc<str>]) -> EntryChanges {
        let mut appended = EntryChanges { of: items(task), last: 0, changes: std::collections::BTreeMap::new() };
        for (number, text) in (self.number + 1..).zip(texts) {
            appended.changes.insert(Self { number, ..self }.place(), Some(Arc::clone(text)));
        }

        if self.number == 0 {
            let marker = format!(r#"{{"type":"restart","attempt":{}}}"#, self.attempt);
            appended.changes.insert(self.place(), Some(marker.into()));
            if let Some(name) = definition {
                appended.changes.insert(definition_place(), Some(definition_text(name)));
            }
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
    /// The last event, as JSON text. If the task is gone and this is `None`, the task was cancelled.
    pub end: Option<Arc<str>>,
    /// When the output expires, once the end is known.
    pub until: Option<i64>,
}

impl OutputStatus {
    /// The status of a task that has not ended.
    #[must_use]
    pub const fn open(name: Option<Arc<str>>, keep_ms: i64) -> Self {
        Self { name, keep_ms, end: None, until: None }
    }

    /// Reads a stored status. A damaged one counts as the default, so the output expires as soon as its task is gone.
    #[must_use]
    pub fn read(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|error| {
            tracing::warn!(%error, "the status of a task's output cannot be read");
            Self::default()
        })
    }

    /// The JSON text in which the status is stored.
    #[must_use]
    pub fn text(&self) -> Arc<str> {
        serde_json::to_string(self).expect("it has only numbers and text").into()
    }

    /// The time from storing this status until the sweep first checks it.
    #[must_use]
    pub fn first_check_ms(&self) -> i64 {
        if self.until.is_some() { self.keep_ms.min(CHECK_ENDED_MS) } else { CHECK_OPEN_MS }
    }

    /// The sweep's check of one output. Returns the time until the next check, or `None` if the output must be removed.
    ///
    /// sweep_outputs.sql has the same rules.
    pub(super) fn check(&mut self, has_task: bool, has_items: bool, now: i64) -> Option<i64> {
        if has_task && self.until.is_none() {
            return Some(CHECK_OPEN_MS);
        }

        // A task that is gone without an expiry was cancelled. Its output is kept for `keep_ms` from now.
        let until = *self.until.get_or_insert(now + self.keep_ms);
        let left = until - now;
        if has_items && left > 0 { Some(left.min(CHECK_ENDED_MS)) } else { None }
    }
}

/// Removes the outputs that have expired.
#[async_trait]
pub trait OutputStore {
    /// Checks some outputs whose check is due, and removes the first `limit` items of those that have expired. Returns
    /// whether more may be left.
    ///
    /// Call `remove_expired_outcomes` first. Statuses are stored among the outcomes of calls, so the search for due
    /// checks has to skip every expired outcome that is left.
    async fn sweep_outputs(&self, now: i64, limit: u32) -> Result<bool, Error>;
}
