//! Methods of [`ManagerHandle`] that are kept for programs written against earlier releases.

use super::ManagerHandle;
use leasehold_model::CallError;
use leasehold_model::compat::status::Overview;

impl ManagerHandle {
    /// The cluster at one moment.
    ///
    /// Kept for released programs. Its successor is [`ManagerHandle::cluster_overview`].
    ///
    /// # Errors
    /// `NOT_LEADER` or `OVERLOADED`.
    pub async fn overview(&self) -> Result<Overview, CallError> {
        Ok(self.cluster_overview().await?.into())
    }
}
