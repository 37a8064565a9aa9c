//! How an executor learns which shards it owns.
//!
//! The leader dials some executors and pushes their shard sets. The others, called *followers* here, open a stream to
//! the leader (`FollowShards`), so they need no port that managers can reach.

use crate::ids::ExecutorId;
use crate::message::LeaseKey;

/// How an executor gets its shard sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ExecutorKind {
    /// The leader dials the executor's address and pushes the sets.
    #[default]
    Dialled,
    /// The executor opens a stream, as library hosts and tunnelled executors do. Its address is for callers only.
    Follower,
}

/// `FollowShards`: a registered follower asks for its sets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Subscription {
    /// The follower's id.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
}
