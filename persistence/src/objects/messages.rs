//! Messages and timers (M8 to M10). A commit of the sender stores one, and a commit of the receiver removes it.
//!
//! Nothing here is fenced: what a stale owner reads or notes can delay a message, and never lose or double it.

use super::evidence::{Evidence, LastFailure};
use super::{Error, ObjectId};
use async_trait::async_trait;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// It is random, from 1 to `i64::MAX`, so that a database which has gone back does not use it again.
pub type MessageId = i64;

/// Code that runs without a caller: a method of a kind, or the callback of its alarms.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Routine {
    /// The kind.
    pub kind: Arc<str>,
    /// `None` for the alarms.
    pub method: Option<Arc<str>>,
}

impl fmt::Display for Routine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.kind, self.method.as_deref().unwrap_or("on_alarm"))
    }
}

/// A message or a timer, as a commit sends it.
#[derive(Debug, Clone)]
pub struct NewMessage {
    /// Its id.
    pub id: MessageId,
    /// The receiver.
    pub to: ObjectId,
    /// The method to run.
    pub method: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// The time of a timer. For a message, when it was sent.
    pub due: i64,
    /// A timer has no order, and ends with its sender.
    pub is_timer: bool,
    /// The name of a timer.
    pub name: Option<Arc<str>>,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// The commit is refused if the pair would have more messages than this.
    pub max_backlog: u32,
}

/// A sender and a receiver. Their messages keep their order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pair {
    /// The sender's shard.
    pub shard: u32,
    /// The sender.
    pub from: ObjectId,
    /// The receiver.
    pub to: ObjectId,
}

/// What the sender's owner needs to know of a message or a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// Its id.
    pub id: MessageId,
    /// Who has sent it, and to whom.
    pub pair: Pair,
    /// The method to run.
    pub method: Arc<str>,
    /// As [`NewMessage::due`].
    pub due: i64,
    /// Whether it is a timer.
    pub is_timer: bool,
    /// Whether it is a timer whose sender was deleted.
    pub is_cancelled: bool,
    /// When its pause ends.
    pub retry_at: Option<i64>,
    /// How often it has failed.
    pub failures: u32,
    /// Why it failed last, without the traceback.
    pub error: Option<Arc<LastFailure>>,
    /// How many messages its pair has from this one on. It is 1 for a timer.
    pub backlog: u64,
}

impl Waiting {
    /// What it runs.
    #[must_use]
    pub fn routine(&self) -> Routine {
        Routine { kind: self.pair.to.kind.clone(), method: Some(self.method.clone()) }
    }

    /// Whether it is a task.
    #[must_use]
    pub fn is_task(&self) -> bool {
        super::tasks::task_of(&self.method).is_some()
    }

    /// When it may run next.
    #[must_use]
    pub fn time(&self) -> i64 {
        self.retry_at.unwrap_or(self.due)
    }
}

/// Asks for the timers and postponed messages of a shard, in the order of their [times](Waiting::time).
#[derive(Debug, Clone)]
pub struct TimedRead {
    /// The senders' shard.
    pub shard: u32,
    /// Only those with these times.
    pub times: RangeInclusive<i64>,
    /// Only those that run this.
    pub only: Option<Routine>,
    /// The most rows.
    pub limit: u32,
}

/// What the receiver's owner needs to know of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Who has sent it, and to whom.
    pub pair: Pair,
    /// The method to run.
    pub method: Arc<str>,
    /// `Err` has their size, if that is more than was allowed.
    pub args: Result<Arc<str>, usize>,
    /// As [`NewMessage::due`].
    pub due: i64,
    /// Whether it is a timer.
    pub is_timer: bool,
    /// The name of a timer.
    pub name: Option<Arc<str>>,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// How many of its runs began and did not end (K7).
    pub marks: u32,
}

/// Asks for a [`Message`].
#[derive(Debug, Clone, Copy)]
pub struct MessageRead {
    /// Its id.
    pub id: MessageId,
    /// The most bytes that its arguments may have.
    pub max_bytes: usize,
}

/// A change of one message. Repeating it does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// It pauses.
    Postpone {
        /// Until when.
        until: i64,
        /// How often it has failed.
        failures: u32,
        /// Why. `None` keeps the last reason.
        error: Option<Arc<Evidence>>,
    },
    /// Sets its crash marks.
    Marks(u32),
    /// Ends its pause, and lowers its marks to at most so many.
    Retry(u32),
    /// Removes it.
    Discard,
}

/// See the module. Without the tables, there are no messages.
#[async_trait]
pub trait MessageStore {
    /// The rows of each read, one read after the other.
    async fn timed(&self, namespace: &str, reads: &[TimedRead]) -> Result<Vec<Waiting>, Error>;

    /// For each shard, its first `limit` pairs with messages, or those after the given one. A backlog costs nothing here.
    async fn pairs(&self, namespace: &str, shards: &[(u32, Option<Pair>)], limit: u32) -> Result<Vec<Pair>, Error>;

    /// The oldest message of each pair.
    async fn first_messages(&self, namespace: &str, pairs: &[&Pair]) -> Result<Vec<Option<Waiting>>, Error>;

    /// For each message, up to so many of those that follow it in its pair, in order. One that is gone has none.
    async fn successors(&self, namespace: &str, firsts: &[&(MessageId, u32)]) -> Result<Vec<Vec<MessageId>>, Error>;

    /// Up to `limit` messages and timers of these shards that have failed and run again `before` a time, the oldest first.
    async fn failing(&self, namespace: &str, shards: &[u32], limit: u32, before: i64) -> Result<Vec<Waiting>, Error>;

    /// Up to `limit` messages and timers of these shards that run `routine`, and have had no [`Note::Retry`] since they failed.
    async fn paused(
        &self,
        namespace: &str,
        shards: &[u32],
        routine: &Routine,
        limit: u32,
    ) -> Result<Vec<MessageId>, Error>;

    /// Reads each message, unless it is gone or cancelled.
    async fn messages(&self, namespace: &str, reads: &[&MessageRead]) -> Result<Vec<Option<Message>>, Error>;

    /// Changes different messages in one transaction. Says of each whether it was there, and not locked.
    async fn note(&self, namespace: &str, notes: &[&(MessageId, Note)]) -> Result<Vec<bool>, Error>;
}
