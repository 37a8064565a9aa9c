//! Counts the open connections of one server, and lets the server *cut* them: make their reads and writes fail.
//!
//! tonic runs each connection in a task of its own, and its graceful shutdown waits for all of them, even for one whose
//! peer never sends anything. So each connection is wrapped in a [`Connection`] that can be cut.
//!
//! A connection is *silent* until its peer has sent the preface of HTTP/2. tonic starts its pings only after the
//! preface, so it would never close a silent connection. Therefore the wrapper has its own timer, which fails a
//! connection that stays silent for too long.

use futures::task::AtomicWaker;
use leasehold_model::poison::abort_or_recover;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::Connected;

/// The length in bytes of the preface with which each HTTP/2 client begins.
const PREFACE: usize = 24;

/// The connections of one server.
#[derive(Debug)]
pub(super) struct Connections {
    limit: u32,
    /// How long a connection may stay silent.
    patience: Duration,
    /// Whether all connections are cut.
    cut: AtomicBool,
    /// Whether the silent connections are cut.
    silent_cut: AtomicBool,
    /// The id of the next connection.
    next: AtomicU64,
    /// The waker of each open connection's task, by id.
    open: Mutex<BTreeMap<u64, Arc<AtomicWaker>>>,
}

impl Connections {
    pub(super) fn new(limit: u32, patience: Duration) -> Arc<Self> {
        Arc::new(Self {
            limit,
            patience,
            cut: AtomicBool::new(false),
            silent_cut: AtomicBool::new(false),
            next: AtomicU64::new(0),
            open: Mutex::default(),
        })
    }

    /// Wraps a new connection. At the limit, it closes the connection and returns `None`.
    pub(super) fn admit<T>(self: &Arc<Self>, io: T) -> Option<Connection<T>> {
        let mut open = self.open.lock().unwrap_or_else(abort_or_recover);
        if open.len() >= self.limit as usize {
            tracing::warn!(limit = self.limit, "a connection was closed: as many are open as there may be");
            return None;
        }

        let waker = Arc::new(AtomicWaker::new());
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        open.insert(id, Arc::clone(&waker));
        let silent = Some((Box::pin(sleep(self.patience)), PREFACE));
        Some(Connection { io, id, silent, waker, all: Arc::clone(self) })
    }

    /// Cuts every connection, including later ones.
    pub(super) fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    /// Cuts the silent connections, which carry no call to wait for.
    pub(super) fn cut_silent(&self) {
        self.silent_cut.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    fn wake_all(&self) {
        let open = self.open.lock().unwrap_or_else(abort_or_recover);
        for waker in open.values() {
            waker.wake();
        }
    }
}

/// Cuts the connections when the future that serves them is dropped: their tasks would outlive it.
pub(super) struct CutOnDrop(pub(super) Arc<Connections>);

impl Drop for CutOnDrop {
    fn drop(&mut self) {
        self.0.cut();
    }
}

/// A connection that can be cut.
pub(super) struct Connection<T> {
    io: T,
    id: u64,
    /// While the connection is silent: the timer that ends it, and how many bytes of the preface are missing.
    silent: Option<(Pin<Box<Sleep>>, usize)>,
    waker: Arc<AtomicWaker>,
    all: Arc<Connections>,
}

impl<T> Connection<T> {
    /// Fails if the connection is cut. The waker is registered before the check, so that a cut in between is not
    /// missed. One waker is enough, because one task polls both directions.
    fn alive(&self, cx: &Context<'_>) -> io::Result<()> {
        self.waker.register(cx.waker());
        if self.all.cut.load(Ordering::SeqCst) { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl<T> Drop for Connection<T> {
    fn drop(&mut self) {
        self.all.open.lock().unwrap_or_else(abort_or_recover).remove(&self.id);
    }
}

impl<T: Connected> Connected for Connection<T> {
    type ConnectInfo = T::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.io.connect_info()
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Connection<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.alive(cx)?;
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);

        let is_silent_cut = self.silent.is_some() && self.all.silent_cut.load(Ordering::SeqCst);
        if is_silent_cut && read.is_pending() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let Some((timer, missing)) = &mut self.silent else { return read };
        if read.is_pending() {
            return timer.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()));
        }

        *missing = missing.saturating_sub(buf.filled().len() - before);
        if *missing == 0 {
            self.silent = None;
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Connection<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.alive(cx)?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.alive(cx)?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.alive(cx)?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.alive(cx)?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
