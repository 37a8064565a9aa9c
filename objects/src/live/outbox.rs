//! The queue of released messages from an instance to one client.
//!
//! The instance only adds to it, and never waits. So a slow client holds up nobody, and is *given up* when it falls behind:
//! its queue is dropped. A *burst* is what one release of the gate adds. No client can keep up with that, so the largest
//! burst does not count as falling behind.

use super::closing::Limit;
use super::handler::Origin;
use super::newcomer::Newcomer;
use super::reporter::Reporter;
use super::{Close, Payload};
use crate::lock;
use futures::task::AtomicWaker;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{self, Notify, SetOnce, oneshot};
use tokio::time::{Instant, sleep_until};

/// The most bytes that wait for one client, beside the largest burst.
pub(crate) const MAX_QUEUED_BYTES: usize = 16 << 20;
/// How long a client may take for a write, beside the time that its size needs.
pub(crate) const WRITE_PATIENCE: Duration = Duration::from_secs(30);
pub(crate) const SLOWEST_BYTES_PER_S: f64 = 16.0 * 1024.0;

/// How long the slowest client that is still served needs for so many bytes.
pub(super) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / SLOWEST_BYTES_PER_S)
}

/// Counts the bytes that wait for one client.
#[derive(Default)]
pub(super) struct Backlog {
    bytes: usize,
    latest_burst: u64,
    latest_burst_bytes: usize,
    /// Since nothing last waited.
    largest_burst_bytes: usize,
}

impl Backlog {
    pub fn add(&mut self, payload: &Payload, burst: u64) {
        if self.bytes == 0 {
            *self = Self::default();
        }
        if self.latest_burst != burst {
            self.latest_burst = burst;
            self.latest_burst_bytes = 0;
        }

        self.bytes += Self::cost(payload);
        self.latest_burst_bytes += Self::cost(payload);
        self.largest_burst_bytes = self.largest_burst_bytes.max(self.latest_burst_bytes);
    }

    pub fn remove(&mut self, payload: &Payload) {
        self.bytes -= Self::cost(payload);
    }

    const fn is_too_long(&self) -> bool {
        self.bytes > MAX_QUEUED_BYTES + self.largest_burst_bytes
    }

    fn cost(payload: &Payload) -> usize {
        payload.size() + size_of::<Payload>()
    }
}

pub(super) struct Outbox {
    /// The id of its connection.
    pub id: u64,
    key: Arc<str>,
    /// `None` if the process does not serve the model. The outbox is then closed from its start.
    reporter: Option<Arc<Reporter>>,
    /// Locked by a pump until it has written the close frame.
    pub writing: sync::Mutex<()>,
    queue: Mutex<Queue>,
    reader: AtomicWaker,
    /// Wakes [`Self::keep_deadline`].
    is_waiting: Notify,
    /// Set once no further message of the client may be handled.
    stopped: SetOnce<()>,
    /// What follows the last payload.
    close: SetOnce<Close>,
}

#[derive(Default)]
struct Queue {
    newcomer: Option<Box<Newcomer>>,
    payloads: VecDeque<Payload>,
    backlog: Backlog,
    /// How many payloads have left the queue, and how many of those the client's socket has taken.
    popped: u64,
    taken: u64,
    /// Each sender is dropped when `taken` reaches its number.
    drains: VecDeque<(u64, oneshot::Sender<()>)>,
    /// When the client must have taken the next payload.
    due: Option<Instant>,
    is_given_up: bool,
}

impl Outbox {
    pub fn new(key: Arc<str>, reporter: Option<Arc<Reporter>>) -> Self {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let id = LAST_ID.fetch_add(1, Ordering::Relaxed) + 1;
        Self {
            id,
            key,
            reporter,
            writing: sync::Mutex::default(),
            queue: Mutex::new(Queue { newcomer: Some(Box::new(Newcomer::new(id))), ..Queue::default() }),
            reader: AtomicWaker::new(),
            is_waiting: Notify::new(),
            stopped: SetOnce::new(),
            close: SetOnce::new(),
        }
    }

    /// Takes a message that the gate has released.
    pub fn push(&self, payload: Payload, origin: Origin, burst: u64) {
        let mut queue = lock(&self.queue);
        match &mut queue.newcomer {
            Some(newcomer) => {
                let heard = newcomer.sort(payload, origin, burst);
                self.write(queue, heard, burst);
            }
            None => self.write(queue, [payload], burst),
        }
    }

    /// The connection's `connect` has returned.
    pub fn admit(&self) {
        if let Some(newcomer) = &mut lock(&self.queue).newcomer {
            newcomer.admit();
        }
    }

