//! Reads and changes the rows of single messages, in batches. A *note* is a small change, such as a new count of crash
//! marks.

use crate::batches::{Answers, Batches, Call};
use crate::limits::MAX_VALUE_BYTES;
use crate::request::SMALL_BYTES;
use crate::{Error, Incoming, Storage};
use leasehold_persistence::objects::messages::{Message, MessageId, MessageRead, Note, Pair, Waiting};
use leasehold_persistence::objects::{Error as StoreError, ObjectStore};
use leasehold_persistence::queue::KeyHash;
use std::sync::Arc;

impl Call for Pair {
    type Answer = Option<Waiting>;

    /// The key is random, so that any two reads can share a batch.
    fn key(&self) -> KeyHash {
        rand::random()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.first_messages(namespace, calls)
    }
}

impl Call for MessageRead {
    type Answer = Option<Message>;

    fn key(&self) -> KeyHash {
        self.id.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        self.max_bytes
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.messages(namespace, calls)
    }
}

/// Asks for the ids of the messages that follow the given message, from the same sender to the same receiver. The `u32`
/// is the most ids to return.
impl Call for (MessageId, u32) {
    type Answer = Vec<MessageId>;

    fn key(&self) -> KeyHash {
        self.0.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.successors(namespace, calls)
    }
}

impl Call for (MessageId, Note) {
    type Answer = bool;

    fn key(&self) -> KeyHash {
        self.0.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, bool> {
        store.note(namespace, calls)
    }
}

pub(super) struct Calls {
    firsts: Batches<Pair>,
    reads: Batches<MessageRead>,
    successors: Batches<(MessageId, u32)>,
    notes: Batches<(MessageId, Note)>,
}

impl Calls {
    pub fn start(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        Self {
            firsts: Batches::start(store, namespace),
            reads: Batches::start(store, namespace),
            successors: Batches::start(store, namespace),
            notes: Batches::start(store, namespace),
        }
    }
}

pub(super) fn unavailable(error: StoreError) -> Error {
    Error::StoreUnavailable(format!("messages: {error}"))
}

/// Each of these methods makes one attempt, and fails with [`Error::StoreUnavailable`]. `shard` is the sender's.
impl Storage {
    /// The oldest message of `pair`.
    pub async fn first_message(&self, pair: &Pair) -> Result<Option<Waiting>, Error> {
        self.messages.firsts.call(pair.shard, pair.clone(), None, self.deadline()).await.map_err(unavailable)
    }

    /// A message or a timer, unless it is gone or cancelled. Its arguments are left out only if they are beyond the limit.
    pub async fn message(&self, shard: u32, id: MessageId) -> Result<Option<Message>, Error> {
        let read = |max_bytes| self.messages.reads.call(shard, MessageRead { id, max_bytes }, None, self.deadline());
        match read(SMALL_BYTES).await.map_err(unavailable)? {
            Some(Message { args: Err(bytes @ ..=MAX_VALUE_BYTES), .. }) => read(bytes).await.map_err(unavailable),
            found => Ok(found),
        }
    }

    /// Up to `most` of the messages that follow `id` in its pair, without a gap. Large arguments are left out.
    ///
    /// `before_read` is called with each id before its row is read, so that it can pin the id.
    pub(super) async fn successors(
        &self,
        shard: u32,
        id: MessageId,
        most: u32,
        before_read: impl Fn(MessageId) -> Incoming,
    ) -> Result<Vec<(Incoming, Message)>, Error> {
        let ids = self.messages.successors.call(shard, (id, most), None, self.deadline()).await.map_err(unavailable)?;
        let next = Vec::from_iter(ids.into_iter().map(before_read));

        let read = |it: &Incoming| {
            self.messages.reads.call(shard, MessageRead { id: it.id(), max_bytes: SMALL_BYTES }, None, self.deadline())
        };
        let found = futures::future::try_join_all(next.iter().map(read)).await.map_err(unavailable)?;
        Ok(next.into_iter().zip(found).map_while(|(it, message)| Some((it, message?))).collect())
    }

    /// Changes a message. Returns whether it was there, and not locked.
    pub async fn note(&self, shard: u32, id: MessageId, note: Note) -> Result<bool, Error> {
        self.messages.notes.call(shard, (id, note), None, self.deadline()).await.map_err(unavailable)
    }
}
