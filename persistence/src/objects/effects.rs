//! What a commit stores beside the object's row: entries, messages, and the outcomes of calls.
//!
//! These *effects* have tables and a schema version of their own, which older builds ignore. The first commit with
//! effects makes the tables.
//!
//! If the answer to a commit is lost, its writer must find out whether it was applied. So each commit with effects leaves
//! a [`CommitMarker`], which the writer can look up.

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

/// Identifies one commit. It is random, from 1 to `i64::MAX`, so that it is not used again after the database has been
/// restored to an earlier state.
///
/// If an object's [life](super::entries) begins with this commit, the receipt identifies that life too.
pub type Receipt = i64;

/// The row that a commit stores or removes, so that its writer can tell that it was applied.
///
/// Another commit may have stored the same outcome, or consumed the same message. So with those markers, the commit must
/// raise the version of its object's row, and the writer must check that row too.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum CommitMarker {
    /// The commit stores its receipt, as an outcome with the id [`Effects::receipt_id`].
    #[default]
    Receipt,
    /// One of the commit's outcomes, by its id. It must be kept beyond the commit's deadline.
    Outcome(Arc<str>),
    /// One of the messages that the commit consumes.
    Consumed(MessageId),
}

/// The effects of one commit.
#[derive(Debug, Clone, Default)]
pub struct Effects {
    /// Identifies the commit.
    pub receipt: Receipt,
    /// How long the receipt is kept. That must outlast the commit's deadline.
    pub receipt_kept_ms: i64,
    /// What shows that the commit was applied.
    pub marker: CommitMarker,
    /// The changes of each log or map.
    pub entries: Vec<EntryChanges>,
    /// The messages and timers to send, in order. A timer replaces the one that has its name.
    pub sends: Vec<NewMessage>,
    /// The names of timers to remove.
    pub cancels: Vec<Arc<str>>,
    /// The outcomes of the calls that the commit completes. The commit fails as a conflict if one of them is stored
    /// already.
    pub outcomes: Vec<CallOutcome>,
    /// The messages that the commit has handled, and removes. The commit fails as a conflict if one of them is gone, or
    /// is a timer whose sender was deleted.
    pub consumes: Vec<MessageId>,
    /// The messages from other partitions that the commit has handled, and adds to the [inbox](super::inbox). Each
    /// `Arc` pins its id: while a commit holds the `Arc`, the owner does not remove that id from the inbox.
    pub receives: Vec<Arc<Received>>,
    /// The task attempts whose calls this commit carries out, each as the task's id and the attempt's record. The
    /// commit fails as a conflict if a stored record differs, because that attempt is then over.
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
    /// A time in Unix milliseconds. A commit that arrives after it is refused.
    At(i64),
    /// So many milliseconds after the commit.
    After(i64),
}

impl Effects {
    /// The id of the outcome that stores this commit's receipt.
    #[must_use]
    pub fn receipt_id(&self) -> Arc<str> {
        format!("receipt:{}", self.receipt).into()
    }

    /// The size of its entries, arguments and outcomes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let entries: usize = self.entries.iter().map(EntryChanges::bytes).sum();
        let sends: usize = self.sends.iter().map(|it| it.args.len() + it.to.key.len()).sum();
        let outcomes: usize = self.outcomes.iter().map(|it| it.outcome.len()).sum();
        entries + sends + outcomes
    }

    /// Whether the commit stores entries or timers, which end when the object's row is deleted.
    #[must_use]
    pub fn needs_life(&self) -> bool {
        !self.entries.is_empty() || self.sends.iter().any(|it| it.is_timer)
    }

    /// The names of the timers that it cancels or replaces.
    pub fn ended_timers(&self) -> impl Iterator<Item = &Arc<str>> {
        self.ended_names().map(|(name, _)| name)
    }

    /// The names of [`Self::ended_timers`], each with a flag that says whether result timers are kept.
    ///
    /// A finished task becomes a timer that delivers its result, and that timer keeps the task's name. Starting a new
    /// task under the name does not remove such a timer, so the flag is `true` then.
    pub(super) fn ended_names(&self) -> impl Iterator<Item = (&Arc<str>, bool)> {
        let replaced = self.sends.iter().filter_map(|send| {
            let name = send.name.as_ref()?;
            let is_task = task_of(&send.method).is_some();
            Some((name, is_task))
        });
        self.cancels.iter().map(|name| (name, false)).chain(replaced)
    }

    /// The last number of each log that it changes.
    #[must_use]
    pub fn logs(&self) -> Logs {
        self.entries.iter().filter(|it| it.of.is_log).map(|it| (it.of.name.clone(), it.last)).collect()
    }

    /// The rows to store in the table `outcomes`: the outcomes of calls, and the receipt if that is the marker.
    pub(super) fn stored_outcomes(&self) -> impl Iterator<Item = CallOutcome> {
        let expiry = Expiry::After(self.receipt_kept_ms);
        let receipt = (self.marker == CommitMarker::Receipt).then(|| CallOutcome {
            id: self.receipt_id(),
            outcome: "null".into(),
            expiry,
        });
        self.outcomes.iter().cloned().chain(receipt)
    }

    /// Each send with its position among this commit's messages to the same receiver, from 1. A timer has 0.
    pub(super) fn counted_sends(&self) -> impl Iterator<Item = (&NewMessage, u32)> {
        let mut counts = HashMap::<&ObjectId, u32>::new();
        self.sends.iter().map(move |send| {
            if send.is_timer {
                return (send, 0);
            }
            let count = counts.entry(&send.to).or_insert(0);
            *count += 1;
            (send, *count)
        })
    }
}
