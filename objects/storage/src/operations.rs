//! Removes what is left of an object after an operator has deleted its row.

use crate::request::Request;
use crate::{Error, ObjectId, Storage};
use leasehold_shards::Lease;
use std::sync::Arc;
use tokio::time::Instant;

impl Storage {
    /// Removes the results and outcomes of a deleted object. Call it in the object's turn, and do not cancel it.
    ///
    /// # Errors
    /// Some rows may be left. The call is safe to repeat.
    pub async fn erase(self: &Arc<Self>, lease: &Lease, id: &ObjectId, deadline: Instant) -> Result<(), Error> {
        self.partition(lease.shard()).erased.notify_one();
        Request::new(self, lease, id, 0, deadline)?.erase().await
    }
}
