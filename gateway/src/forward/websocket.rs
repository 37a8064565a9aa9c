//! The caller's end of a WebSocket. Beyond it, the two directions are the bodies of a request and its answer.

use axum::http::request::Parts;
use axum::http::{HeaderValue, Response, StatusCode, header};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use leasehold_rpc::http1::{UPGRADE, WEBSOCKET, read_body, write_body};
use leasehold_rpc::tunnel::Body;
use tokio::io::ReadHalf;
use tokio::sync::oneshot;

/// A caller that waits for 101.
pub(super) struct Handshake {
    upgrade: OnUpgrade,
    reader: oneshot::Sender<ReadHalf<TokioIo<Upgraded>>>,
}

impl Handshake {
    /// Also returns the body of what the caller will send. `None` if it asks for no WebSocket.
    pub(super) fn of(head: &mut Parts) -> Option<(Self, Body)> {
        let upgrade = super::head::is_websocket(head).then(|| head.extensions.remove())??;
        let (reader, upgraded) = oneshot::channel();
        Some((Self { upgrade, reader }, read_body(async { upgraded.await.ok() })))
    }

    /// Turns the service's acceptance into 101, and carries its bytes from then on. Any other answer stays as it is.
    pub(super) fn answer(self, mut response: Response<Body>) -> Response<Body> {
        if response.headers_mut().remove(UPGRADE).is_none() {
            return response;
        }
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(header::UPGRADE, WEBSOCKET);
        let download = std::mem::take(response.body_mut());
        tokio::spawn(async move {
            if let Err(error) = self.carry(download).await {
                tracing::debug!(%error, "a WebSocket broke");
            }
        });
        response
    }

    async fn carry(self, download: Body) -> std::io::Result<()> {
        let (reader, writer) = tokio::io::split(TokioIo::new(self.upgrade.await.map_err(std::io::Error::other)?));
        // If the upload has ended already, so has the download.
        drop(self.reader.send(reader));
        write_body(download, writer).await
    }
}
