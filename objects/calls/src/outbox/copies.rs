//! Keeps a copy of each small message that this process has just sent. The message's first delivery carries the copy,
//! which saves the receiver a read of the database.
//!
//! A copy never decides whether a message takes effect: the receiver's commit is refused if the row is gone. But a method
//! should not even run for such a message. So a copy is used once, and all copies are dropped whenever the outbox
//! reads a shard anew: after an operator's command, a move or a restore, and each minute.

use crate::wire::MessageCopy;
use hashlink::LruCache;
use leasehold_objects_storage::ObjectId;
use leasehold_persistence::objects::messages::{MessageId, NewMessage};

const MAX_COPIES: usize = 4096;
/// A message with larger arguments gets no copy, so that its delivery still fits into a bundle.
const MAX_ARGS_BYTES: usize = 1024;

pub(super) struct Copies(LruCache<MessageId, MessageCopy>);

impl Default for Copies {
    fn default() -> Self {
        Self(LruCache::new(MAX_COPIES))
    }
}

impl Copies {
    /// Keeps a copy of `message` if it is small. Do not pass a timer, because a later turn may cancel that.
    pub fn keep(&mut self, from: &ObjectId, message: &NewMessage) {
        if message.args.len() <= MAX_ARGS_BYTES {
            self.0.insert(message.id, MessageCopy::of(from, message));
        }
    }

    pub fn take(&mut self, id: MessageId) -> Option<MessageCopy> {
        self.0.remove(&id)
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
