//! Handles one request and its answer, with the steps that every route shares.
//!
//! These steps mark the connection as busy, time out a request body that stalls, and tell the client if the connection
//! will close after the answer.

use super::Guarded;
use super::places::{Admission, Busy};
use super::server::{SILENCE, Stop};
use super::tcp::Wishes;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use futures::{StreamExt, stream};
use hyper::body::{Frame, SizeHint};
use leasehold_rpc::server::Peer;
use std::cell::RefCell;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::time::sleep;

/// Marks a request that came after the server began to stop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stopping;

/// What the requests of one connection share.
pub(super) struct Client {
    pub(super) routes: Guarded,
    pub(super) peer: Peer,
    pub(super) stop: Stop,
    pub(super) admission: Admission,
    pub(super) wishes: Arc<Wishes>,
    /// The HTTP version of the connection's first request.
    pub(super) version: OnceLock<Version>,
}

/// Answers one request of `client`.
pub(super) async fn answer(client: Arc<Client>, mut request: Request) -> Result<Response<AnswerBody>, Infallible> {
    let Client { routes, peer, stop, admission, wishes, .. } = &*client;
    let busy = admission.busy();
    let version = request.version();
    client.version.get_or_init(|| version);
    if let Some(pause) = routes.longest_pause(&request) {
        wishes.allow_pause(pause);
    }

    if *stop.begun.borrow() {
        request.extensions_mut().insert(Stopping);
    }
    let is_http1 = version < Version::HTTP_2;
    let unread = (!request.body().is_end_stream()).then(|| Arc::new(AtomicBool::new(true)));
    if let Some(unread) = &unread {
        request = request.map(|body| watched(body, stop.clone(), Arc::clone(unread)));
    }

    let mut response = routes.answer(peer, admission, request).await;

    // The connection also closes if the request's body was not read to its end. The client must be told, or it would
    // send its next request on the closing connection.
    let will_close =
        *stop.begun.borrow() || !admission.has_place() || unread.is_some_and(|unread| unread.load(Ordering::Relaxed));
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        admission.upgrade();
    } else if is_http1 && will_close {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    // Set `Date` here, because hyper's cached date stops advancing after the wall clock is set back.
    response.headers_mut().insert(header::DATE, date());

    // HTTP/1.0 has no chunks, so only the end of the connection delimits a body of unknown length.
    let has_length = response.headers().contains_key(header::CONTENT_LENGTH) || response.size_hint().exact().is_some();
    if version == Version::HTTP_10 && !has_length {
        wishes.reset_unless_shut_down();
    }
    Ok(response.map(|body| AnswerBody { body, busy, is_http1, failure: None }))
}

/// The body of an answer. Its connection is busy until all of it has been handed to the socket.
pub(super) struct AnswerBody {
    body: Body,
    busy: Busy,
    is_http1: bool,
    /// Why the body broke, until hyper is told.
    failure: Option<axum::Error>,
}

impl HttpBody for AnswerBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Some(failure) = self.failure.take() {
            return Poll::Ready(Some(Err(failure)));
        }

        match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            // At an error hyper discards what it has not written yet, which may be the head. If a connection closes
            // without a head, a load balancer concludes that the server has failed. So delay the error by one poll, in
            // which hyper can write.
            Some(Err(failure)) => {
                self.failure = Some(failure);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            // With HTTP/2, hyper drops the body while its last chunk may still be queued for a slow reader. So each
            // chunk keeps the connection marked as busy by itself.
            Some(Ok(frame)) if !self.is_http1 => {
                let guarded = |bytes| Bytes::from_owner(Chunk { bytes, _busy: self.busy.clone() });
                Poll::Ready(Some(Ok(frame.map_data(guarded))))
            }
            other => Poll::Ready(other),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.failure.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A part of a body that keeps its connection busy until hyper drops it.
struct Chunk {
    bytes: Bytes,
    _busy: Busy,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The value of the `Date` header. Each thread formats it once a second.
fn date() -> HeaderValue {
    thread_local!(static LAST: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) });
    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    LAST.with_borrow_mut(|last| {
        last.take_if(|(written, _)| *written != second);
        let write = || (second, httpdate::fmt_http_date(now).try_into().expect("a date is ASCII"));
        last.get_or_insert_with(write).1.clone()
    })
}

/// Wraps a request's body, so that it fails if the client is silent for too long. Clears `unread` at the body's end.
fn watched(body: Body, stop: Stop, unread: Arc<AtomicBool>) -> Body {
    let parts = stream::unfold((body.into_data_stream(), stop, unread), |(mut parts, mut stop, unread)| async {
        let cuts_pauses = !stop.closing.waits_for_uploads;
        let part = tokio::select! {
            biased;
            part = parts.next() => part,
            () = sleep(SILENCE) => Some(Err(axum::Error::new("the client fell silent"))),
            () = stop.lingered(), if cuts_pauses => {
                Some(Err(axum::Error::new("the client fell silent, and this server is stopping")))
            }
        };
        // A reader that knows the length stops after the last byte, and never asks for the end.
        let has_ended = part.as_ref().is_none_or(|part| part.is_ok() && parts.is_end_stream());
        unread.store(!has_ended, Ordering::Relaxed);
        Some((part?, (parts, stop, unread)))
    });
    Body::from_stream(parts.fuse())
}
