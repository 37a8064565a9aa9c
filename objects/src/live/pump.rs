//! Carries the messages of one connection over a socket, and finds out by pings whether its client is still there.
//!
//! This runs in the route's task, so the instance never waits for a socket.

use super::closing::Limit;
use super::outbox::{Outbox, WRITE_PATIENCE, transfer_time};
use super::subscription::Input;
use super::{Close, Payload, Subscription};
use futures::task::AtomicWaker;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The time between two pings, and the time that a client has to answer one.
pub(crate) const PING_EVERY: Duration = Duration::from_secs(15);
/// After one direction has closed, the other gets this long to close too.
const LINGER: Duration = Duration::from_secs(1);
/// The least time between the last message and the close frame. Some clients break if both arrive together.
pub(crate) const CLOSE_DELAY: Duration = Duration::from_millis(100);
/// The least time between two pings of a client. The socket queues a pong for each, even if the client reads nothing.
const CLIENT_PING_GAP: Duration = Duration::from_millis(10);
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

/// What an error of a socket's stream means.
pub(super) enum ReadError {
    /// The socket has refused a message's size.
    #[cfg_attr(not(feature = "websocket"), expect(dead_code, reason = "only axum's errors are known"))]
    TooLarge,
    Other,
}

/// Signs that the client is still there.
///
/// A socket shows no bytes before their frame is whole, but it wakes its reader for them. So this is the reader's waker.
#[derive(Default)]
struct Liveness {
    awaits_pong: AtomicBool,
    /// Whether bytes have arrived since the last time for a ping. A pong may wait behind the client's messages.
    is_busy: AtomicBool,
    /// Whether the socket goes unread, because the instance takes no input.
    is_paused: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Liveness {
    fn wake(self: Arc<Self>) {
        self.is_busy.store(true, Ordering::Relaxed);
        self.task.wake();
    }
}

/// Serves `client` over `socket`, until that has closed.
pub(super) async fn run<S, M, E>(socket: S, client: Subscription, read_error: fn(E) -> ReadError)
where
    S: Stream<Item = Result<M, E>> + Sink<M>,
    M: From<Frame> + Into<Frame>,
{
    let pump = Pump { outbox: Arc::clone(&client.outbox), liveness: Arc::default() };
    let (sink, stream) = socket.split();
    let mut reading = pin!(pump.read(client, stream.map(|received| received.map(Into::into).map_err(read_error))));
    let mut writing = pin!(pump.write(sink));

    // Dropping a socket that has unread bytes resets it, and its client might miss the close frame.
    tokio::select! {
        () = &mut reading => timeout(LINGER, writing).await.unwrap_or(()),
        () = &mut writing => timeout(LINGER, reading).await.unwrap_or(()),
    }
}

struct Pump {
    outbox: Arc<Outbox>,
    liveness: Arc<Liveness>,
}

impl Pump {
    /// The end of this drops `client`, which tells the instance that no more input comes.
    async fn read(&self, client: Subscription, stream: impl Stream<Item = Result<Frame, ReadError>>) {
        let Self { outbox, liveness } = self;
        let mut stream = pin!(stream);
        let waker = Waker::from(Arc::clone(liveness));
        let mut next_ping = Instant::now();

        loop {
            let received = poll_fn(|cx| {
                liveness.task.register(cx.waker());
                stream.as_mut().poll_next(&mut Context::from_waker(&waker))
            });
            match received.await {
                Some(Ok(Frame::Payload(payload))) => {
                    liveness.is_paused.store(true, Ordering::Relaxed);
                    client.send(payload).await;
                    liveness.is_paused.store(false, Ordering::Relaxed);
                    liveness.is_busy.store(true, Ordering::Relaxed);
                }
                Some(Ok(Frame::Ping)) => {
                    sleep_until(next_ping).await;
                    next_ping = Instant::now() + CLIENT_PING_GAP;
                }
                Some(Ok(Frame::Pong)) => liveness.awaits_pong.store(false, Ordering::Relaxed),
                Some(Ok(Frame::Close(_))) => {}
                Some(Err(ReadError::TooLarge)) => {
                    // The socket can be read no further. The writer ends the connection, after the earlier answers.
                    liveness.is_paused.store(true, Ordering::Relaxed);
                    client.pass(Input::TooLarge).await;
                    return pending().await;
                }
                Some(Err(ReadError::Other)) => return outbox.end_output(Close::unreadable()),
                None => return,
            }
        }
    }

