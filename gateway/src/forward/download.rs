//! The body of a service's answer on its way to the caller.
//!
//! The gateway cuts a body whose owner fails, or whose caller stops reading. A cut body ends with an error, so that the
//! caller cannot mistake it for a complete one.

use super::access_log::Visit;
use crate::direct::hop::Destination;
use crate::router::Host;
use axum::BoxError;
use axum::body::{Bytes, HttpBody};
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, SizeHint};
use leasehold_rpc::tunnel::Body;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// A caller may always pause its reading of an answer for at least this long.
pub(super) const MIN_PATIENCE: Duration = Duration::from_secs(60);
/// An answer of up to this many bytes fits into the buffers of a connection.
const SHORT_ANSWER: u64 = 16 * 1024;
/// The most bytes that are passed on in one piece, so that a slow caller's progress shows.
const PIECE: usize = 32 * 1024;
/// The most pieces that wait for the caller.
const QUEUED: usize = 4;

/// An answer's body that fails when its owner lapses or crashes. The request is logged when this is dropped.
pub(super) struct Download {
    body: Body,
    /// The owner that sends the body. `None` for a relayed request, because the first gateway watches its owner.
    from: Option<Destination>,
    /// The host whose application writes the body. Each frame shows that this application is active.
    author: Option<Arc<Host>>,
    /// Resolves when the owner fails. It is made only when the body first has to wait, which most bodies never do.
    failed: Option<BoxFuture<'static, ()>>,
    has_ended: bool,
    visit: Visit,
}

impl Download {
    pub(super) fn new(body: Body, from: Option<Destination>, author: Option<Arc<Host>>, visit: Visit) -> Self {
        Self { body, from, author, failed: None, has_ended: false, visit }
    }

    /// The next frame, or an error once the owner has failed.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx).map_err(Into::into);
        let Some(from) = &self.from else { return frame };

        if !from.has_failed() {
            if frame.is_ready() {
                return frame;
            }
            let failed = self.failed.get_or_insert_with(|| {
                let from = from.clone();
                async move { from.failed().await }.fuse().boxed()
            });
            ready!(failed.poll_unpin(cx));
        }
        Poll::Ready(Some(Err(format!("{} has lapsed or crashed", from.owner.name).into())))
    }

    /// Wraps the body so that it fails if the caller reads nothing for `patience`. That frees the request's stream in
    /// the tunnel, or its connection to the service.
    pub(super) fn cut_when_unread(self, patience: Duration) -> Body {
        // The HTTP server takes a short body at once, whether or not the caller reads.
        if self.is_end_stream() || self.size_hint().upper().is_some_and(|bytes| bytes <= SHORT_ANSWER) {
            return Body::new(self);
        }

        // A body that nobody polls cannot notice that time passes, so a task feeds it through a channel.
        let (sender, mut frames) = mpsc::channel(QUEUED);
        tokio::spawn(self.feed(sender, patience));
        let frames = futures::stream::poll_fn(move |cx| {
            frames.poll_recv(cx).map(|sent| sent.unwrap_or_else(|| Some(Err("the answer was not read in time".into()))))
        });
        Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
    }

    /// Passes the body to `sender` in pieces. After a complete body it sends `None`, so that the receiver can
    /// distinguish it from a body that was cut.
    async fn feed(mut self, sender: mpsc::Sender<Option<Result<Frame<Bytes>, BoxError>>>, patience: Duration) {
        // What is left of a frame that was larger than one piece.
        let mut rest = Bytes::new();
        loop {
            let mut frame = if rest.is_empty() {
                tokio::select! {
                    biased;
                    frame = self.frame() => frame,
                    () = sender.closed() => return,
                }
            } else {
                Some(Ok(Frame::data(std::mem::take(&mut rest))))
            };

            let data = frame.as_mut().and_then(|frame| frame.as_mut().ok()?.data_mut());
            if let Some(data) = data.filter(|data| data.len() > PIECE) {
                rest = data.split_off(PIECE);
            }

            let is_last = !matches!(frame, Some(Ok(_)));
            match sender.send_timeout(frame, patience).await {
                Ok(()) if !is_last => {}
                Err(mpsc::error::SendTimeoutError::Timeout(_)) => return self.visit.failed("NOT_READ"),
                Ok(()) | Err(mpsc::error::SendTimeoutError::Closed(_)) => return,
            }
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if !self.has_ended && !self.is_end_stream() {
            self.visit.failed("CLOSED");
        }
    }
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(self.poll_body(cx));
        match &frame {
            Some(Ok(frame)) => {
                self.visit.passed_on(frame.data_ref().map_or(0, Bytes::len));
                if let Some(author) = &self.author {
                    author.note_heard();
                }
            }
            Some(Err(_)) => self.visit.failed("BROKEN"),
            None => self.has_ended = true,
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
