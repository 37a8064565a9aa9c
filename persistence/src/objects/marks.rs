//! Crash marks identify an alarm whose callback keeps crashing its process. A crash itself leaves no record of its
//! cause.
//!
//! Marking every run would cost extra writes, so runs are marked only after a crash:
//!
//! 1. An owner writes [`Entry::Begin`] before it first runs the alarms of a kind in a shard. It writes [`Entry::End`]
//!    when it hands the shard over.
//! 2. The next owner reads a [`Survey`]. If it finds a `Begin` without an `End`, it assumes a crash. It then *watches*
//!    every key that has an alarm, which gives each of them a row with no marks.
//! 3. Before an owner runs the alarm of a watched key, it raises the key's marks with [`Entry::Mark`]. When the
//!    callback has ended, it removes the row with [`Entry::Forget`].
//!
//! So a key's *marks* count its runs that began and never ended. This module only stores them.
//! `leasehold-objects-storage` decides at how many marks an alarm is run apart from others, or stopped. A message keeps
//! its [marks](super::messages::Message::marks) in its own row.
//!
//! Marks stop one key at a time. A *circuit breaker*, which is stored here too, holds back a whole [`Routine`].
//!
//! These tables have schema versions of their own, which older builds ignore.

use super::messages::Routine;
use super::{Error, Fence};
use async_trait::async_trait;
use std::sync::Arc;

/// How long a key stays watched. The time counts from when its work was due or when it was last marked, whichever is
/// later.
pub const MARKS_KEPT_MS: i64 = 7 * 24 * 3600 * 1000;
/// The most marked keys in a [`Survey`].
pub const MAX_SURVEYED: u32 = 4096;

/// A sort of work that an owner runs without a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// The callback of an alarm.
    Alarm,
}

impl Work {
    /// Its stored name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alarm => "alarm",
        }
    }
}

/// Crashes are tracked separately for each scope. A scope is one sort of work, for the objects of one kind in one
/// shard.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The fence of the owner that asks, which names the shard.
    pub fence: Fence,
    /// The sort of work.
    pub work: Work,
    /// The kind of the objects.
    pub kind: Arc<str>,
}

/// What earlier owners have left in a [`Scope`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Whether an [`Entry::Begin`] has no [`Entry::End`], which means that an owner may have crashed.
    pub is_begun: bool,
    /// Whether any key is watched, with or without marks.
    pub is_watched: bool,
    /// The keys that have marks, each with its number of marks. The keys with the most marks come first, and at most
    /// `MAX_SURVEYED` are listed.
    pub marks: Vec<(Arc<str>, u32)>,
}

/// One write in a [`Scope`]. Repeating it does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// The owner is about to run work.
    Begin,
    /// The owner hands the shard over, and all work that it began has ended.
    End,
    /// Sets the number of a key's marks. It does nothing unless the key is watched.
    Mark(Arc<str>, u32),
    /// Removes a key's marks, and stops watching it.
    Forget(Arc<str>),
}

impl Entry {
    /// Its key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::Begin | Self::End => None,
            Self::Mark(key, _) | Self::Forget(key) => Some(key),
        }
    }
}

/// An entry, and the scope in which it is written.
pub type MarkWrite = (Scope, Entry);

/// The answer to a [`MarkWrite`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marked {
    /// The entry is durable.
    Applied,
    /// The key of an [`Entry::Mark`] is not watched, so nothing was written.
    NotWatched,
    /// The writer's fence is not the recorded one.
    OtherFence,
}

/// Where [`MarkStore::watch_alarms`] goes on: the last alarm of a page. Only the store that made a cursor can read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    pub(super) due: String,
    pub(super) key: String,
}

/// Stores crash marks and circuit breakers.
///
/// The first call makes the tables. [`Error::Invalid`] says that they cannot be used, and names the remedy.
#[async_trait]
pub trait MarkStore {
    /// Reads what earlier owners have left in each scope.
    async fn survey(&self, namespace: &str, scopes: &[&Scope]) -> Result<Vec<Survey>, Error>;

    /// Watches the keys of the next `limit` alarms in `scope`. A key that is watched already keeps its marks.
    ///
    /// Returns the cursor for the next call, or `None` after the last page.
    async fn watch_alarms(
        &self,
        namespace: &str,
        scope: &Scope,
        after: Option<&Cursor>,
        limit: u32,
    ) -> Result<Option<Cursor>, Error>;

    /// Writes all entries in one transaction. No two of them may be for the same key in the same scope.
    async fn write_marks(&self, namespace: &str, writes: &[&MarkWrite]) -> Result<Vec<Marked>, Error>;

    /// Stops watching up to `limit` expired keys, in all namespaces. Keys with `below` or more marks are kept. Returns
    /// how many.
    async fn remove_expired_marks(&self, below: u32, limit: u32) -> Result<u64, Error>;

    /// The circuit breaker of each routine that has one, as JSON text. It makes no table.
    async fn breakers(&self, namespace: &str) -> Result<Vec<(Routine, String)>, Error>;

    /// Stores `new` as the breaker of `routine`, if the routine has none or still has `old`. Returns whether it did.
    async fn swap_breaker(
        &self,
        namespace: &str,
        routine: &Routine,
        old: Option<&str>,
        new: &str,
    ) -> Result<bool, Error>;
}
