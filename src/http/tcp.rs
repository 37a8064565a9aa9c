//! Sets the TCP options of a caller's connection. They detect a caller that has vanished, and let a caller notice that
//! its answer was cut short.
//!
//! The stream lies below TLS and hyper, where requests cannot reach it. They state their needs in [`Wishes`], and the stream
//! applies those before its next write.

use leasehold_rpc::platform::Platform;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The most bytes that may wait in the kernel to be sent on one connection.
const MAX_UNSENT: u32 = 64 * 1024;

/// A caller whose machine acknowledges nothing for this long has vanished. The kernel's timers may add a few seconds.
const VANISHED_AFTER: Duration = Duration::from_secs(65);
/// Probes for a quiet connection. The last one fails at [`VANISHED_AFTER`].
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(5)).with_retries(7);

/// What the requests of one connection need of its socket. Once a flag is set, it stays set for the whole connection.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    reset_unless_shut_down: AtomicBool,
    allow_long_pauses: AtomicBool,
}

impl Wishes {
    /// Makes the connection end with a TCP reset unless it is shut down in order. That applies even if this process
    /// dies.
    ///
    /// This is for a body that only the end of the connection delimits. A plain close would make it look complete.
    pub(super) fn reset_unless_shut_down(&self) {
        self.reset_unless_shut_down.store(true, Ordering::Relaxed);
    }

    /// Lets the caller read nothing for `pause`. The kernel's limit on unacknowledged data cannot tell such a caller
    /// from one that has vanished, so a long pause lifts that limit. Keepalive stays on.
    pub(super) fn allow_pause(&self, pause: Duration) {
        if pause >= VANISHED_AFTER {
            self.allow_long_pauses.store(true, Ordering::Relaxed);
        }
    }
}

/// An accepted TCP connection.
pub(super) struct Tcp {
    stream: TcpStream,
    wishes: Arc<Wishes>,
    resets_on_close: bool,
    allows_long_pauses: bool,
}

impl Tcp {
    /// A socket that refuses one of these options still works, so errors are ignored.
    pub(super) fn new(stream: TcpStream, wishes: Arc<Wishes>) -> Self {
        // Without this option, a lone client waits for its own delayed acknowledgement (44 ms).
        drop(stream.set_nodelay(true));
        drop(Platform::current().limit_unsent(&stream, MAX_UNSENT));

        // Keepalive alone is not enough: the kernel sends no probes while data, such as a heartbeat, is unacknowledged.
        drop(SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE));
        drop(Platform::current().limit_unacknowledged(&stream, Some(VANISHED_AFTER)));

        Self { stream, wishes, resets_on_close: false, allows_long_pauses: false }
    }

    fn apply_wishes(&mut self) -> io::Result<()> {
        if !self.resets_on_close && self.wishes.reset_unless_shut_down.load(Ordering::Relaxed) {
            SockRef::from(&self.stream).set_linger(Some(Duration::ZERO))?;
            self.resets_on_close = true;
        }
        if !self.allows_long_pauses && self.wishes.allow_long_pauses.load(Ordering::Relaxed) {
            // Ignore an error: a system that cannot lift the limit did not set it in the first place.
            drop(Platform::current().limit_unacknowledged(&self.stream, None));
            self.allows_long_pauses = true;
        }
        Ok(())
    }
}

impl AsyncRead for Tcp {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.apply_wishes()?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.apply_wishes()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// hyper shuts a connection down only after a complete answer. So turn the reset off here, because it would discard
    /// the part of that answer that is still unsent.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.resets_on_close {
            SockRef::from(&self.stream).set_linger(None)?;
        }
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
