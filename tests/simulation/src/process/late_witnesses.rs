//! An executor's way to the witnesses, on which requests can be held without breaking the connection.

use super::{Orders, told};
use async_trait::async_trait;
use leasehold_model::error::CallError;
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest, Poll, PollAnswer};
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use tokio::sync::watch;

pub struct LateWitnesses {
    pub inner: Arc<dyn Witnesses>,
    pub orders: watch::Receiver<Orders>,
}

#[async_trait]
impl Witnesses for LateWitnesses {
    async fn extend(&self, request: ExtensionRequest) -> Result<ExtensionAnswer, CallError> {
        told(self.orders.clone(), |orders| !orders.extends_late).await;
        self.inner.extend(request).await
    }

    async fn poll(&self, poll: Poll) -> Result<PollAnswer, CallError> {
        self.inner.poll(poll).await
    }
}