    /// The gate has released all that was sent while `connect` ran.
    pub fn welcome(&self, burst: u64) {
        let mut queue = lock(&self.queue);
        if let Some(newcomer) = queue.newcomer.take() {
            self.write(queue, newcomer.finish(), burst);
        }
    }

    fn write(&self, mut queue: MutexGuard<'_, Queue>, payloads: impl IntoIterator<Item = Payload>, burst: u64) {
        if self.close.initialized() {
            // What a closed newcomer holds would never be heard.
            queue.newcomer = None;
            return;
        }

        for payload in payloads {
            if queue.payloads.is_empty() {
                queue.due = queue.due.max(Some(Instant::now() + WRITE_PATIENCE));
                self.is_waiting.notify_one();
            }
            queue.backlog.add(&payload, burst);
            queue.payloads.push_back(payload);
        }

        let is_behind = queue.backlog.is_too_long() || queue.newcomer.as_ref().is_some_and(|it| it.held.is_too_long());
        drop(queue);
        if is_behind { self.give_up(Limit::TooSlow) } else { self.reader.wake() }
    }

    /// Drops `drained` once the client has taken the messages that are queued now.
    pub fn drop_when_taken(&self, drained: oneshot::Sender<()>) {
        let mut queue = lock(&self.queue);
        let last = queue.popped + queue.payloads.len() as u64;
        if last > queue.taken {
            queue.drains.retain(|(_, it)| !it.is_closed());
            queue.drains.push_back((last, drained));
        }
    }

    /// Gives the client up when it has not taken a message in time.
    pub async fn keep_deadline(&self) -> Infallible {
        loop {
            let due = {
                let queue = lock(&self.queue);
                if queue.payloads.is_empty() { None } else { queue.due }
            };
            match due {
                None => self.is_waiting.notified().await,
                Some(due) if due <= Instant::now() => self.give_up(Limit::TooSlow),
                Some(due) => sleep_until(due).await,
            }
        }
    }

    /// Closes the connection after the messages that it has queued. The first close counts.
    pub fn close(&self, close: Close) {
        self.stop();
        self.end_output(close);
    }

    /// Closes the connection, and drops the messages that it has queued.
    pub fn give_up(&self, limit: Limit) {
        if !self.close.initialized() {
            self.report(|reporter, key| reporter.closed_for(key, limit));
        }

        let mut queue = lock(&self.queue);
        *queue = Queue { is_given_up: true, ..Queue::default() };
        self.close.set(limit.close()).ok();
        drop(queue);

        self.stop();
        self.reader.wake();
    }

    pub fn is_given_up(&self) -> bool {
        lock(&self.queue).is_given_up
    }

    /// Takes no further output. What the client has already sent is still handled.
    pub fn end_output(&self, close: Close) {
        self.close.set(close).ok();
        self.reader.wake();
    }

    /// Lets no further message of the client be handled.
    pub fn stop(&self) {
        if let Some(newcomer) = &mut lock(&self.queue).newcomer {
            newcomer.refuse();
        }
        self.stopped.set(()).ok();
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.initialized()
    }

    pub async fn stopped(&self) {
        self.stopped.wait().await;
    }

    /// Whether either side has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.is_stopped() || self.close.initialized()
    }

    pub async fn closed(&self) {
        tokio::select! {
            () = self.stopped() => {}
            _ = self.close.wait() => {}
        }
    }

    /// Gives `tell` the reporter and the key.
    pub fn report(&self, tell: impl FnOnce(&Reporter, &str)) {
        if let Some(reporter) = &self.reporter {
            tell(reporter, &self.key);
        }
    }

    /// The next message for the client, or else how the connection was closed.
    pub fn poll_next(&self, cx: &Context<'_>) -> Poll<Result<Payload, Close>> {
        self.reader.register(cx.waker());
        let queue = &mut *lock(&self.queue);
        let Some(payload) = queue.payloads.pop_front() else {
            return self.close.get().map_or(Poll::Pending, |close| Poll::Ready(Err(close.clone())));
        };

        queue.backlog.remove(&payload);
        queue.popped += 1;
        queue.due = Some(Instant::now() + WRITE_PATIENCE + transfer_time(payload.size()));
        Poll::Ready(Ok(payload))
    }

    /// The client's socket has taken all that [`Self::poll_next`] has given.
    pub fn note_taken(&self) {
        let queue = &mut *lock(&self.queue);
        queue.taken = queue.popped;
        while queue.drains.front().is_some_and(|(last, _)| *last <= queue.taken) {
            queue.drains.pop_front();
        }
    }
}
