//! The inbox makes a message from another partition take effect only once.
//!
//! A commit that handles a message usually removes the message's row. It cannot do so if that row is in another
//! partition. It stores the message's id in its own partition's inbox instead, and is a conflict if the id is there
//! already. Once the row is gone for good, the id can be removed.

use super::messages::MessageId;
use super::{Error, Fence};
use async_trait::async_trait;

/// A message in an inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Received {
    /// The receiver's shard.
    pub shard: u32,
    /// The message's id.
    pub id: MessageId,
    /// The sender's shard, which has the message's row.
    pub sender_shard: u32,
}

/// The inbox of one partition.
#[async_trait]
pub trait InboxStore: Send + Sync {
    /// Whether each of `messages` is in the inbox.
    async fn contains(&self, namespace: &str, messages: &[&Received]) -> Result<Vec<bool>, Error>;

    /// Up to `limit` messages that `shards` have received, in order, beginning with the one that follows `after`.
    async fn list(&self, namespace: &str, shards: &[u32], after: Received, limit: u32) -> Result<Vec<Received>, Error>;

    /// Whether the row of each message is gone, so that not even a failover brings it back. Ask the sender's partition.
    async fn confirm_gone(&self, namespace: &str, ids: &[MessageId]) -> Result<Vec<bool>, Error>;

    /// Removes each id from the inbox, if the fence beside it is the recorded one.
    async fn forget(&self, namespace: &str, ids: &[&(Fence, MessageId)]) -> Result<(), Error>;
}
