//! A client with a socket in memory, which answers pings.

use crate::{Close, Frame, Live, LiveObject, Payload, lock};
use futures::channel::mpsc;
use futures::{Sink, Stream, StreamExt};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

pub struct Caller {
    input: mpsc::UnboundedSender<Frame>,
    output: Arc<Mutex<Output>>,
}

/// What the server has written.
#[derive(Default)]
struct Output {
    unread: VecDeque<Payload>,
    close: Option<Close>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Caller {
    /// Unless it `reads`, a write lasts until [`hear`](Self::hear) has taken its messages.
    pub fn connect<L: Live>(object: LiveObject<L>, peer: L::Peer, reads: bool) -> Self {
        let (input, received) = mpsc::unbounded();
        let output = Arc::default();
        let socket = Socket { received, pongs: input.clone(), output: Arc::clone(&output), reads };
        tokio::spawn(object.accept(socket, peer));
        Self { input, output }
    }

    pub fn say(&self, payload: impl Into<Payload>) {
        // The server may have closed the socket.
        self.input.unbounded_send(Frame::Payload(payload.into())).ok();
    }

    /// The next message, or else how the socket was closed.
    pub async fn hear(&self) -> Result<Payload, Close> {
        poll_fn(|cx| {
            let mut output = lock(&self.output);
            output.reader = Some(cx.waker().clone());
            let Some(payload) = output.unread.pop_front() else {
                return output.close.clone().map_or(Poll::Pending, |close| Poll::Ready(Err(close)));
            };
            output.writer.iter().for_each(Waker::wake_by_ref);
            Poll::Ready(Ok(payload))
        })
        .await
    }

    /// The messages that have arrived, and the close if there is one. It does not wait.
    pub fn take_all(&self) -> (VecDeque<Payload>, Option<Close>) {
        let mut output = lock(&self.output);
        output.writer.iter().for_each(Waker::wake_by_ref);
        (std::mem::take(&mut output.unread), output.close.clone())
    }

    pub fn is_quiet(&self) -> bool {
        let output = lock(&self.output);
        output.unread.is_empty() && output.close.is_none()
    }

    pub fn leave(&self) {
        self.input.close_channel();
    }
}

/// The server's end.
struct Socket {
    received: mpsc::UnboundedReceiver<Frame>,
    pongs: mpsc::UnboundedSender<Frame>,
    output: Arc<Mutex<Output>>,
    reads: bool,
}

impl Stream for Socket {
    type Item = Result<Frame, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.received.poll_next_unpin(cx).map(|frame| frame.map(Ok))
    }
}

impl Sink<Frame> for Socket {
    type Error = mpsc::SendError;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Frame) -> Result<(), Self::Error> {
        match frame {
            Frame::Payload(payload) => lock(&self.output).unread.push_back(payload),
            Frame::Close(close) => lock(&self.output).close = Some(close),
            Frame::Ping => return self.pongs.start_send(Frame::Pong),
            Frame::Pong => {}
        }
        lock(&self.output).reader.iter().for_each(Waker::wake_by_ref);
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        let mut output = lock(&self.output);
        output.writer = Some(cx.waker().clone());
        if self.reads || output.unread.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.poll_flush(cx)
    }
}
