//! One connection of an application: bounded lines in both directions.

use crate::protocol::{self, MAX_LINE, Reply, Request};
use crate::reservations;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Replies that may wait for the socket. Every open reservation can be answered at once.
const MAX_UNSENT: usize = 2 * reservations::MAX_OPEN;
/// A connection that takes no reply for this long is closed.
const WRITE_PATIENCE: Duration = Duration::from_secs(10);
/// How long a refused connection is read from. Closing it with unread bytes could lose the error.
const DRAIN: Duration = Duration::from_secs(1);

pub(crate) struct Connection {
    reader: BufReader<OwnedReadHalf>,
    /// The part of the next line that has arrived.
    line: Vec<u8>,
    replies: mpsc::Sender<Reply>,
    writer: JoinHandle<()>,
}

impl Connection {
    pub(crate) fn new(stream: UnixStream) -> Self {
        let ((reader, writer), (replies, unsent)) = (stream.into_split(), mpsc::channel(MAX_UNSENT));
        let writer = tokio::spawn(async move {
            if let Err(error) = write(writer, unsent).await {
                tracing::debug!(%error, "the application does not take its replies");
            }
        });
        Self { reader: BufReader::new(reader), line: Vec::new(), replies, writer }
    }

    /// The next line, or what is wrong with it. `None` when the connection has ended. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Option<Result<Request, String>> {
        let room = (MAX_LINE + 1).saturating_sub(self.line.len()) as u64;
        // A reset ends the connection like an orderly close. Neither says anything about the application.
        (&mut self.reader).take(room).read_until(b'\n', &mut self.line).await.ok()?;
        let line = std::mem::take(&mut self.line);
        match line.strip_suffix(b"\n") {
            Some(line) => Some(protocol::parse(line)),
            None => (line.len() > MAX_LINE).then(|| Err(format!("the line is longer than {MAX_LINE} bytes"))),
        }
    }

    /// Queues a reply. Returns whether the connection still takes them.
    #[must_use]
    pub(crate) fn send(&self, reply: Reply) -> bool {
        self.replies.try_send(reply).is_ok()
    }

    /// Sends an error and closes the connection.
    pub(crate) async fn refuse(self, code: &'static str, message: String) {
        let Self { mut reader, replies, writer, .. } = self;
        // If it cannot be sent, the application sees only the end of the connection.
        drop(replies.try_send(Reply::Error { to: None, code, message, retry_after_ms: None }));
        drop(replies);
        let mut sink = tokio::io::sink();
        drop(timeout(DRAIN, futures::future::join(writer, tokio::io::copy_buf(&mut reader, &mut sink))).await);
    }
}

async fn write(socket: OwnedWriteHalf, mut unsent: mpsc::Receiver<Reply>) -> std::io::Result<()> {
    let mut socket = BufWriter::new(socket);
    while let Some(reply) = unsent.recv().await {
        let mut line = serde_json::to_vec(&reply)?;
        line.push(b'\n');
        timeout(WRITE_PATIENCE, socket.write_all(&line)).await??;
        if unsent.is_empty() {
            timeout(WRITE_PATIENCE, socket.flush()).await??;
        }
    }
    Ok(())
}
