//! Closes a WebSocket with code 1012 when its shard is handed over or lost, whichever library serves the WebSocket.
//!
//! The layer cannot ask an unknown library to send a close frame. So it gives the service a pipe in memory to upgrade,
//! in place of the caller's connection. A [`Relay`] copies between the two, and can insert the close frame between two
//! of the service's frames.

use super::admission::silence_limit;
use crate::scope::{CURRENT, Scope};
use crate::{Entry, Lease};
use futures::TryFutureExt;
use futures::future::{join, try_join3};
use http::request::Parts;
use http::{Request, header};
use hyper::ext::Protocol;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use leasehold_rpc::websocket::Frames;
use std::io;
use std::sync::{Arc, Weak};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, copy, duplex, sink, split};
use tokio::sync::Notify;
use tokio::time::sleep;

/// The size of the pipe and of the buffer, in each direction.
const BUFFER_BYTES: usize = 8 * 1024;
/// A close frame with code 1012, "service restart".
const RESTART: &[u8] = b"\x88\x15\x03\xf4the shard is moving";

/// The two connections of one WebSocket.
pub(super) struct Relay {
    /// The caller's connection, once it is upgraded.
    caller: OnUpgrade,
    /// The relay's end of the pipe to the service.
    service: DuplexStream,
}

impl Relay {
    /// Takes the connection out of a WebSocket's request, and puts a pipe in its place.
    pub(super) async fn intercept(head: &mut Parts) -> Option<Self> {
        let in_http2 = || Some(head.extensions.get::<Protocol>()?.as_str().as_bytes());
        let protocol = head.headers.get(header::UPGRADE).map(|it| it.as_bytes()).or_else(in_http2)?;
        if !protocol.eq_ignore_ascii_case(b"websocket") {
            return None;
        }

        let caller = head.extensions.remove()?;
        let (upgrade, service) = Box::pin(upgraded_pipe()).await.expect("a constant handshake in memory succeeds");
        head.extensions.insert(upgrade);
        Some(Self { caller, service })
    }

    /// Starts a task that copies in both directions, until either side closes or the shard is handed over or lost. The
    /// task keeps the request's entry and scope.
    pub(super) fn spawn<S: Send + Sync + 'static>(self, entry: Arc<Entry<S>>) {
        tokio::spawn(CURRENT.scope(Scope::current(&Weak::new()), self.run(entry)));
    }

    async fn run<S>(self, entry: Arc<Entry<S>>) {
        let lease = entry.lease().clone();
        let one_side_ended = Notify::new();
        let ended = |result: io::Result<()>| {
            one_side_ended.notify_one();
            if let Err(error) = result {
                tracing::debug!(%error, "a WebSocket broke");
            }
        };

        let both_ways = async {
            let (from_caller, to_caller) = match self.caller.await {
                Ok(connection) => split(TokioIo::new(connection)),
                Err(error) => return ended(Err(io::Error::other(error))),
            };
            let (from_service, to_service) = split(self.service);
            let sending = async {
                ended(send(from_service, to_caller, &lease).await);
                drop(entry);
            };
            join(sending, async { ended(receive(from_caller, to_service, &lease).await) }).await;
        };

        // Once the lease is ending or one direction has closed, whatever is still open gets only a short time to close
        // cleanly.
        let overdue = async {
            tokio::select! {
                () = lease.ending() => {}
                () = one_side_ended.notified() => {}
            }
            sleep(silence_limit(&lease)).await;
        };
        tokio::select! {
            biased;
            () = both_ways => {}
            () = overdue => {}
        }
    }
}

/// Passes on the service's frames, and adds a close frame when the shard is handed over or lost. Returns when the
/// service has closed its end.
async fn send(
    mut service: impl AsyncRead + Unpin,
    mut caller: impl AsyncWrite + Unpin,
    lease: &Lease,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    // Tracks where the frames end, because the close frame must not land inside another.
    let mut frames = Frames::default();
    let mut is_closing = false;

    while !(is_closing && frames.is_between()) {
        let mut length = tokio::select! {
            biased;
            read = service.read(&mut buffer) => read?,
            () = lease.ending(), if frames.is_between() => 0,
        };
        let is_last = length == 0;

        // When a hand-over begins, one more read of the pipe is passed on. Once the lease has ended, only the frame
        // that is under way is finished.
        is_closing |= !lease.is_valid();
        if is_closing {
            length = frames.finish(&buffer[..length]);
        } else {
            frames.pass(&buffer[..length]);
            is_closing = !lease.admits();
        }

        if is_last {
            break;
        }
        caller.write_all(&buffer[..length]).await?;
        caller.flush().await?;
    }

    if is_closing && frames.may_close() {
        caller.write_all(RESTART).await?;
        caller.flush().await?;
    }

    // Discard what the service still writes, until it closes its end.
    copy(&mut service, &mut sink()).await?;
    caller.shutdown().await
}

/// Passes on what the caller sends while the lease lasts. That includes the caller's answer to the close frame.
async fn receive(
    mut caller: impl AsyncRead + Unpin,
    mut service: impl AsyncWrite + Unpin,
    lease: &Lease,
) -> io::Result<()> {
    let copied = lease.guard(copy(&mut caller, &mut service)).await;
    service.shutdown().await?;
    // Closing a socket with unread bytes resets it, and the caller might miss the close frame.
    copy(&mut caller, &mut sink()).await?;
    match copied {
        Ok(Err(error)) => Err(error),
        // The end of the lease is no failure of the connection.
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}

/// Makes a pipe, with the service's end as an `OnUpgrade`. Only hyper can construct an `OnUpgrade`, so this runs an
/// HTTP upgrade handshake with a hyper client over the pipe.
async fn upgraded_pipe() -> io::Result<(OnUpgrade, DuplexStream)> {
    let (mut ours, theirs) = duplex(BUFFER_BYTES);
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(theirs));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let accept = async {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(ours.read_u8().await?);
        }
        ours.write_all(b"HTTP/1.1 101 Switching Protocols\r\n\r\n").await
    };
    let ask = sender.send_request(Request::new(String::new())).map_err(io::Error::other);
    let (answer, (), ()) = try_join3(ask, connection.with_upgrades().map_err(io::Error::other), accept).await?;
    Ok((hyper::upgrade::on(answer), ours))
}