    async fn write<M: From<Frame>>(&self, sink: impl Sink<M>) {
        let outbox = &self.outbox;
        let _writing = outbox.writing.lock().await;
        let mut sink = pin!(sink);
        let mut ping_time = pin!(sleep(PING_EVERY));
        let mut bytes_since_ping = 0;
        let mut earliest_close = Instant::now();

        let close = loop {
            let batch = tokio::select! {
                biased;
                () = &mut ping_time, if !outbox.is_given_up() => {
                    let patience = PING_EVERY + transfer_time(std::mem::take(&mut bytes_since_ping));
                    ping_time.as_mut().reset(Instant::now() + patience);
                    Batch { frames: Vec::from_iter(self.next_ping()), bytes: 0 }
                }
                next = poll_fn(|cx| outbox.poll_next(cx)) => match next {
                    Ok(first) => Batch::starting_with(first, outbox),
                    Err(close) => break close,
                },
            };
            bytes_since_ping += batch.bytes;

            let has_messages = matches!(batch.frames.first(), Some(Frame::Payload(_)));
            match timeout(WRITE_PATIENCE + transfer_time(batch.bytes), batch.send(sink.as_mut())).await {
                Ok(Ok(())) => outbox.note_taken(),
                // The client has gone. What it has sent is still handled.
                Ok(Err(_)) => return outbox.end_output(Close::normal()),
                Err(_) => outbox.give_up(Limit::TooSlow),
            }
            if has_messages {
                earliest_close = Instant::now() + CLOSE_DELAY;
            }
        };

        let mut patience = LINGER;
        if !outbox.is_given_up() {
            sleep_until(earliest_close).await;
            patience = WRITE_PATIENCE;
        }
        // The connection ends, whether or not its client takes this.
        timeout(patience, sink.send(Frame::Close(close).into())).await.ok();
    }

    /// The ping that is due. If the last one has no answer and the client is silent, this closes the connection instead.
    fn next_ping(&self) -> Option<Frame> {
        let is_busy =
            self.liveness.is_busy.swap(false, Ordering::Relaxed) || self.liveness.is_paused.load(Ordering::Relaxed);
        let is_unanswered = self.liveness.awaits_pong.swap(true, Ordering::Relaxed);
        if !is_unanswered {
            return Some(Frame::Ping);
        }

        if !is_busy {
            self.outbox.give_up(Limit::Silent);
        }
        None
    }
}

/// Frames that share one system call.
struct Batch {
    frames: Vec<Frame>,
    /// Of their payloads.
    bytes: usize,
}

impl Batch {
    /// `first`, and the messages that are ready behind it.
    fn starting_with(first: Payload, outbox: &Outbox) -> Self {
        let mut batch = Self { bytes: first.size(), frames: vec![Frame::Payload(first)] };
        while batch.bytes < WRITE_BYTES
            && let Some(Ok(payload)) = poll_fn(|cx| outbox.poll_next(cx)).now_or_never()
        {
            batch.bytes += payload.size();
            batch.frames.push(Frame::Payload(payload));
        }
        batch
    }

    async fn send<M: From<Frame>, S: Sink<M>>(self, mut sink: Pin<&mut S>) -> Result<(), S::Error> {
        for frame in self.frames {
            sink.feed(frame.into()).await?;
        }
        sink.flush().await
    }
}
