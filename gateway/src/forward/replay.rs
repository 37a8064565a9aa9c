//! A forwarded request with its streamed body, which can be sent again.

use axum::BoxError;
use axum::body::{Bytes, HttpBody};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Request, header};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Frame;
use leasehold_rpc::http1::{Continue, UPGRADE};
use leasehold_rpc::middleware;
use leasehold_rpc::tunnel::{Body, headers};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::timeout;

/// Bytes of a request's body that are kept, so that it can be sent again.
pub(super) const KEPT: usize = 64 * 1024;
/// How long a body waits for `100 Continue`. Not every server sends it.
const CONTINUE_PATIENCE: Duration = Duration::from_secs(1);

/// A request that can be sent again until more than [`KEPT`] bytes of its body were sent.
pub(super) struct Replay<'a> {
    pub(super) head: &'a Parts,
    /// `None` without a body.
    recording: Option<Shared>,
    /// `None` unless the body waits for `100 Continue`.
    expects: Option<Expect>,
    /// Lets the body of the last attempt go on.
    proceed: Option<Continue>,
    repeatable: bool,
}

/// Who has asked for `100 Continue`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expect {
    Caller,
    Gateway,
    /// Nobody, so the service does not send it. The body still waits a moment, in case the service refuses it unread.
    Nobody,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Recording>>);

struct Recording {
    unread: Body,
    /// Everything that was sent. `None` once something was not kept.
    kept: Option<Vec<u8>>,
    /// Only the reader of this attempt may read.
    attempt: u32,
}

impl<'a> Replay<'a> {
    /// If the caller `waits` for `100 Continue`, it gets that only when the service has sent it.
    pub(super) fn new(head: &'a Parts, body: Body, waits: bool) -> Self {
        if body.is_end_stream() {
            return Self { head, recording: None, expects: None, proceed: None, repeatable: true };
        }
        let length = head.headers.get(header::CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
        let expects = !head.headers.contains_key(UPGRADE) && (waits || length.is_none_or(|it| it > KEPT as u64));
        let expects = expects.then_some(if waits { Expect::Caller } else { Expect::Gateway });
        let recording = Recording { unread: body, kept: Some(Vec::new()), attempt: 0 };
        Self {
            head,
            recording: Some(Shared(Arc::new(Mutex::new(recording)))),
            expects,
            proceed: None,
            repeatable: true,
        }
    }

    /// The whole request, at first or after a successful [`Self::rewind`].
    pub(super) fn request(&mut self) -> Request<Body> {
        let mut request = Request::from_parts(self.head.clone(), Body::empty());
        let Some(shared) = &self.recording else { return request };
        let proceed = self.expects.map(|expect| {
            let proceed = self.proceed.insert(Continue::default()).clone();
            if expect != Expect::Nobody {
                request.headers_mut().insert(header::EXPECT, HeaderValue::from_static("100-continue"));
            }
            if expect == Expect::Gateway {
                request.headers_mut().insert(middleware::EXPECT, HeaderValue::from_static(middleware::ADDED));
            }
            request.extensions_mut().insert(proceed.clone());
            async move { timeout(CONTINUE_PATIENCE, proceed.0.wait()).map(drop).await }.boxed()
        });
        let recording = shared.lock();
        let start = recording.kept.clone().filter(|kept| !kept.is_empty()).map(Bytes::from);
        let reader = Reader { shared: shared.clone(), attempt: recording.attempt, start, proceed };
        drop(recording);
        request.map(|_| Body::new(reader))
    }

    /// Stops the last reader, and says whether the body can be read again.
    pub(super) fn rewind(&self) -> bool {
        self.recording.as_ref().is_none_or(|shared| {
            let mut recording = shared.lock();
            recording.attempt += 1;
            recording.kept.is_some()
        }) && self.repeatable
    }

    /// Makes [`Self::rewind`] fail.
    pub(super) fn forbid_repeats(&mut self) {
        self.repeatable = false;
    }

    /// Sends later attempts without `Expect`, but still holds their body back.
    pub(super) fn hide_expect(&mut self) {
        if let Some(expect) = &mut self.expects {
            *expect = Expect::Nobody;
        }
    }

    /// Sends later attempts without `Expect`, and their body at once. Returns whether earlier ones had it.
    pub(super) fn stop_expecting(&mut self) -> bool {
        self.expects.take().is_some()
    }
}

/// Nothing is sent again from here on, so a long upload keeps nothing. A service that has answered may still read the body.
impl Drop for Replay<'_> {
    fn drop(&mut self) {
        self.recording.iter().for_each(|shared| shared.lock().kept = None);
        self.proceed.iter().for_each(Continue::give);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Recording> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Reader {
    shared: Shared,
    attempt: u32,
    /// What earlier attempts have sent.
    start: Option<Bytes>,
    /// Nothing is read before this is ready: reading would tell the caller to continue.
    proceed: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(proceed) = &mut self.proceed {
            ready!(proceed.poll_unpin(cx));
            self.proceed = None;
        }
        if let Some(start) = self.start.take() {
            return Poll::Ready(Some(Ok(Frame::data(start))));
        }
        let mut recording = self.shared.lock();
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
            headers::check(trailers, headers::MAX_ORDINARY)?;
        }
        Poll::Ready(Some(frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        let recording = self.shared.lock();
        self.start.is_none() && recording.attempt == self.attempt && recording.unread.is_end_stream()
    }
}
