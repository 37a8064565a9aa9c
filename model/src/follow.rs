//! Followers: executors that managers never dial. They get their sets over a stream that they open (`FollowShards`).
//!
//! A follower is known by a mark in its id. So every leader knows it from the stored row, and the row needs no field that
//! an older manager would reject or drop.

use crate::ids::ExecutorId;
use crate::message::LeaseKey;

/// Bytes 6 to 9 of an id.
const MARK_BITS: u128 = 0xffff_ffff << 48;
/// Makes the id a UUID of version 8. Other executors have version 4.
const MARK: u128 = 0x8f01_a0f0 << 48;

impl ExecutorId {
    /// This id with the mark of a follower: `xxxxxxxx-xxxx-8f01-a0f0-xxxxxxxxxxxx`. The other 96 bits stay.
    #[must_use]
    pub const fn into_follower(self) -> Self {
        Self::from_u128((self.0.as_u128() & !MARK_BITS) | MARK)
    }

    /// Whether this executor is a follower. Its address is for callers only.
    #[must_use]
    pub const fn is_follower(self) -> bool {
        self.0.as_u128() & MARK_BITS == MARK
    }
}

/// `FollowShards`: a registered follower asks for its sets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Subscription {
    /// Who.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
}
