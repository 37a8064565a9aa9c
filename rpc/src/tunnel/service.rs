//! The executor's end of one tunnel: an HTTP/2 server on a connection that it opened itself.

use super::frames::{receive_body, remove_connection_headers, send_body};
use super::pings::{Check, keep_alive};
use super::{Body, CONNECTION_WINDOW, MAX_CALLS, MOVE, STREAM_WINDOW, Serves, Timing, answering, headers};
use crate::channel::Io;
use crate::http1::{Continue, UPGRADE, remove_expect};
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use h2::server::SendResponse;
use http_body::Body as _;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::sleep;
use tonic::codegen::Bytes;
use tonic::codegen::http::{Request, Response, StatusCode};
use tower::{BoxError, Service, ServiceExt};

/// How long open calls may go on after the executor's registration has ended.
const GRACE: Duration = Duration::from_secs(5);
/// The most calls that may be cancelled before the executor has seen them, as happens while its process is paused.
const MAX_CANCELLED_UNSEEN: usize = 16_384;

type Answer = BoxFuture<'static, Response<Body>>;
pub(super) type Connection = h2::server::Connection<Box<dyn Io>, Bytes>;

/// What answers the requests that come down a tunnel. Cheap to clone.
#[derive(Clone)]
pub struct TunnelService {
    pub(super) serves: Serves,
    pub(super) answer: Arc<dyn Fn(Request<Body>) -> Answer + Send + Sync>,
}

impl TunnelService {
    /// Serves HTTP routes, such as an axum `Router`.
    pub fn http<S, B>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let answer =
            move |request| service.clone().oneshot(request).map(|Ok(response)| response.map(Body::new)).boxed();
        Self { serves: Serves::Http, answer: Arc::new(answer) }
    }

    /// The same service, announced as that of `shard-executor`.
    pub(crate) fn of_agents(self) -> Self {
        Self { serves: Serves::Agents, ..self }
    }
}

/// What a tunnel's task and the client that opened it tell each other.
#[derive(Default)]
pub(super) struct Signals {
    /// Set when the gateway asks for another tunnel, because it is leaving or this tunnel's token was removed.
    pub(super) asked_to_move: SetOnce<()>,
    /// The client's check of whether the gateway still answers.
    pub(super) check: Check,
    /// Set when a newer tunnel is open.
    pub(super) replaced: SetOnce<()>,
    /// Why the tunnel ended.
    pub(super) ended: SetOnce<String>,
}

/// Starts HTTP/2 as the server.
pub(super) async fn handshake(io: Box<dyn Io>) -> io::Result<Connection> {
    let handshake = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(headers::RECEIVED)
        // The gateway's request to move needs a stream beside the calls.
        .max_concurrent_streams(MAX_CALLS + 1)
        // Gateways of 0.1.7 pass `Expect: 100-continue` on only if this setting is on. Nothing else uses it.
        .enable_connect_protocol()
        .max_pending_accept_reset_streams(MAX_CANCELLED_UNSEEN)
        // `h2` limits how many streams it resets for errors. Late data of cancelled calls counts as such an error, and
        // must not end the tunnel.
        .max_local_error_reset_streams(None)
        .handshake(io);
    handshake.await.map_err(io::Error::other)
}

/// Answers requests until the connection ends, or until `stop` is set and the open calls are done.
pub(super) async fn serve(
    mut connection: Connection,
    service: TunnelService,
    signals: Arc<Signals>,
    stop: Arc<SetOnce<()>>,
    timing: Timing,
) {
    let pings = connection.ping_pong().expect("it is taken once");
    let why = tokio::select! {
        biased;
        why = accept(&mut connection, &service, &signals, &stop) => why,
        why = keep_alive(pings, timing, &signals.check) => why,
        () = stop.wait().then(|()| sleep(GRACE)) => "calls outlasted the grace".to_owned(),
    };
    signals.ended.set(why).ok();
}

/// Starts a task for each request. Returns why the connection has ended.
async fn accept(
    connection: &mut Connection,
    service: &TunnelService,
    signals: &Arc<Signals>,
    stop: &SetOnce<()>,
) -> String {
    let mut stop = pin!(stop.wait().fuse());
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stop => {
                connection.graceful_shutdown();
                continue;
            }
            accepted = connection.accept() => accepted,
        };
        let (request, reply) = match accepted {
            Some(Ok(call)) => call,
            Some(Err(error)) => return error.to_string(),
            None => return "the gateway closed it".to_owned(),
        };

        let mut request = request.map(|stream| receive_body(stream, ()));
        let proceed = remove_expect(request.headers_mut()).then(Continue::default);
        if let Some(proceed) = &proceed {
            request = request.map(|body| answering::continuing(body, proceed.clone()));
        }

        let answer = if request.headers().contains_key(MOVE) {
            moved(Arc::clone(signals)).boxed()
        } else if request.headers().contains_key(UPGRADE) && service.serves == Serves::Http {
            answering::upgrade(service.clone(), request).boxed()
        } else {
            (service.answer)(request)
        };
        tokio::spawn(respond(answer, reply, proceed));
    }
}

/// Handles the gateway's request to move. It is answered once a newer tunnel is open.
async fn moved(signals: Arc<Signals>) -> Response<Body> {
    signals.asked_to_move.set(()).ok();
    signals.replaced.wait().await;
    Response::default()
}

/// Sends the answer. If the signal `proceed` fires before the answer is ready, `100 Continue` is sent first. Drops the
/// work if the gateway cancels the call or the tunnel ends.
async fn respond(mut answer: Answer, mut reply: SendResponse<Bytes>, mut proceed: Option<Continue>) {
    let (mut head, mut body) = loop {
        tokio::select! {
            biased;
            _ = poll_fn(|cx| reply.poll_reset(cx)) => return,
            response = &mut answer => break response.into_parts(),
            true = OptionFuture::from(proceed.as_ref().map(|it| it.0.wait())).map(|given| given.is_some()) => {
                proceed = None;
                let go_on = Response::builder().status(StatusCode::CONTINUE).body(()).expect("the answer is constant");
                // If the stream is gone, the next round of the loop sees its reset.
                drop(reply.send_informational(go_on));
            }
        }
    };

    remove_connection_headers(&mut head.headers);
    if let Err(error) = headers::check(&head.headers, headers::MAX) {
        tracing::warn!(%error, "an answer is too large for the tunnel; the caller gets 500");
        (head, body) = Response::new(Body::new(format!("the service's answer was not sent: {error}\n"))).into_parts();
        head.status = StatusCode::INTERNAL_SERVER_ERROR;
    }

    match reply.send_response(Response::from_parts(head, ()), body.is_end_stream()) {
        Ok(_) if body.is_end_stream() => {}
        Ok(stream) => send_body(body, stream).await,
        Err(error) => tracing::debug!(%error, "an answer was not sent"),
    }
}
