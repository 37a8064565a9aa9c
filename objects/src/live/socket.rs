//! Carries the messages of one connection over a socket, and finds out by pings whether its client is still there.
//!
//! This runs in the route's task, so the instance never waits for a socket.

use super::link::{Link, Subscription, WRITE_PATIENCE, transfer_time};
use super::{Close, Payload};
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time between two pings, and the time that a client has to answer one.
const PING_EVERY: Duration = Duration::from_secs(15);
/// After one direction has closed, the other gets this long to close too.
const LINGER: Duration = Duration::from_secs(1);
/// A write takes no further message once it has this many bytes.
const WRITE_BYTES: usize = 64 << 10;

/// What a socket carries. Convert your socket's messages from and into this, to use it with
/// [`LiveObject::accept`](crate::LiveObject::accept).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A message.
    Payload(Payload),
    /// Asks for a pong. The socket itself must answer the client's pings.
    Ping,
    /// Answers a ping.
    Pong,
    /// The last frame.
    Close(Close),
}

/// What the reader of a socket tells its writer.
#[derive(Default)]
struct Liveness {
    awaits_pong: AtomicBool,
    /// Whether the socket has gone unread since the last ping. Its pong may then wait behind the client's messages.
    was_paused: AtomicBool,
}

pub(super) async fn carry<S, M, E>(socket: S, client: Subscription)
where
    S: Stream<Item = Result<M, E>> + Sink<M>,
    M: From<Frame> + Into<Frame>,
{
    let (sink, stream) = socket.split();
    let liveness = Liveness::default();
    let mut reading = pin!(read(stream, &client, &liveness));
    let mut writing = pin!(write(sink, &client, &liveness));

    // Dropping a socket that has unread bytes resets it, and its client might miss the close frame.
    tokio::select! {
        () = &mut reading => timeout(LINGER, writing).await.unwrap_or(()),
        () = &mut writing => timeout(LINGER, reading).await.unwrap_or(()),
    }
}

async fn read<M: Into<Frame>, E>(stream: impl Stream<Item = Result<M, E>>, client: &Subscription, liveness: &Liveness) {
    let mut stream = pin!(stream.map(|received| received.ok().map(Into::into)));
    while let Some(frame) = stream.next().await {
        match frame {
            Some(Frame::Payload(payload)) => {
                liveness.was_paused.fetch_or(client.is_paused(), Ordering::Relaxed);
                client.send(payload).await;
            }
            Some(Frame::Pong) => liveness.awaits_pong.store(false, Ordering::Relaxed),
            Some(Frame::Ping | Frame::Close(_)) => {}
            // Either the connection is broken, and nobody hears the code, or the socket has refused a message's size.
            None => return client.link.end_output(Close::too_large()),
        }
    }
    client.link.end_output(Close::normal());
}

async fn write<M: From<Frame>>(sink: impl Sink<M>, client: &Subscription, liveness: &Liveness) {
    let link = &client.link;
    let mut sink = pin!(sink);
    let mut ping_time = pin!(sleep(PING_EVERY));
    let mut bytes_since_ping = 0;

    loop {
        let (frames, bytes) = tokio::select! {
            biased;
            () = &mut ping_time => {
                let patience = PING_EVERY + transfer_time(std::mem::take(&mut bytes_since_ping));
                ping_time.as_mut().reset(Instant::now() + patience);
                (Vec::from_iter(next_ping(client, liveness)), 0)
            }
            first = poll_fn(|cx| link.poll_next(cx)) => batch(link, first),
        };
        bytes_since_ping += bytes;

        let is_last = matches!(frames.last(), Some(Frame::Close(_)));
        let sent = async {
            for frame in frames {
                sink.feed(frame.into()).await.ok()?;
            }
            sink.flush().await.ok()
        };
        match timeout(WRITE_PATIENCE + transfer_time(bytes), sent).await {
            Ok(Some(())) if !is_last => {}
            // The close frame is sent, or the client has gone. What it has sent is still handled.
            Ok(_) => return link.end_output(Close::normal()),
            Err(_) => return link.cut(Close::too_slow()),
        }
    }
}

/// The ping that is due. If the last one has no answer, this closes the connection instead.
fn next_ping(client: &Subscription, liveness: &Liveness) -> Option<Frame> {
    let was_paused = liveness.was_paused.swap(false, Ordering::Relaxed) || client.is_paused();
    let is_unanswered = liveness.awaits_pong.swap(true, Ordering::Relaxed);
    if !is_unanswered {
        return Some(Frame::Ping);
    }

    if !was_paused {
        client.link.cut(Close::too_slow());
    }
    None
}

/// `first` and the frames that are ready behind it, with the bytes of their payloads. They share one system call.
fn batch(link: &Link, first: Result<Payload, Close>) -> (Vec<Frame>, usize) {
    let mut frames = Vec::new();
    let mut bytes = 0;
    let mut next = Some(first);
    while let Some(Ok(payload)) = next {
        bytes += payload.size();
        frames.push(Frame::Payload(payload));
        if bytes >= WRITE_BYTES {
            return (frames, bytes);
        }
        next = poll_fn(|cx| link.poll_next(cx)).now_or_never();
    }

    frames.extend(next.and_then(Result::err).map(Frame::Close));
    (frames, bytes)
}
