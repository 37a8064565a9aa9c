//! The answer's body of a request that the layer has entered.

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

type Next = Option<io::Result<Frame<Bytes>>>;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// It ends cleanly when a hand-over begins, and its client connects again.
    Subscription,
    /// It is complete, or it ends with an error.
    Result,
}

/// Keeps the request's entry until the body has ended or is cut.
pub(super) struct Download {
    /// `None` once it has ended.
    open: Arc<Mutex<Option<Open>>>,
    admission: Arc<Admission>,
    kind: Kind,
    is_complete: bool,
    /// A server does not poll a body whose caller reads nothing, so a task of its own keeps the time.
    timer: JoinHandle<()>,
}

struct Open {
    body: ResponseBody,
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
            Kind::Subscription => (!lease.admits() || !lease.is_valid()).then_some(None),
            Kind::Result => self.admission.check().err().map(|why| Some(Err(io::Error::other(why)))),
        }
    }

    fn release(&self) {
        self.timer.abort();
        *lock(&self.open) = None;
    }
}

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
                    (ready!(Pin::new(&mut open.body).poll_frame(cx)), open.body.is_end_stream())
                }
                (Some(_), _) | (_, None) => (None, true),
            }
        };
        // Any frame may hold the last bytes, and the lease may have ended while it was made.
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
            // With a known length, an early end would not be clean.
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
