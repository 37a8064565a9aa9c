//! Followers: executors that managers never dial. They get their sets over a stream that they open (`FollowShards`).

use crate::ids::ExecutorId;
use crate::message::LeaseKey;

/// How an executor gets its sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ExecutorKind {
    /// The leader dials its address and pushes them.
    #[default]
    Dialled,
    /// It opens a stream, as library hosts and tunnelled executors do. Its address is for callers only.
    Follower,
}

/// `FollowShards`: a registered follower asks for its sets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Subscription {
    /// Who.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
}
