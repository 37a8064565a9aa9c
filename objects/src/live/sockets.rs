//! Connects axum's WebSockets to live objects.

use super::pump::{self, ReadError};
use super::{Close, Frame, Live, LiveObject, Payload};
use axum::extract::ws::{CloseFrame, Message, WebSocketUpgrade};
use axum::response::Response;

/// The default of 128 KiB would be most of an idle connection's memory.
const READ_BUFFER_BYTES: usize = 4 << 10;
const SMALLEST_SOCKET_LIMIT: usize = 1 << 20;

impl<L: Live> LiveObject<L> {
    /// Accepts a WebSocket, and connects it. Return the result from the route. `peer` is the connection's value.
    ///
    /// It needs the feature `websocket`.
    pub fn upgrade(self, upgrade: WebSocketUpgrade, peer: L::Peer) -> Response {
        // The socket stops reading at its own limit, and a client that still sends may then miss the close code. So that
        // limit is higher than the model's, and only bounds the memory.
        let most = self.max_message_bytes().saturating_mul(2).max(SMALLEST_SOCKET_LIMIT);
        let upgrade = upgrade.max_message_size(most).max_frame_size(most);
        let upgrade = upgrade.read_buffer_size(READ_BUFFER_BYTES);
        upgrade.on_upgrade(|socket| pump::run(socket, self.subscribe(peer), read_error))
    }
}

fn read_error(error: axum::Error) -> ReadError {
    // Only the text tells. The type inside is tungstenite's, whose version changes between compatible versions of axum.
    // Not our text: it is tungstenite's.
    if error.to_string().contains("Message too long") { ReadError::TooLarge } else { ReadError::Other }
}

impl From<Message> for Frame {
    fn from(message: Message) -> Self {
        match message {
            Message::Text(text) => Self::Payload(text.as_str().into()),
            Message::Binary(bytes) => Self::Payload(Payload::Binary((*bytes).into())),
            Message::Ping(_) => Self::Ping,
            Message::Pong(_) => Self::Pong,
            Message::Close(Some(frame)) => Self::Close(Close::new(frame.code, &frame.reason)),
            Message::Close(None) => Self::Close(Close::normal()),
        }
    }
}

impl From<Frame> for Message {
    fn from(frame: Frame) -> Self {
        match frame {
            Frame::Payload(Payload::Text(text)) => Self::text(&*text),
            Frame::Payload(Payload::Binary(bytes)) => Self::binary(bytes::Bytes::from_owner(bytes)),
            Frame::Ping => Self::Ping(bytes::Bytes::new()),
            Frame::Pong => Self::Pong(bytes::Bytes::new()),
            Frame::Close(Close { code, reason }) => Self::Close(Some(CloseFrame { code, reason: reason.into() })),
        }
    }
}
