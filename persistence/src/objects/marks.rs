//! Crash marks: what an owner notes so that the next one can find the work that ends processes (K7).
//!
//! They have tables and a schema version of their own, which older builds ignore. `leasehold-objects` decides what they mean.

use super::messages::Routine;
use super::{Error, Fence};
use async_trait::async_trait;
use std::sync::Arc;

/// How long a row is kept after its work was due, or was last marked.
pub const MARKS_KEPT_MS: i64 = 7 * 24 * 3600 * 1000;
/// The most marked keys in a [`Survey`].
pub const MAX_SURVEYED: u32 = 4096;

/// A sort of work that an owner runs without a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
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

/// One sort of work of one kind, in the shard of a fence.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The shard, and who asks.
    pub fence: Fence,
    /// The sort of work.
    pub work: Work,
    /// The kind of the objects.
    pub kind: Arc<str>,
}

/// What earlier owners have left in a [`Scope`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// An [`Entry::Begin`] has no [`Entry::End`].
    pub is_begun: bool,
    /// Some key is watched, with or without marks.
    pub is_watched: bool,
    /// The keys that have marks, those with the most first.
    pub marks: Vec<(Arc<str>, u32)>,
}

/// One write in a [`Scope`]. Repeating it does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// The owner is about to run work.
    Begin,
    /// All work that it began has ended.
    End,
    /// Sets the marks of a key, if it is watched.
    Mark(Arc<str>, u32),
    /// The key has no marks, and is not watched any more.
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

/// An entry, and where it goes.
pub type MarkWrite = (Scope, Entry);

/// The answer to a [`MarkWrite`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marked {
    /// It is durable.
    Applied,
    /// The key of an [`Entry::Mark`] is not watched, so nothing was written.
    NotWatched,
    /// The writer's fence is not the recorded one.
    OtherFence,
}

/// The last alarm of a page. Only the store that made it can read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    pub(super) due: String,
    pub(super) key: String,
}

/// See the module. The first call makes the tables. [`Error::Invalid`] says that they cannot be used, and names the remedy.
#[async_trait]
pub trait MarkStore {
    /// Reads each scope.
    async fn survey(&self, namespace: &str, scopes: &[&Scope]) -> Result<Vec<Survey>, Error>;

    /// Watches the keys of the next `limit` alarms in `scope`, and leaves their marks. `None` after the last page.
    async fn watch_alarms(
        &self,
        namespace: &str,
        scope: &Scope,
        after: Option<&Cursor>,
        limit: u32,
    ) -> Result<Option<Cursor>, Error>;

    /// Writes entries of different keys or scopes in one transaction.
    async fn write_marks(&self, namespace: &str, writes: &[&MarkWrite]) -> Result<Vec<Marked>, Error>;

    /// Forgets up to `limit` keys of any namespace that have expired, and have fewer marks than `below`. Returns how many.
    async fn remove_expired_marks(&self, below: u32, limit: u32) -> Result<u64, Error>;

    /// The circuit breaker of each routine that has one, as JSON text. It makes no table.
    async fn breakers(&self, namespace: &str) -> Result<Vec<(Routine, String)>, Error>;

    /// Stores `new` as the breaker of `routine`, unless that is another than `old`. Returns whether it has.
    async fn swap_breaker(
        &self,
        namespace: &str,
        routine: &Routine,
        old: Option<&str>,
        new: &str,
    ) -> Result<bool, Error>;
}
