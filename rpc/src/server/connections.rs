//! The open connections of one server: counted, and cut when their time is over.
//!
//! The transport runs each connection in a task of its own and its graceful shutdown waits for all of them, also for one
//! whose peer never says a word. So each connection is wrapped here in something that can be made to fail. It fails by itself when its peer
//! does not begin to speak HTTP/2 in time: the transport pings only who has.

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

/// Bytes that each client of HTTP/2 says first.
const PREFACE: usize = 24;

/// The connections of one server.
#[derive(Debug)]
pub(super) struct Connections {
    limit: u32,
    /// How long a peer may take for its first words.
    patience: Duration,
    cut: AtomicBool,
    silent_cut: AtomicBool,
    next: AtomicU64,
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

    /// Wraps a connection; `None` (and the connection is closed) when there are as many as there may be.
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

    /// Makes every connection fail, those still to come too.
    pub(super) fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    /// Makes the connections fail that have not begun to speak HTTP/2: they carry no call to wait for.
    pub(super) fn cut_silent(&self) {
        self.silent_cut.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    fn wake_all(&self) {
        self.open.lock().unwrap_or_else(abort_or_recover).values().for_each(|waker| waker.wake());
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
    /// Until the peer has said [`PREFACE`] bytes, with how many are missing.
    silent: Option<(Pin<Box<Sleep>>, usize)>,
    waker: Arc<AtomicWaker>,
    all: Arc<Connections>,
}

impl<T> Connection<T> {
    /// Registers first and looks then, so that a cut in between is not missed. One task polls both directions.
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
        if self.silent.is_some() && read.is_pending() && self.all.silent_cut.load(Ordering::SeqCst) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let Some((silent, missing)) = &mut self.silent else { return read };
        if read.is_pending() {
            return silent.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()));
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
