//! Works around a leak of HTTP/2 streams whose answer is sent while their request is still open.
//!
//! hyper hands `h2` a whole chunk as soon as one byte of it fits the flow-control window, and lets go of the stream
//! after the last chunk. If the request is still open and the client then resets the stream, `h2` 0.4 counts the stream
//! as open for ever. So this module sends the last byte of each chunk separately, which makes hyper keep the stream
//! until everything fits the window.

use axum::body::{Bytes, HttpBody};
use axum::http::{Request, Response, Version};
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

/// Answers `request` with `handler`. Both bodies are wrapped, so that a reset always frees the stream.
pub fn guard<B, A, E, F, H>(request: Request<B>, handler: H) -> impl Future<Output = Result<Response<Answer<A>>, E>>
where
    B: HttpBody,
    H: FnOnce(Request<Upload<B>>) -> F,
    F: Future<Output = Result<Response<A>, E>>,
{
    let is_open = request.version() == Version::HTTP_2 && !request.body().is_end_stream();
    let open = Arc::new(AtomicBool::new(is_open));
    let answer = handler(request.map(|body| Upload { body, open: Arc::clone(&open) }));
    futures::TryFutureExt::map_ok(answer, |response| response.map(|body| Answer { body, open, last_byte: None }))
}

/// Wraps a request's body. When the body ends, it clears the flag `open`, which it shares with the [`Answer`].
pub struct Upload<B> {
    body: B,
    open: Arc<AtomicBool>,
}

impl<B: HttpBody + Unpin> HttpBody for Upload<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() || self.body.is_end_stream() {
            self.open.store(false, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// An answer's body that splits its chunks while the request is open.
pub struct Answer<B> {
    body: B,
    open: Arc<AtomicBool>,
    last_byte: Option<Bytes>,
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Answer<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if let Some(byte) = self.last_byte.take() {
            return Poll::Ready(Some(Ok(Frame::data(byte))));
        }

        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(cx)?);
        if self.open.load(Ordering::Relaxed) {
            let chunk = frame.as_mut().and_then(Frame::data_mut).filter(|chunk| chunk.len() > 1);
            self.last_byte = chunk.map(|chunk| chunk.split_off(chunk.len() - 1));
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.last_byte.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.last_byte.is_some() { SizeHint::default() } else { self.body.size_hint() }
    }
}
