//! The HTTP/1.1 client that talks to a service. It also handles the two features that an HTTP/2 tunnel lacks: upgrades
//! and `100 Continue`.
//!
//! From the first gateway to the last hop before the service, a WebSocket travels as an ordinary request with the
//! header [`UPGRADE`]. The request's body carries the bytes that the caller sends. An answer with the same header
//! represents the status 101, and its body carries the bytes that the service sends.

use crate::middleware;
use futures::{FutureExt, StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use leasehold_model::error::CallError;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::SetOnce;
use tokio_util::io::ReaderStream;
use tonic::body::Body;
use tonic::codegen::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use tonic::codegen::http::{Request, Response, StatusCode};

/// Marks a WebSocket's request and answer.
pub const UPGRADE: HeaderName = HeaderName::from_static("leasehold-upgrade");
/// The only protocol that is upgraded to.
pub const WEBSOCKET: HeaderValue = HeaderValue::from_static("websocket");
/// The most headers in a forwarded request or its answer.
pub const MAX_HEADERS: usize = 1024;
/// How long a service may go on sending after its caller has closed a WebSocket.
const CLOSE_PATIENCE: Duration = Duration::from_secs(5);

/// A signal in a request's extensions that its body may be sent. It is given when the service answers `100 Continue`,
/// and also when the request travels over a connection that cannot carry `100 Continue` back.
#[derive(Debug, Clone, Default)]
pub struct Continue(pub Arc<SetOnce<()>>);

impl Continue {
    /// Gives the signal.
    pub fn give(&self) {
        self.0.set(()).ok();
    }
}

/// Removes `Expect`, and the header that marks it as added by a gateway. Returns whether there was an `Expect`.
pub fn remove_expect(headers: &mut HeaderMap) -> bool {
    headers.remove(middleware::EXPECT);
    headers.remove(header::EXPECT).is_some()
}

/// One connection to a service. It closes when this is dropped and the last answer has ended.
#[derive(Debug)]
pub struct Connection(SendRequest<Body>);

impl Connection {
    /// Starts HTTP/1.1 on `io`, in a task of its own.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn start(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Self> {
        let handshake = http1::Builder::new().max_headers(MAX_HEADERS).handshake(TokioIo::new(ReadFirst(io)));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        // The task's result is not needed, because an error of the connection also fails its request.
        tokio::spawn(connection.with_upgrades());
        Ok(Self(sender))
    }

    /// Whether it can take a request now.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.0.is_ready()
    }

    /// Waits until the last request and its answer have ended. Returns whether it can take another.
    pub async fn idle(&mut self) -> bool {
        self.0.ready().await.is_ok()
    }

    /// Sends one request and streams both bodies. It has no deadline: drop the future or the answer to cancel.
    ///
    /// # Errors
    /// `Unreachable` if nothing was sent, and else `Unknown`.
    pub async fn send(&mut self, mut request: Request<Body>) -> Result<Response<Body>, CallError> {
        // A WebSocket's handshake has no body. What the caller sends is written after the upgrade.
        let mut upload = None;
        if request.headers_mut().remove(UPGRADE).is_some() {
            request.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            request.headers_mut().insert(header::UPGRADE, WEBSOCKET);
            upload = Some(std::mem::take(request.body_mut()));
        }

        if let Some(proceed) = request.extensions_mut().remove::<Continue>() {
            hyper::ext::on_informational(&mut request, move |answer| {
                if answer.status() == StatusCode::CONTINUE {
                    proceed.give();
                }
            });
        }

        let mut response = self.0.try_send_request(request).await.map_err(|mut failed| {
            // hyper gives the request back only if it has sent none of it.
            let outcome = if failed.take_message().is_some() { CallError::unreachable } else { CallError::Unknown };
            outcome(crate::status::with_causes(failed.error().to_string(), failed.error()))
        })?;
        response.headers_mut().remove(UPGRADE);
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response.map(Body::new));
        }

        // Turn the upgraded connection into an ordinary answer that is marked with `UPGRADE`.
        let upload = upload.ok_or_else(|| CallError::Unknown("the service switched protocols unasked".to_owned()))?;
        let upgraded =
            hyper::upgrade::on(&mut response).await.map_err(|error| CallError::Unknown(error.to_string()))?;
        *response.status_mut() = StatusCode::OK;
        response.headers_mut().insert(UPGRADE, WEBSOCKET);
        response.headers_mut().remove(header::CONTENT_LENGTH);
        Ok(response.map(|_| exchange(TokioIo::new(upgraded), upload)))
    }
}

/// A connection that discards what is written after the peer has closed.
///
/// A service may refuse a request and close before it has the whole body. The error of a write would hide that answer.
/// The next read finds the answer, or the error.
struct ReadFirst<T>(T);

impl<T: AsyncRead + Unpin> AsyncRead for ReadFirst<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ReadFirst<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(match ready!(Pin::new(&mut self.0).poll_write(cx, buf)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
                Ok(buf.len())
            }
            written => written,
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Returns a body of what `io` reads. While that body is kept, `upload` is written to `io`. The body ends at most
/// [`CLOSE_PATIENCE`] after the upload has.
fn exchange(io: impl AsyncRead + AsyncWrite + Send + 'static, upload: Body) -> Body {
    let (reader, writer) = tokio::io::split(io);
    let (uploading, uploaded) = async {
        if write_body(upload, writer).await.is_ok() {
            tokio::time::sleep(CLOSE_PATIENCE).await;
        }
    }
    .remote_handle();
    tokio::spawn(uploading);
    Body::new(StreamBody::new(ReaderStream::new(reader).take_until(uploaded).map(|read| read.map(Frame::data))))
}

/// Returns a body that awaits `reader`, and then streams everything that it reads from it. If the future yields `None`,
/// the body is empty.
pub fn read_body<R>(reader: impl Future<Output = Option<R>> + Send + 'static) -> Body
where
    R: AsyncRead + Send + 'static,
{
    let chunks = stream::once(reader).flat_map(stream::iter).flat_map(ReaderStream::new);
    Body::new(StreamBody::new(chunks.map(|read| read.map(Frame::data))))
}

/// Writes and flushes each chunk of `body` as it comes, and then shuts `writer` down.
///
/// # Errors
/// The body or the connection broke.
pub async fn write_body(mut body: Body, writer: impl AsyncWrite) -> io::Result<()> {
    let mut writer = std::pin::pin!(writer);
    while let Some(frame) = body.frame().await.transpose().map_err(io::Error::other)? {
        writer.write_all(&frame.into_data().unwrap_or_default()).await?;
        writer.flush().await?;
    }
    writer.shutdown().await
}
