//! Messages and timers. The sender's commit stores a message, and the receiver's commit removes it. So it takes effect
//! exactly once.
//!
//! The sender's owner finds the messages that are due, and hands their ids to the receiver's owner. Between those two
//! commits, a [`Note`] records a pause, a failure or a crash mark.
//!
//! The calls of this module need no fence. A former owner that still makes them can delay a message, but cannot lose it
//! or make it run twice.

use super::evidence::{Evidence, LastFailure};
use super::{Error, ObjectId};
use async_trait::async_trait;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Identifies a message, a timer or a task. It is random, from 1 to `i64::MAX`, so that it is not used again after the
/// database has been restored to an earlier state.
pub type MessageId = i64;

/// When something was stored, by the database's own clock, in Unix microseconds. It orders messages and deletions.
pub type StoreTime = i64;

/// Code that runs without a caller: a method of a kind, or the callback of its alarms.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Routine {
    /// The kind.
    pub kind: Arc<str>,
    /// The method, or `None` for the kind's alarms.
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
    /// The arguments: a JSON array, as text.
    pub args: Arc<str>,
    /// The time of a timer. For a message, when it was sent.
    pub due: i64,
    /// Whether this is a timer. Timers keep no order within their pair, and end when their sender is deleted.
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
    /// The number of messages in its pair, counting this one and those after it. It is 1 for a timer.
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

/// What the receiver's owner needs to know of a message or a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Who has sent it, and to whom.
    pub pair: Pair,
    /// The method to run.
    pub method: Arc<str>,
    /// The arguments as JSON text. `Err` has their size, if that is more than the read allows.
    pub args: Result<Arc<str>, usize>,
    /// As [`NewMessage::due`].
    pub due: i64,
    /// Whether it is a timer.
    pub is_timer: bool,
    /// The name of a timer.
    pub name: Option<Arc<str>>,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// Its [crash marks](super::marks): how many of its marked runs began and did not end.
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

/// Asks for the [`Envelope`]s of all namespaces, in the order of their ids.
#[derive(Debug, Clone, Copy)]
pub struct EnvelopeRead {
    /// The lowest id that is wanted.
    pub from: MessageId,
    /// The most rows.
    pub limit: u32,
}

/// Whom a message, a timer or a task is for, and since when it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// Its id.
    pub id: MessageId,
    /// Its namespace.
    pub namespace: String,
    /// The receiver.
    pub to: ObjectId,
    /// When it was stored. A row from before [`MessageStore::record_store_times`] has no such time. A message then has
    /// the time at which it was sent, by its sender's clock, and a timer has 0.
    pub stored_at: StoreTime,
}

/// A change of one message. Repeating it does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// Pauses the message.
    Postpone {
        /// When the pause ends.
        until: i64,
        /// How often the message has failed.
        failures: u32,
        /// Why it failed. `None` keeps the evidence of the last failure.
        error: Option<Arc<Evidence>>,
    },
    /// Sets the number of the message's crash marks.
    Marks(u32),
    /// Ends the message's pause, and lowers its crash marks to this number if it has more.
    Retry(u32),
    /// Removes the message.
    Discard,
}

/// Reads and annotates stored messages. A database that lacks their tables has no messages.
#[async_trait]
pub trait MessageStore {
    /// The rows that `reads` ask for in one list: all of the first read, then all of the second, and so on.
    async fn timed(&self, namespace: &str, reads: &[TimedRead]) -> Result<Vec<Waiting>, Error>;

    /// For each shard, up to `limit` pairs that have messages, beginning after the pair that is given with the shard.
    /// The time that this takes does not depend on how many messages a pair has.
    async fn pairs(&self, namespace: &str, shards: &[(u32, Option<Pair>)], limit: u32) -> Result<Vec<Pair>, Error>;

    /// The oldest message of each pair.
    async fn first_messages(&self, namespace: &str, pairs: &[&Pair]) -> Result<Vec<Option<Waiting>>, Error>;

    /// The ids of the messages that follow each given one in its pair, in order. Each element of `firsts` is an id and
    /// the most successors to return. A message that is gone has none.
    async fn successors(&self, namespace: &str, firsts: &[&(MessageId, u32)]) -> Result<Vec<Vec<MessageId>>, Error>;

    /// Up to `limit` messages and timers of `shards` that have failed, and whose next run is earlier than `before`. The
    /// oldest come first.
    async fn failing(&self, namespace: &str, shards: &[u32], limit: u32, before: i64) -> Result<Vec<Waiting>, Error>;

    /// Up to `limit` messages and timers of `shards` that run `routine`, have failed, and have had no [`Note::Retry`]
    /// since.
    async fn paused(
        &self,
        namespace: &str,
        shards: &[u32],
        routine: &Routine,
        limit: u32,
    ) -> Result<Vec<MessageId>, Error>;

    /// Reads each message, unless it is gone or cancelled.
    async fn messages(&self, namespace: &str, reads: &[&MessageRead]) -> Result<Vec<Option<Message>>, Error>;

    /// The envelopes that each of `reads` asks for.
    async fn envelopes(&self, reads: &[&EnvelopeRead]) -> Result<Vec<Vec<Envelope>>, Error>;

    /// Adds the column for [`Envelope::stored_at`] to a table that an older build has made. It does nothing while a long
    /// transaction uses the table, so call it again from time to time. Call it on the whole store, not on a partition.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the column is missing, and this login may not add it.
    async fn record_store_times(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Applies all notes in one transaction. Each note must be for a different message. A message that is gone or
    /// locked is not changed, and gets `false`.
    async fn note(&self, namespace: &str, notes: &[&(MessageId, Note)]) -> Result<Vec<bool>, Error>;
}
