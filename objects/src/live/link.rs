//! The queue of released messages from an instance to one client.
//!
//! The instance only adds to it, and never waits. So a slow client holds up nobody, and is cut when it falls behind.

use super::{Close, Payload};
use crate::lock;
use futures::Stream;
use futures::task::AtomicWaker;
use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{SetOnce, mpsc};
use tokio::time::Instant;

/// The most bytes that wait for one client, beside its largest message.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// How long a client may take for a write, beside the time that its size needs.
pub(super) const WRITE_PATIENCE: Duration = Duration::from_secs(30);
const SLOWEST_BYTES_PER_S: f64 = 16.0 * 1024.0;

/// How long the slowest client that is still served needs for so many bytes.
pub(super) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / SLOWEST_BYTES_PER_S)
}

#[derive(Default)]
pub(super) struct Link {
    queue: Mutex<Queue>,
    reader: AtomicWaker,
    /// Set once no further message of the client may be handled.
    stopped: SetOnce<()>,
}

#[derive(Default)]
struct Queue {
    payloads: VecDeque<Payload>,
    bytes: usize,
    /// The size of the largest message since the queue was last empty.
    largest: usize,
    /// What follows the last payload.
    close: Option<Close>,
    /// When the client must have taken the next payload.
    due: Option<Instant>,
}

impl Link {
    pub fn push(&self, payload: Payload) {
        let mut queue = lock(&self.queue);
        if queue.close.is_some() {
            return;
        }

        let now = Instant::now();
        if queue.payloads.is_empty() {
            queue.due = queue.due.max(Some(now + WRITE_PATIENCE));
            queue.largest = 0;
        }
        queue.largest = queue.largest.max(payload.size());
        queue.bytes += payload.size() + size_of::<Payload>();
        queue.payloads.push_back(payload);

        let is_behind = queue.bytes.saturating_sub(queue.largest) > MAX_QUEUED_BYTES || queue.due < Some(now);
        drop(queue);
        if is_behind { self.cut(Close::too_slow()) } else { self.reader.wake() }
    }

    /// Closes the connection after the messages that it has queued. The first close counts.
    pub fn close(&self, close: Close) {
        self.stop();
        self.end_output(close);
    }

    /// Closes the connection, and drops the messages that it has queued.
    pub fn cut(&self, close: Close) {
        lock(&self.queue).payloads.clear();
        self.close(close);
    }

    /// Takes no further output. What the client has already sent is still handled.
    pub fn end_output(&self, close: Close) {
        lock(&self.queue).close.get_or_insert(close);
        self.reader.wake();
    }

    /// Lets no further message of the client be handled.
    pub fn stop(&self) {
        self.stopped.set(()).ok();
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.initialized()
    }

    pub async fn stopped(&self) {
        self.stopped.wait().await;
    }

    /// The next message for the client, or else how the connection was closed.
    pub fn poll_next(&self, cx: &Context<'_>) -> Poll<Result<Payload, Close>> {
        self.reader.register(cx.waker());
        let mut queue = lock(&self.queue);
        let Some(payload) = queue.payloads.pop_front() else {
            return queue.close.clone().map_or(Poll::Pending, |close| Poll::Ready(Err(close)));
        };

        queue.bytes -= payload.size() + size_of::<Payload>();
        queue.due = Some(Instant::now() + WRITE_PATIENCE + transfer_time(payload.size()));
        Poll::Ready(Ok(payload))
    }
}

/// What a client has sent.
pub(super) enum Input {
    Message(Payload),
    /// A message beyond the limit. It is refused in its turn, so that the earlier ones are still handled.
    TooLarge,
}

/// The client's side of a connection: a stream of what the instance sends. Dropping it closes the connection.
pub struct Subscription {
    pub(super) link: Arc<Link>,
    input: mpsc::Sender<Input>,
    max_message_bytes: usize,
    close: Option<Close>,
}

impl Subscription {
    pub(super) const fn new(link: Arc<Link>, input: mpsc::Sender<Input>, max_message_bytes: usize) -> Self {
        Self { link, input, max_message_bytes, close: None }
    }

    /// Passes a message of the client to the instance. It waits while the instance takes no input. After the connection
    /// has been closed, the message is dropped.
    pub async fn send(&self, payload: impl Into<Payload>) {
        let payload = payload.into();
        let is_too_large = payload.size() > self.max_message_bytes;
        let input = if is_too_large { Input::TooLarge } else { Input::Message(payload) };
        // This fails only if the connection is closed, which the stream shows.
        self.input.send(input).await.ok();
    }

    /// How the connection was closed, once the stream has ended.
    #[must_use]
    pub const fn close(&self) -> Option<&Close> {
        self.close.as_ref()
    }

    /// Whether [`send`](Self::send) would wait.
    pub(super) fn is_paused(&self) -> bool {
        self.input.capacity() == 0
    }
}

impl Stream for Subscription {
    type Item = Payload;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Payload>> {
        let next = std::task::ready!(self.link.poll_next(cx));
        Poll::Ready(next.map_err(|close| self.close = Some(close)).ok())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.link.end_output(Close::normal());
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("close", &self.close).finish_non_exhaustive()
    }
}
