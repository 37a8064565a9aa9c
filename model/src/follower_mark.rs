//! A follower is marked in its id. The stores have no other field for an executor's kind.

use crate::follow::ExecutorKind;
use crate::ids::ExecutorId;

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

/// The kind that an id from the wire or from a store stands for.
#[must_use]
pub const fn kind_of(id: ExecutorId) -> ExecutorKind {
    if id.is_follower() { ExecutorKind::Follower } else { ExecutorKind::Dialled }
}
