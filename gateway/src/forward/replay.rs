//! Lets a request be sent again, although its body is a stream that can be read only once.
//!
//! The bytes that an attempt reads are recorded, up to a limit. The next attempt sends the recording first, and then
//! reads on. A body that may exceed the limit is held back until the service answers `100 Continue`, so that a refusal
//! arrives while the request can still be repeated.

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
    /// Releases the held-back body of the latest attempt.
    proceed: Option<Continue>,
    repeatable: bool,
}

/// Who has asked for `100 Continue`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expect {
    Caller,
    Gateway,
    /// `Expect` is not sent, so no `100 Continue` comes. The body still waits a moment, in case the service refuses the
    /// request without reading it.
    Nobody,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Recording>>);

struct Recording {
    unread: Body,
    /// Everything that was sent. `None` once a part could not be recorded, after which the request cannot be repeated.
    kept: Option<Vec<u8>>,
    /// The number of the current attempt. Readers of earlier attempts fail.
    attempt: u32,
}

impl<'a> Replay<'a> {
    /// `caller_expects` says that the caller waits for `100 Continue`. The gateway sends it to the caller once the
    /// service has sent it, or at the latest after [`CONTINUE_PATIENCE`].
    pub(super) fn new(head: &'a Parts, body: Body, caller_expects: bool) -> Self {
        if body.is_end_stream() {
            return Self { head, recording: None, expects: None, proceed: None, repeatable: true };
        }

        let length = head.headers.get(header::CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
        let expects = if head.headers.contains_key(UPGRADE) {
            None
        } else if caller_expects {
            Some(Expect::Caller)
        } else if length.is_none_or(|it| it > KEPT as u64) {
            Some(Expect::Gateway)
        } else {
            None
        };

        let recording = Recording { unread: body, kept: Some(Vec::new()), attempt: 0 };
        Self {
            head,
            recording: Some(Shared(Arc::new(Mutex::new(recording)))),
            expects,
            proceed: None,
            repeatable: true,
        }
    }

    /// The request for one attempt. Before each attempt but the first, [`Self::rewind`] must have succeeded.
    pub(super) fn request(&mut self) -> Request<Body> {
        let mut request = Request::from_parts(self.head.clone(), Body::empty());
        let Some(shared) = &self.recording else { return request };

        let mut proceed = None;
        if let Some(expect) = self.expects {
            let signal = self.proceed.insert(Continue::default()).clone();
            if expect != Expect::Nobody {
                request.headers_mut().insert(header::EXPECT, HeaderValue::from_static("100-continue"));
            }
            if expect == Expect::Gateway {
                request.headers_mut().insert(middleware::EXPECT, HeaderValue::from_static(middleware::ADDED));
            }
            request.extensions_mut().insert(signal.clone());
            proceed = Some(async move { timeout(CONTINUE_PATIENCE, signal.0.wait()).map(drop).await }.boxed());
        }

        let recording = shared.lock();
        let start = recording.kept.clone().filter(|kept| !kept.is_empty()).map(Bytes::from);
        let reader = Reader { shared: shared.clone(), attempt: recording.attempt, start, proceed };
        drop(recording);
        request.map(|_| Body::new(reader))
    }

    /// Stops the last attempt from reading the body. Returns whether the request can be sent again.
    pub(super) fn rewind(&self) -> bool {
        let Some(shared) = &self.recording else { return self.repeatable };
        let mut recording = shared.lock();
        recording.attempt += 1;
        recording.kept.is_some() && self.repeatable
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

    /// Sends later attempts without `Expect`, and their body at once. Returns whether the body was held back until now.
    pub(super) fn stop_expecting(&mut self) -> bool {
        self.expects.take().is_some()
    }
}

/// Frees the recording, because no further attempt follows. Also stops holding the body back, because a service that
/// has already answered may still want to read it.
impl Drop for Replay<'_> {
    fn drop(&mut self) {
        if let Some(shared) = &self.recording {
            shared.lock().kept = None;
        }
        if let Some(proceed) = &self.proceed {
            proceed.give();
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Recording> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The body of one attempt.
struct Reader {
    shared: Shared,
    attempt: u32,
    /// What earlier attempts have sent.
    start: Option<Bytes>,
    /// Resolves when the body may be sent. The caller's body must not be read until then, because the first read makes
    /// the HTTP server send `100 Continue` to the caller.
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

        // An error, trailers or too many bytes end the recording.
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
