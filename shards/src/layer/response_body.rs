//! The body type of the layer's answers.
//!
//! It hides the type of the service's body. It also polls that body in its request's scope, because the code that
//! streams an answer may enter shards too.

use crate::scope::{CURRENT, Scope};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};
use tower::BoxError;

/// The streamed body of an answer that has passed a [`ShardLayer`](crate::ShardLayer).
pub struct ResponseBody {
    body: UnsyncBoxBody<Bytes, io::Error>,
    scope: Option<Arc<Scope>>,
}

impl ResponseBody {
    pub(super) fn new(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> Self {
        Self { body: body.map_err(io::Error::other).boxed_unsync(), scope: None }
    }

    /// Polls the body in `scope`, so that shards entered while it streams count as entered by its request.
    pub(super) fn within(self, scope: Arc<Scope>) -> Self {
        Self { scope: Some(scope), ..self }
    }
}

impl From<String> for ResponseBody {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let scope = self.scope.clone();
        let mut poll = || Pin::new(&mut self.body).poll_frame(cx);
        if scope.is_some() { CURRENT.sync_scope(scope, poll) } else { poll() }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl fmt::Debug for ResponseBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseBody").finish_non_exhaustive()
    }
}
