//! How older peers and the stores tell a follower: by a mark in its id. So a row needs no field that an older manager would
//! reject or drop.

use crate::follow::ExecutorKind;
use crate::ids::{ExecutorId, InvalidValue};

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

/// The kind of an executor that says whether it is a `follower`. An older one does not say.
///
/// # Errors
/// It contradicts its id, so the next leader would read another kind from the store.
pub fn stated_kind(id: ExecutorId, follower: Option<bool>) -> Result<ExecutorKind, InvalidValue> {
    match follower {
        Some(stated) if stated != id.is_follower() => {
            Err(InvalidValue::new("follower", stated, "what the mark in executor_id says"))
        }
        Some(_) | None => Ok(kind_of(id)),
    }
}
