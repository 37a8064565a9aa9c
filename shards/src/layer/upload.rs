//! The body of a request whose shard the layer has entered.
//!
//! A caller that stops sending must not hold up a hand-over. So this wrapper tells the [`Admission`] when the service
//! is waiting for the caller.

use super::admission::Admission;
use crate::RequestBody;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// A request's body that fails once the request is cut, even if another task reads it.
pub(super) struct Upload {
    pub(super) body: RequestBody,
    pub(super) admission: Arc<Admission>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.admission.check().map_err(io::Error::other)?;
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.admission.set_waiting_for_upload(polled.is_pending());
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.admission.set_waiting_for_upload(false);
    }
}
