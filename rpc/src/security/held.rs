//! Ends a stream or a tunnel when the token that admitted it is removed from its file.
//!
//! A token is checked when a request begins. A stream can last much longer, so it keeps its tokens, and checks them
//! again after each reload of the token files.

use super::{Security, TokenKind};
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::{HeaderMap, HeaderValue};

type LastFrame = fn() -> Result<Frame<Bytes>, Status>;

/// The tokens that admitted a request. The request may continue as long as at least one of them is still valid.
#[derive(Clone, Default)]
pub struct HeldTokens {
    security: Security,
    /// The tokens with their kinds. It is empty if the request needed none.
    tokens: Vec<(TokenKind, Box<[u8]>)>,
}

impl HeldTokens {
    pub(crate) fn new(security: &Security, kinds: impl Iterator<Item = TokenKind>, headers: &HeaderMap) -> Self {
        let tokens = kinds.filter_map(|kind| Some((kind, kind.find(headers)?.into()))).collect();
        Self { security: security.clone(), tokens }
    }

    /// Resolves once none of the tokens is valid any more. It never resolves if the request needed none.
    pub async fn removed(&self) {
        if self.tokens.is_empty() {
            return std::future::pending().await;
        }
        loop {
            let reloaded = self.security.0.tokens_reloaded.notified();
            if !self.tokens.iter().any(|(kind, token)| self.security.accepts(*kind, token)) {
                return;
            }
            reloaded.await;
        }
    }

    /// Makes an HTTP body fail when the tokens are removed, so that the receiver does not mistake the truncated body
    /// for a complete one.
    #[must_use]
    pub fn guard(self, body: Body) -> Body {
        self.until_removed(body, || Err(Status::unauthenticated("the token was removed")))
    }

    /// Makes a gRPC stream end when the tokens are removed. It ends without an error, so a client with a
    /// newer token opens it again.
    pub(crate) fn guard_grpc(self, body: Body) -> Body {
        self.until_removed(body, || {
            Ok(Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))])))
        })
    }

    fn until_removed(self, body: Body, last: LastFrame) -> Body {
        if self.tokens.is_empty() {
            return body;
        }
        Body::new(Guarded { body, removed: async move { self.removed().await }.fuse().boxed(), last })
    }
}

struct Guarded {
    body: Body,
    /// Resolves when the tokens are removed. It is fused, so later polls are pending.
    removed: BoxFuture<'static, ()>,
    /// Makes the last frame of the body, which is sent when the tokens are removed.
    last: LastFrame,
}

impl http_body::Body for Guarded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.removed.poll_unpin(cx).is_ready() {
            self.body = Body::empty();
            return Poll::Ready(Some((self.last)()));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
