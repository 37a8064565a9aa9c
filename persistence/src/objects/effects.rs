//! What a commit stores beside the object's row: entries, messages, and the outcomes of calls.
//!
//! These have tables and a schema version of their own, which older builds ignore. The first such commit makes them.

use super::ObjectId;
use super::entries::{EntryChanges, Logs};
use super::inbox::Received;
use super::messages::{MessageId, NewMessage};
use super::tasks::task_of;
use std::collections::HashMap;
use std::sync::Arc;

/// How long an outcome stays after it has expired, so that a commit which has just checked its expiry still finds it.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) const EXPIRY_MARGIN_MS: i64 = 60_000;

/// Names one commit. It is random, from 1 to `i64::MAX`, so that a database which has gone back does not use it again.
///
/// It also names the life of an object that begins with this commit.
pub type Receipt = i64;

/// See the module.
#[derive(Debug, Clone, Default)]
pub struct Effects {
    /// Stored with the commit, so that it can be looked up as the outcome [`receipt_id`](Self::receipt_id).
    pub receipt: Receipt,
    /// For how long. It must outlast the commit's deadline.
    pub receipt_kept_ms: i64,
    /// One of its outcomes that outlasts that deadline too. With the row's new version, it stands in for the receipt.
    pub receipt_outcome: Option<Arc<str>>,
    /// One for each log or map.
    pub entries: Vec<EntryChanges>,
    /// In order. A timer replaces the one that has its name.
    pub sends: Vec<NewMessage>,
    /// The names of timers to remove.
    pub cancels: Vec<Arc<str>>,
    /// The commit is a conflict if one of these is stored already.
    pub outcomes: Vec<CallOutcome>,
    /// The messages that it removes. It is a conflict if one is gone, or is a timer whose sender was deleted.
    pub consumes: Vec<MessageId>,
    /// The messages of other partitions that it adds to the inbox. Their owner forgets none while it is referred to.
    pub receives: Vec<Arc<Received>>,
    /// The tasks whose attempts have called it, each with the record that it must have. Otherwise it is a conflict.
    pub attempts: Vec<(MessageId, Arc<str>)>,
}

/// How a call has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallOutcome {
    /// The call's id within its object.
    pub id: Arc<str>,
    /// JSON text.
    pub outcome: Arc<str>,
    /// When it may be removed.
    pub expiry: Expiry,
}

/// A time by the store's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// In Unix milliseconds. A later commit is refused.
    At(i64),
    /// So many milliseconds after the commit.
    After(i64),
}

impl Effects {
    /// The id of an outcome that is stored if this commit is.
    #[must_use]
    pub fn receipt_id(&self) -> Arc<str> {
        self.receipt_outcome.clone().unwrap_or_else(|| format!("receipt:{}", self.receipt).into())
    }

    /// The size of its entries, arguments and outcomes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let entries: usize = self.entries.iter().map(EntryChanges::bytes).sum();
        let sends: usize = self.sends.iter().map(|it| it.args.len() + it.to.key.len()).sum();
        entries + sends + self.outcomes.iter().map(|it| it.outcome.len()).sum::<usize>()
    }

    /// Whether it stores something that ends with the object's row.
    #[must_use]
    pub fn needs_life(&self) -> bool {
        !self.entries.is_empty() || self.sends.iter().any(|it| it.is_timer)
    }

    /// The names of the timers that it cancels or replaces.
    pub fn ended_timers(&self) -> impl Iterator<Item = &Arc<str>> {
        self.ended_names().map(|(name, _)| name)
    }

    /// The same, each with whether the results of ended tasks stay. They do if a task takes the name.
    pub(super) fn ended_names(&self) -> impl Iterator<Item = (&Arc<str>, bool)> {
        let replaced = self.sends.iter().filter_map(|it| Some((it.name.as_ref()?, task_of(&it.method).is_some())));
        self.cancels.iter().map(|name| (name, false)).chain(replaced)
    }

    /// The last number of each log that it changes.
    #[must_use]
    pub fn logs(&self) -> Logs {
        self.entries.iter().filter(|it| it.of.is_log).map(|it| (it.of.name.clone(), it.last)).collect()
    }

    /// The outcomes, and the receipt as one more if it needs a row.
    pub(super) fn stored_outcomes(&self) -> impl Iterator<Item = CallOutcome> {
        let (id, expiry) = (self.receipt_id(), Expiry::After(self.receipt_kept_ms));
        self.outcomes.iter().cloned().chain(self.receipt_outcome.is_none().then(|| CallOutcome {
            id,
            outcome: "null".into(),
            expiry,
        }))
    }

    /// Each send, and which one of its pair it is in this commit, from 1. A timer has 0.
    pub(super) fn counted_sends(&self) -> impl Iterator<Item = (&NewMessage, u32)> {
        let mut counts = HashMap::<&ObjectId, u32>::new();
        self.sends.iter().map(move |send| match send.is_timer {
            true => (send, 0),
            false => (send, *counts.entry(&send.to).and_modify(|count| *count += 1).or_insert(1)),
        })
    }
}
