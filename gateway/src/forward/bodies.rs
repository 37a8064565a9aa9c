//! The streamed bodies of a forwarded request and its answer.

use axum::BoxError;
use axum::body::{Bytes, HttpBody};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use leasehold_rpc::tunnel::{Body, headers};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// Bytes of a request's body that are kept, so that it can be sent again.
const KEPT: usize = 64 * 1024;

/// A request's body that can be read again until more than [`KEPT`] bytes were read.
#[derive(Clone)]
pub(super) struct Replay(Arc<Mutex<Recording>>);

struct Recording {
    unread: Body,
    /// Everything that was read. `None` once something was not kept.
    kept: Option<Vec<u8>>,
    /// Only the reader of this attempt may read.
    attempt: u32,
}

impl Replay {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Recording { unread: body, kept: Some(Vec::new()), attempt: 0 })))
    }

    /// The whole body, at first or after a successful [`Self::rewind`].
    pub(super) fn reader(&self) -> Body {
        let recording = self.lock();
        let start = recording.kept.clone().filter(|kept| !kept.is_empty()).map(Bytes::from);
        let reader = Reader { replay: self.clone(), attempt: recording.attempt, start };
        drop(recording);
        Body::new(reader)
    }

    /// Stops the last reader, and says whether the body can be read again.
    pub(super) fn rewind(&self) -> bool {
        let mut recording = self.lock();
        recording.attempt += 1;
        recording.kept.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, Recording> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Reader {
    replay: Replay,
    attempt: u32,
    /// What earlier attempts have read.
    start: Option<Bytes>,
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(start) = self.start.take() {
            return Poll::Ready(Some(Ok(Frame::data(start))));
        }
        let mut recording = self.replay.lock();
        if recording.attempt != self.attempt {
            return Poll::Ready(Some(Err("the request was sent elsewhere".into())));
        }
        let Some(frame) = ready!(Pin::new(&mut recording.unread).poll_frame(cx)) else {
            recording.unread = Body::empty();
            return Poll::Ready(None);
        };
        match (&mut recording.kept, frame.as_ref().ok().and_then(Frame::data_ref)) {
            (Some(kept), Some(data)) if kept.len() + data.len() <= KEPT => kept.extend_from_slice(data),
            (kept, _) => *kept = None,
        }
        if let Some(trailers) = frame.as_ref().ok().and_then(Frame::trailers_ref) {
            headers::check(trailers, headers::MAX_RELAYED)?;
        }
        Poll::Ready(Some(frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        let recording = self.replay.lock();
        self.start.is_none() && recording.attempt == self.attempt && recording.unread.is_end_stream()
    }
}

/// The same body, which fails once its reader has taken nothing for `patience`. That frees its place in the tunnel.
pub(super) fn cut_when_unread(mut body: Body, patience: Duration) -> Body {
    if body.is_end_stream() {
        return body;
    }
    // A body that nobody polls cannot see the time, so a task feeds it. `None` marks the true end.
    let (sender, mut frames) = mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = sender.closed() => return,
            };
            let last = !matches!(frame, Some(Ok(_)));
            if sender.send_timeout(frame, patience).await.is_err() || last {
                return;
            }
        }
    });
    let frames = futures::stream::poll_fn(move |cx| {
        frames.poll_recv(cx).map(|sent| match sent {
            Some(frame) => frame.map(|frame| frame.map_err(BoxError::from)),
            None => Some(Err("the answer was not read in time".into())),
        })
    });
    Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
}
