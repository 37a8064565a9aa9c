//! The gateway's end of one tunnel: an HTTP/2 client on the connection that the executor has opened.
//!
//! A tunnel carries at most [`MAX_CALLS`] calls at once. Each holds a *place* until its answer is dropped.

use super::frames::{receive_body, remove_connection_headers, send_body};
use super::pings::{Check, keep_alive};
use super::{Body, CONNECTION_WINDOW, MAX_CALLS, MOVE, STREAM_WINDOW, Serves, Timing, headers};
use crate::http1::Continue;
use futures::FutureExt;
use futures::future::{Either, select};
use h2::Reason;
use h2::client::SendRequest;
use http_body::Body as _;
use leasehold_model::error::{CallError, Refusal};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, SetOnce};
use tokio::time::timeout;
use tonic::codegen::Bytes;
use tonic::codegen::http::{Request, Response, Version};

/// Sends requests to the executor that opened a tunnel. Cheap to clone. The tunnel closes when its last clone and
/// its last call are gone.
#[derive(Debug, Clone)]
pub struct Tunnel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    sender: SendRequest<Bytes>,
    serves: Serves,
    calls: AtomicU32,
    became_idle: Notify,
    /// Why the tunnel ended. Only the first reason is kept.
    ended: Arc<SetOnce<String>>,
}

impl Tunnel {
    /// Starts HTTP/2 on an upgraded connection, in a task of its own.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn start<T>(io: T, serves: Serves, timing: Timing) -> io::Result<Self>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let handshake = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(headers::RECEIVED)
            .enable_push(false)
            // `h2` limits how many streams it resets for errors. Late answers to cancelled calls count as such errors,
            // and must not end the tunnel.
            .max_local_error_reset_streams(None)
            .handshake(io);
        let (sender, mut connection) = timeout(timing.step_deadline, handshake).await?.map_err(io::Error::other)?;
        let pings = connection.ping_pong().expect("it is taken once");

        let ended = Arc::new(SetOnce::new());
        let tunnel = Self(Arc::new(Shared {
            sender,
            serves,
            calls: AtomicU32::new(0),
            became_idle: Notify::new(),
            ended: Arc::clone(&ended),
        }));

