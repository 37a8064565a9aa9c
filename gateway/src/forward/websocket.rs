//! The caller's end of a WebSocket.
//!
//! The rest of the gateway treats a WebSocket as an ordinary request. What the caller sends is the request's body (the
//! *upload*), and what the service sends is the answer's body (the *download*). This module connects the caller's
//! upgraded connection to those two bodies.

use super::Stop;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use leasehold_rpc::http1::{UPGRADE, WEBSOCKET, read_body};
use leasehold_rpc::tunnel::Body;
use leasehold_rpc::websocket::Frames;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt, ReadHalf};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A close frame with the code 1012, which tells a client to connect again.
const SERVICE_RESTART: [u8; 4] = [0x88, 2, 0x03, 0xf4];
/// How long the caller's reply to that close frame may take to reach the service.
const CLOSE_PATIENCE: Duration = Duration::from_secs(1);

/// A caller that has asked for a WebSocket, and waits for `101 Switching Protocols`.
pub(super) struct Handshake {
    upgrade: OnUpgrade,
    /// Once the connection is upgraded, its reading half is sent through this channel, and the upload reads from it.
    reader: oneshot::Sender<ReadHalf<TokioIo<Upgraded>>>,
}

impl Handshake {
    /// The handshake and the upload of a request, or `None` if the request asks for no WebSocket.
    pub(super) fn of(head: &mut Parts) -> Option<(Self, Body)> {
        if !super::head::is_websocket(head) {
            return None;
        }

        let upgrade = head.extensions.remove::<OnUpgrade>()?;
        let (reader, upgraded) = oneshot::channel();
        Some((Self { upgrade, reader }, read_body(async { upgraded.await.ok() })))
    }

    /// If the service has accepted the WebSocket, answers 101 and starts a task that carries the bytes. Any other
    /// answer is returned unchanged.
    pub(super) fn answer(self, mut response: Response<Body>, stop: Stop) -> Response<Body> {
        if response.headers_mut().remove(UPGRADE).is_none() {
            return response;
        }

        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(header::UPGRADE, WEBSOCKET);

        let download = std::mem::take(response.body_mut());
        tokio::spawn(async move {
            if let Err(error) = self.carry(download, stop).await {
                tracing::debug!(%error, "a WebSocket broke");
            }
        });
        response
    }

    async fn carry(self, download: Body, stop: Stop) -> io::Result<()> {
        let upgraded = self.upgrade.await.map_err(io::Error::other)?;
        let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
        // This fails only if the upload was dropped. Then the download has ended too.
        drop(self.reader.send(reader));
        pass_on(download, writer, stop).await
    }
}

/// Writes what the service sends. If the service fails or the gateway stops, it closes the
/// WebSocket between two frames.
async fn pass_on(mut download: Body, mut caller: impl AsyncWrite + Unpin, mut stop: Stop) -> io::Result<()> {
    let mut frames = Frames::default();
    let mut stopping = false;
    while !(stopping && frames.may_close()) {
        let chunk = tokio::select! {
            biased;
            () = &mut stop, if !stopping => {
                stopping = true;
                continue;
            }
            chunk = download.frame() => chunk,
        };
        let chunk = match chunk {
            Some(Ok(chunk)) => chunk.into_data().unwrap_or_default(),
            Some(Err(_)) if frames.may_close() => break,
            Some(Err(error)) => return Err(io::Error::other(error)),
            None => return caller.shutdown().await,
        };

        // While stopping, write only up to the end of the current WebSocket frame.
        let mut length = 0;
        while length < chunk.len() && !(stopping && frames.may_close()) {
            length += frames.advance(&chunk[length..]);
        }
        caller.write_all(&chunk[..length]).await?;
        caller.flush().await?;
    }

    caller.write_all(&SERVICE_RESTART).await?;
    caller.flush().await?;

    // The service ends the download when it has the caller's reply to the close frame.
    drop(timeout(CLOSE_PATIENCE, async { while let Some(Ok(_)) = download.frame().await {} }).await);
    drop(download);
    caller.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt, stream};

    #[tokio::test(start_paused = true)]
    async fn a_stop_closes_between_two_frames_wherever_it_falls() {
        let frame = |header: &[u8], length| [header, &vec![0x88; length]].concat();
        let frames =
            [frame(&[0x82, 0], 0), frame(&[0x82, 126, 0, 130], 130), frame(&[0x82, 127, 0, 0, 0, 0, 0, 0, 1, 0], 256)];
        let all = frames.concat();
        for at in 1..all.len() {
            let second = Duration::from_secs(1);
            let chunks = stream::iter([all[..at].to_vec(), all[at..].to_vec()])
                .then(move |chunk| tokio::time::sleep(2 * second).map(|()| io::Result::Ok(chunk)));
            let (download, mut written) = (Body::new(axum::body::Body::from_stream(chunks)), Vec::new());
            pass_on(download, &mut written, tokio::time::sleep(3 * second).boxed().shared()).await.unwrap();
            let end = [2, 136, 402].into_iter().find(|end| *end >= at).unwrap();
            assert_eq!(written, [&all[..end], &SERVICE_RESTART].concat(), "at {at}");
        }
    }
}
