//! The released way to send any request over a [`Channel`].

use crate::channel::Channel;
use leasehold_model::compat::error::CallError;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

impl Channel {
    /// Sends any request.
    ///
    /// Kept for released programs. Its successor is [`Channel::forward`].
    ///
    /// # Errors
    /// As [`Channel::forward`].
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Body>, CallError> {
        Ok(self.forward(request).await?)
    }
}
