//! The ids of messages that have taken effect in this partition, and were sent in another.
//!
//! Such a commit cannot remove the sender's row. It stores the message's id instead, and is a conflict if that is there.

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
    /// The shard that has its row.
    pub sender_shard: u32,
}

/// See the module.
#[async_trait]
pub trait InboxStore: Send + Sync {
    /// Whether each is stored.
    async fn contains(&self, namespace: &str, messages: &[&Received]) -> Result<Vec<bool>, Error>;

    /// The first `limit` of these shards that come `after` one, in order.
    async fn list(&self, namespace: &str, shards: &[u32], after: Received, limit: u32) -> Result<Vec<Received>, Error>;

    /// For the sender's partition: whether the row of each is gone, and stays so through a failover.
    async fn confirm_gone(&self, namespace: &str, ids: &[MessageId]) -> Result<Vec<bool>, Error>;

    /// Removes each id whose fence is the recorded one.
    async fn forget(&self, namespace: &str, ids: &[&(Fence, MessageId)]) -> Result<(), Error>;
}
