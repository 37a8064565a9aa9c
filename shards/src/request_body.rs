//! The body type of the requests that this crate passes to a service.

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use leasehold_rpc::tunnel::Body;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tower::BoxError;

/// The streamed body of a request that came through a tunnel, this crate's server or a [`ShardLayer`](crate::ShardLayer).
#[derive(Debug)]
pub struct RequestBody(pub(crate) Body);

impl RequestBody {
    pub(crate) fn new(body: impl http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> Self {
        Self(Body::new(body))
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.0).poll_frame(cx).map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
