//! Lists the keys of a kind. Any process can do that, because it needs no shard.

use crate::database_mark::MarkGuard;
use crate::{Error, Storage, limits, shard};
use leasehold_persistence::objects::Error as StoreError;
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout_at};

impl Storage {
    /// The first `limit` keys of `kind` after `after`, in byte order.
    ///
    /// # Errors
    /// A field is wrong, the database is not the cluster's, or it was away until the deadline.
    pub async fn keys(
        &self,
        kind: &str,
        after: Option<&str>,
        limit: u32,
        deadline: Instant,
    ) -> Result<Vec<Arc<str>>, Error> {
        limits::check_listing(kind, after, limit)?;
        if let Some(mismatch) = self.mark_guard.as_ref().and_then(MarkGuard::mismatch) {
            return Err(Error::StoreUnavailable(format!("the keys of {kind} cannot be read: {mismatch}")));
        }

        let mut why = "the database has not answered".to_owned();
        let mut failures = 0;
        let list = async {
            let _alone = self.listing.lock().await;
            loop {
                match self.merged_keys(kind, after.unwrap_or_default(), limit).await {
                    Ok(keys) => return Ok(keys),
                    Err(StoreError::Invalid(why)) => return Err(Error::InvalidField(format!("after: {why}"))),
                    Err(error) => why = error.to_string(),
                }
                sleep(shard::pause(failures)).await;
                failures += 1;
            }
        };

        let listed = timeout_at(deadline.min(self.deadline()), list).await;
        listed.unwrap_or_else(|_| Err(Error::StoreUnavailable(format!("the keys of {kind} cannot be read: {why}"))))
    }

    /// The first `limit` keys of all partitions together.
    async fn merged_keys(&self, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, StoreError> {
        let mut keys = Vec::new();
        for partition in &self.partitions {
            keys.extend(partition.store.keys(&self.namespace, kind, after, limit).await?);
            keys.sort();
            keys.truncate(limit as usize);
        }
        Ok(keys)
    }
}
