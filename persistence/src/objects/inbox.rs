//! The inbox makes a message from another partition take effect only once.
//!
//! A commit that handles a message usually removes the message's row. It cannot do so if that row is in another
//! partition. Instead, it stores the message's id in the inbox of its own partition. If the id is there already, the
//! commit fails as a conflict. Once the message's row is gone for good, the id can be removed from the inbox.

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

    /// Whether the row of each message is gone, so that not even a failover brings it back. Call this on the sender's
    /// partition, which has those rows.
    async fn confirm_gone(&self, namespace: &str, ids: &[MessageId]) -> Result<Vec<bool>, Error>;

    /// Removes each id from the inbox, if the fence that is given with it is the one in the shard's record.
    async fn forget(&self, namespace: &str, ids: &[&(Fence, MessageId)]) -> Result<(), Error>;
}