        tokio::spawn(async move {
            let never_wanted = Check::default();
            let why = tokio::select! {
                biased;
                end = &mut connection => end.map_or_else(|error| error.to_string(), |()| "the executor closed it".to_owned()),
                why = keep_alive(pings, timing, &never_wanted) => why,
                _ = ended.wait() => return,
            };
            ended.set(why).ok();
        });
        Ok(tunnel)
    }

    /// Sends one request and streams both bodies. It has no deadline: drop the future or the response to cancel.
    ///
    /// # Errors
    /// `OVERLOADED` beyond [`MAX_CALLS`]; `INVALID_FIELD` if the headers are too large;
    /// `Unreachable` if the executor provably did not get the request; else `Unknown`.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Body>, CallError> {
        headers::check_request(&request, headers::MAX)?;
        self.open(request, Some(self.admit()?)).await
    }

    /// Opens a stream for `request`. `place` is held until the answer is dropped.
    pub(crate) async fn open(
        &self,
        request: Request<Body>,
        place: Option<OpenCall>,
    ) -> Result<Response<Body>, CallError> {
        self.check_open()?;

        let (mut head, body) = request.into_parts();
        head.headers.remove(MOVE);
        remove_connection_headers(&mut head.headers);

        let proceed = head.extensions.remove::<Continue>();

        // The request is still sent as HTTP/2. But `h2` accepts a URI without an authority only if the request is
        // labelled HTTP/1.1.
        head.version = Version::HTTP_11;
        let opened = self.0.sender.clone().send_request(Request::from_parts(head, ()), body.is_end_stream());
        let (mut response, stream) = opened.map_err(|error| self.not_sent(&error))?;

        let response = pin!(async {
            // An error is ignored here, because awaiting the answer reports it.
            if let Some(proceed) = proceed
                && let Some(Ok(_)) = poll_fn(|cx| response.poll_informational(cx)).await
            {
                proceed.give();
            }
            response.await
        });

        let (response, upload) = if body.is_end_stream() {
            (response.await, None)
        } else {
            match select(send_body(body, stream).boxed(), response).await {
                Either::Left(((), response)) => (response.await, None),
                Either::Right((response, upload)) => {
                    // The answer began early. The upload goes on for as long as the answer is kept.
                    let (upload, handle) = upload.remote_handle();
                    tokio::spawn(upload);
                    (response, Some(handle))
                }
            }
        };

        let response = response.map_err(|error| self.failed(&error))?;
        Ok(response.map(|stream| receive_body(stream, (place, upload))))
    }

    /// Tells the executor that this gateway is leaving, and waits until another gateway has accepted its next tunnel.
    /// This tunnel works on until it is closed. The request has no deadline, and is sent even if the tunnel is full.
    ///
    /// # Errors
    /// The tunnel ended first.
    pub async fn ask_to_move(&self) -> Result<(), CallError> {
        let request = Request::post("/").header(MOVE, "1").body(()).expect("the request is constant");
        let (moved, _) = self.0.sender.clone().send_request(request, true).map_err(|error| self.not_sent(&error))?;
        moved.await.map(drop).map_err(|error| self.failed(&error))
    }

    /// What the executor serves on it.
    #[must_use]
    pub fn serves(&self) -> Serves {
        self.0.serves
    }

    /// The calls whose answers have not been dropped yet.
    #[must_use]
    pub fn open_calls(&self) -> u32 {
        self.0.calls.load(Ordering::Acquire)
    }

    /// Waits until no call is open.
    pub async fn idle(&self) {
        let became_idle = self.0.became_idle.notified();
        if self.open_calls() > 0 {
            became_idle.await;
        }
    }

    /// Waits until the tunnel has ended, and returns why.
    pub async fn closed(&self) -> String {
        self.0.ended.wait().await.clone()
    }

    /// Whether the tunnel has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.ended.initialized()
    }

    /// Ends the tunnel at once. The outcome of open calls is unknown.
    pub fn close(&self) {
        self.0.ended.set("the gateway closed it".to_owned()).ok();
    }

    fn check_open(&self) -> Result<(), CallError> {
        self.0.ended.get().map_or(Ok(()), |why| Err(CallError::unreachable(format!("the tunnel has ended: {why}"))))
    }

    /// Takes a place for one call.
    pub(super) fn admit(&self) -> Result<OpenCall, CallError> {
        self.check_open()?;
        let one_more = |calls| (calls < MAX_CALLS).then_some(calls + 1);
        self.0.calls.fetch_update(Ordering::AcqRel, Ordering::Acquire, one_more).map_err(|used| {
            Refusal::Overloaded {
                resource: "calls in one tunnel".to_owned(),
                used: used.into(),
                limit: MAX_CALLS.into(),
            }
        })?;
        Ok(OpenCall(Arc::clone(&self.0)))
    }

    fn not_sent(&self, error: &h2::Error) -> CallError {
        // A connection has only 2^30 stream ids. When they run out, `h2` gives an error without a reason, and
        // only a new tunnel helps.
        if error.reason().is_none() {
            self.0.ended.set(error.to_string()).ok();
        }
        CallError::unreachable(format!("the tunnel did not take the call: {error}"))
    }

    fn failed(&self, error: &h2::Error) -> CallError {
        if error.is_remote() && error.reason() == Some(Reason::REFUSED_STREAM) {
            return self.not_sent(error);
        }
        let why = self.0.ended.get().cloned().unwrap_or_else(|| error.to_string());
        CallError::Unknown(format!("no answer came through the tunnel: {why}"))
    }
}

/// One of a tunnel's [`MAX_CALLS`] places.
pub(crate) struct OpenCall(Arc<Shared>);

impl Drop for OpenCall {
    fn drop(&mut self) {
        if self.0.calls.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.became_idle.notify_waiters();
        }
    }
}
