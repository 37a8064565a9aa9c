//! The client's side of a connection, which a route or a pump holds.

use super::outbox::Outbox;
use super::{Close, Payload};
use futures::Stream;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// What a client has sent.
pub(super) enum Input {
    Message(Payload),
    /// A message beyond the limit. It is refused in its turn, so that the earlier ones are still handled.
    TooLarge,
}

/// The client's side of a connection: a stream of what the instance sends. Dropping it closes the connection.
pub struct Subscription {
    pub(super) outbox: Arc<Outbox>,
    input: mpsc::Sender<Input>,
    max_message_bytes: usize,
    close: Option<Close>,
}

impl Subscription {
    pub(super) const fn new(outbox: Arc<Outbox>, input: mpsc::Sender<Input>, max_message_bytes: usize) -> Self {
        Self { outbox, input, max_message_bytes, close: None }
    }

    /// Passes a message of the client to the instance. It waits while the instance takes no input. After the connection
    /// has been closed, the message is dropped.
    pub async fn send(&self, payload: impl Into<Payload>) {
        let payload = payload.into();
        let is_too_large = payload.size() > self.max_message_bytes;
        if is_too_large {
            drop(payload);
            return self.pass(Input::TooLarge).await;
        }
        self.pass(Input::Message(payload)).await;
    }

    pub(super) async fn pass(&self, input: Input) {
        // This fails only if the connection is closed, which the stream shows.
        self.input.send(input).await.ok();
    }

    /// How the connection was closed, once the stream has ended.
    #[must_use]
    pub const fn close(&self) -> Option<&Close> {
        self.close.as_ref()
    }
}

impl Stream for Subscription {
    type Item = Payload;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Payload>> {
        let next = std::task::ready!(self.outbox.poll_next(cx));
        self.outbox.note_taken();
        Poll::Ready(next.map_err(|close| self.close = Some(close)).ok())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.outbox.end_output(Close::normal());
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("close", &self.close).finish_non_exhaustive()
    }
}
