//! What an operator's deletion needs beyond a commit (U9).

use crate::request::Request;
use crate::{Error, ObjectId, Storage};
use leasehold_shards::Lease;
use std::sync::Arc;
use tokio::time::Instant;

impl Storage {
    /// Removes the results and outcomes of a deleted object. Run it to its end, in the object's turn.
    ///
    /// # Errors
    /// Some may be left. It may be repeated.
    pub async fn erase(self: &Arc<Self>, lease: &Lease, id: &ObjectId, deadline: Instant) -> Result<(), Error> {
        self.partition(lease.shard()).erased.notify_one();
        Request::new(self, lease, id, 0, deadline)?.erase().await
    }
}
