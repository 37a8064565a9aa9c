//! Handles the start and the end of an HTTP connection, where hyper falls short.
//!
//! At the start, it times out a client that is silent before its version of HTTP is known. At the end, it discards what
//! the client still sends, so that the close does not reset the connection.

use super::targets::Targets;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

/// What an HTTP/2 client sends first. hyper has no timeout while what it has read could be the start of this.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The longest time for which a closing connection is still read.
pub(super) const DRAIN_MOST: Duration = Duration::from_secs(30);
/// A closing connection is read no further once its client has been silent for this long.
const DRAIN_SILENCE: Duration = Duration::from_secs(2);

/// An accepted connection.
pub(super) struct Socket<T> {
    stream: T,
    targets: Targets,
    /// The timeout for a silent client, and the bytes of [`PREFACE`] that have not come yet. `None` once the version of
    /// HTTP is known.
    silent: Option<(Pin<Box<Sleep>>, &'static [u8])>,
    /// While the closing connection is drained: the timeout for a silent client, and the deadline for the whole drain.
    /// `None` until our side has shut down.
    draining: Option<(Pin<Box<Sleep>>, Instant)>,
    close_at_once: watch::Receiver<bool>,
}

/// Lets the server wait for a [`Socket`] to close, or make it close without draining.
pub(super) struct Closer(watch::Sender<bool>);

impl<T> Socket<T> {
    pub(super) fn new(stream: T, targets: Targets, idle_timeout: Duration) -> (Self, Closer) {
        let (closer, close_at_once) = watch::channel(false);
        let silent = Some((Box::pin(sleep(idle_timeout)), PREFACE));
        (Self { stream, targets, silent, draining: None, close_at_once }, Closer(closer))
    }
}

impl Closer {
    /// From now on, closing does not wait for the client.
    pub(super) fn close_at_once(&self) {
        self.0.send_replace(true);
    }

    /// Waits until the socket is dropped.
    pub(super) async fn closed(&self) {
        self.0.closed().await;
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Socket<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let Self { stream, targets, .. } = &mut *self;
        let read = targets.poll_read(Pin::new(stream), cx, buf);

        let Some((silent, missing)) = &mut self.silent else { return read };
        if read.is_pending() {
            return silent.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()));
        }

        // The version is still unknown only if the new bytes continue the preface without completing it.
        match missing.strip_prefix(&buf.filled()[before..]) {
            Some(rest) if !rest.is_empty() && rest.len() < missing.len() => *missing = rest,
            Some(_) | None => self.silent = None,
        }
        read
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Socket<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Ends our side, then discards what the client still sends. Closing with unread bytes would reset the connection,
    /// and the client would lose an answer that came before the end of its request (RFC 9112, 9.6).
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, draining, close_at_once, .. } = &mut *self;
        if draining.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }

        let (timer, latest) =
            draining.get_or_insert_with(|| (Box::pin(sleep(DRAIN_SILENCE)), Instant::now() + DRAIN_MOST));
        let mut scratch = [0; 16 * 1024];
        while !*close_at_once.borrow() && timer.as_mut().poll(cx).is_pending() {
            let mut discarded = ReadBuf::new(&mut scratch);
            ready!(Pin::new(&mut *stream).poll_read(cx, &mut discarded))?;
            if discarded.filled().is_empty() {
                break;
            }
            timer.as_mut().reset((Instant::now() + DRAIN_SILENCE).min(*latest));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
