//! Learns whether a server accepts the client's certificate, before any call is sent.
//!
//! In TLS 1.3 the client's handshake ends before the server has verified its certificate. A call sent then would fail
//! with an unknown outcome. So the client sends only the fixed start of HTTP/2, and waits for the server's first byte.

use crate::channel::Io;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::client::TlsStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Waits for the server's first byte, and returns a connection for an HTTP/2 client. If the server refuses the
/// certificate, its TLS alert is the error.
///
/// If nothing has arrived by `until`, the connection is returned anyway. The link may only be slow, or a proxy may be
/// waiting for more bytes before it answers.
pub(super) async fn await_acceptance(mut stream: TlsStream<Box<dyn Io>>, until: Instant) -> io::Result<Box<dyn Io>> {
    let sent = async {
        stream.write_all(PREFACE).await?;
        stream.flush().await
    };
    let sent = sent.await;

    // Read before reporting a failed write, because the server's alert explains that failure.
    if let Ok(answer) = timeout_at(until, stream.fill_buf()).await {
        answer?;
    }
    sent?;
    Ok(Box::new(Prefaced { stream, to_skip: PREFACE.len() }))
}

/// A connection whose preface was sent already. It discards the preface when the HTTP/2 client writes it again.
struct Prefaced {
    stream: TlsStream<Box<dyn Io>>,
    to_skip: usize,
}

impl AsyncRead for Prefaced {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Prefaced {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.to_skip == 0 {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        }
        let skipped = self.to_skip.min(bufs.iter().map(|buf| buf.len()).sum());
        self.to_skip -= skipped;
        Poll::Ready(Ok(skipped))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
