//! What earlier releases promised of a [`ManagerHandle`].

use super::ManagerHandle;
use leasehold_model::CallError;
use leasehold_model::compat::status::Overview;

impl ManagerHandle {
    /// [`ManagerHandle::cluster_overview`] in its released shape.
    ///
    /// # Errors
    /// `NOT_LEADER` or `OVERLOADED`.
    pub async fn overview(&self) -> Result<Overview, CallError> {
        Ok(self.cluster_overview().await?.into())
    }
}
