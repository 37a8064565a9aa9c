//! The body of the answer to a request whose shard the layer has entered.
//!
//! The service may still use the shard's state while it streams the body. So the body keeps the request's entry, and a
//! hand-over waits for it. To bound that wait, the body is ended early when the shard is handed over or lost. Its
//! [`Kind`] decides how it ends.

use super::ResponseBody;
use super::admission::Admission;
use crate::lock;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use tokio::task::JoinHandle;

/// What a poll of a body yields: a frame, an error, or `None` at the end.
type Next = Option<io::Result<Frame<Bytes>>>;

/// How a body ends when its shard is handed over or lost.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// An event stream. It ends cleanly when a hand-over begins, and its client connects again.
    Subscription,
    /// Any other body. If it is cut, it ends with an error, so that the client does not mistake a partial body for a
    /// complete one.
    Result,
}

/// Keeps the request's entry until the body has ended or is cut.
pub(super) struct Download {
    /// The service's body and the entry. `None` once the body has ended or is cut.
    open: Arc<Mutex<Option<Open>>>,
    admission: Arc<Admission>,
    kind: Kind,
    is_complete: bool,
    /// The task that drops `open` when the body is due to end. `poll_frame` cannot be relied on for that, because a
    /// server does not poll a body whose caller reads nothing.
    timer: JoinHandle<()>,
}

struct Open {
    body: ResponseBody,
    /// Wakes the task that polled the body last.
    reader: Waker,
    _entry: Arc<dyn Send + Sync>,
}

impl Download {
    pub(super) fn new(body: ResponseBody, entry: Arc<dyn Send + Sync>, admission: Arc<Admission>, kind: Kind) -> Self {
        let open = Arc::new(Mutex::new(Some(Open { body, reader: Waker::noop().clone(), _entry: entry })));
        let timer = tokio::spawn(close_when_due(Arc::clone(&open), Arc::clone(&admission), kind));
        Self { open, admission, kind, is_complete: false, timer }
    }

    /// What to return in place of the next frame, if the body has to end now.
    fn early_end(&self) -> Option<Next> {
        let lease = &self.admission.lease;
        match self.kind {
            Kind::Subscription if lease.admits() && lease.is_valid() => None,
            Kind::Subscription => Some(None),
            Kind::Result => match self.admission.check() {
                Ok(()) => None,
                Err(why) => Some(Some(Err(io::Error::other(why)))),
            },
        }
    }

    /// Drops the service's body and the entry, so that a hand-over can go on.
    fn release(&self) {
        self.timer.abort();
        *lock(&self.open) = None;
    }
}

/// Waits until the body has to end, drops it with its entry, and wakes its reader.
async fn close_when_due(open: Arc<Mutex<Option<Open>>>, admission: Arc<Admission>, kind: Kind) {
    match kind {
        Kind::Subscription => admission.lease.ending().await,
        Kind::Result => _ = admission.cut_when_due().await,
    }
    if let Some(open) = lock(&open).take() {
        open.reader.wake();
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Next> {
        if self.is_complete {
            return Poll::Ready(None);
        }

        let (next, is_last) = {
            let mut open = lock(&self.open);
            match (self.early_end(), open.as_mut()) {
                (None, Some(open)) => {
                    open.reader.clone_from(cx.waker());
                    let next = ready!(Pin::new(&mut open.body).poll_frame(cx));
                    (next, open.body.is_end_stream())
                }
                (Some(_), _) | (_, None) => (None, true),
            }
        };

        // Check again: the lease may have ended while the frame was made, and any frame may be the one that completes
        // the answer for the caller.
        let next = self.early_end().unwrap_or(next);
        self.is_complete = next.as_ref().is_none_or(|frame| frame.is_ok() && is_last);
        if self.is_complete {
            self.release();
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.is_complete
    }

    fn size_hint(&self) -> SizeHint {
        match self.kind {
            // A subscription promises no length, because its early end would then look like an error.
            Kind::Subscription => SizeHint::default(),
            Kind::Result => lock(&self.open).as_ref().map(|open| open.body.size_hint()).unwrap_or_default(),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.release();
    }
}
