//! One connection of an application, which carries lines of JSON in both directions.
//!
//! Lines have a size limit, and replies wait in a bounded queue that a task writes out. So an application that stops
//! reading cannot block the holder.

use crate::protocol::{self, MAX_LINE, Reply, Request};
use crate::reservations;
use leasehold_objects_storage::error::Facts;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The most replies that may be queued for the socket. It leaves room to answer all open reservations at once.
const MAX_UNSENT: usize = 2 * reservations::MAX_OPEN;
/// A connection that takes no reply for this long is closed.
const WRITE_PATIENCE: Duration = Duration::from_secs(10);
/// After refusing a connection, the holder reads and discards its input for up to this long. Closing a socket with
/// unread input can reset it, and the application might then miss the error.
const DRAIN: Duration = Duration::from_secs(1);

pub(crate) struct Connection<R = OwnedReadHalf, W = OwnedWriteHalf> {
    reader: BufReader<R>,
    /// The part of the next line that has arrived.
    line: Vec<u8>,
    replies: mpsc::Sender<Reply>,
    writer: JoinHandle<io::Result<W>>,
}

impl Connection {
    pub(crate) fn new(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        Self::over(reader, writer)
    }

    /// Gives up the socket, so that another thread can serve it. The application must be waiting for the answer to its
    /// hello.
    pub(crate) async fn into_stream(self) -> io::Result<std::os::unix::net::UnixStream> {
        if !self.reader.buffer().is_empty() {
            let why = "a line was sent before the answer to the hello";
            self.refuse("BAD_LINE", why.to_owned()).await;
            return Err(io::Error::other(why));
        }

        // The writer task returns its half once the queue is closed.
        drop(self.replies);
        let writer = self.writer.await??;
        let stream = self.reader.into_inner().reunite(writer).map_err(io::Error::other)?;
        stream.into_std()
    }
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Send + Unpin + 'static> Connection<R, W> {
    pub(crate) fn over(reader: R, writer: W) -> Self {
        let (replies, unsent) = mpsc::channel(MAX_UNSENT);
        let writer = tokio::spawn(async move {
            let written = write(writer, unsent).await;
            written.inspect_err(|error| tracing::debug!(%error, "the application does not take its replies"))
        });
        Self { reader: BufReader::new(reader), line: Vec::new(), replies, writer }
    }

    /// The next request, or what is wrong with it. `None` when the connection has ended. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Option<Result<Request, String>> {
        let line = self.receive_line(MAX_LINE).await?;
        Some(line.and_then(|line| protocol::parse(&line)))
    }

    /// Like [`receive`](Self::receive), but returns the line unparsed and without its newline. A line that is longer
    /// than `max_bytes` is an error.
    pub(crate) async fn receive_line(&mut self, max_bytes: usize) -> Option<Result<Vec<u8>, String>> {
        let room = (max_bytes + 1).saturating_sub(self.line.len()) as u64;
        // A reset ends the connection like an orderly close. Neither proves that the application has ended.
        (&mut self.reader).take(room).read_until(b'\n', &mut self.line).await.ok()?;

        let mut line = std::mem::take(&mut self.line);
        if line.last() == Some(&b'\n') {
            line.pop();
            Some(Ok(line))
        } else if line.len() > max_bytes {
            Some(Err(format!("the line is longer than {max_bytes} bytes")))
        } else {
            None
        }
    }

    /// Queues a reply. Returns whether the connection still takes them.
    #[must_use]
    pub(crate) fn send(&self, reply: Reply) -> bool {
        self.replies.try_send(reply).is_ok()
    }

    /// A sender through which another task can reply. It does not keep the connection open.
    pub(crate) fn replies(&self) -> mpsc::WeakSender<Reply> {
        self.replies.downgrade()
    }

    /// Sends an error and closes the connection.
    pub(crate) async fn refuse(self, code: &'static str, message: String) {
        let Self { mut reader, replies, writer, .. } = self;
        // If it cannot be sent, the application sees only the end of the connection.
        drop(replies.try_send(Reply::Error { to: None, code, message, retry_after_ms: None, facts: Facts::default() }));
        drop(replies);

        // Dropping the writing half tells the application that nothing more comes.
        let writer = async { drop(writer.await) };
        let mut sink = tokio::io::sink();
        drop(timeout(DRAIN, futures::future::join(writer, tokio::io::copy_buf(&mut reader, &mut sink))).await);
    }
}

async fn write<W: AsyncWrite + Unpin>(socket: W, mut unsent: mpsc::Receiver<Reply>) -> io::Result<W> {
    let mut socket = BufWriter::new(socket);
    while let Some(reply) = unsent.recv().await {
        let mut line = serde_json::to_vec(&reply)?;
        line.push(b'\n');
        timeout(WRITE_PATIENCE, socket.write_all(&line)).await??;

        if unsent.is_empty() && reply.comes_in_batches() {
            // The other answers of its batch are about to come, and can share the system call.
            tokio::task::yield_now().await;
        }
        if unsent.is_empty() {
            timeout(WRITE_PATIENCE, socket.flush()).await??;
        }
    }
    Ok(socket.into_inner())
}
