//! Lets callers wait at the gateway while a host is overloaded, so that the host works for callers that are still there.
//!
//! A server that accepts every request serves them all late, and in the end only for callers that have left. The gateway
//! sees callers leave. So it limits the requests under way at such a host, and sends the newest waiting request first.
//!
//! There is no limit unless both of these hold:
//!
//! - Callers keep giving up. So a burst that is served in time is never held back.
//! - The host is slow to answer probes, which shows that its event loop is behind. So requests that only wait, such as
//!   long polls, are no load.
//!
//! The limit then falls while most answers are late and probes stay slow, and otherwise rises. If probes are slow even
//! at the lowest limit, the requests are not the cause. That time then counts as the host's usual one.

use crate::direct::hop::Destination;
use crate::reachability::probe_service;
use leasehold_rpc::channel::Dialer;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// A host is watched once this many callers have given up within [`COUNTED_FOR`].
const MANY_DEPARTURES: u32 = 10;
const COUNTED_FOR: Duration = Duration::from_secs(1);
/// The watch ends, with any limit, when that has not happened for this long.
const CALM_FOR: Duration = Duration::from_secs(3);
/// A probe that takes longer, beyond twice the host's usual time, shows that the host is behind with its work.
const SLOW_PROBE: Duration = Duration::from_millis(200);
/// A probe is given up after this long.
const LONGEST_PROBE: Duration = Duration::from_secs(2);
/// An answer that takes longer is late.
const LATE_ANSWER: Duration = Duration::from_millis(250);
/// The pause between two adjustments of the limit, and between two probes while there is no limit.
const ADJUST_EVERY: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const FIRST_LIMIT: usize = 16;
const LOWEST_LIMIT: usize = 2;

/// The requests for one host.
#[derive(Default)]
pub(crate) struct Queue {
    /// Whether callers keep giving up. Otherwise a request that is answered need not lock `state`.
    is_crowded: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The callers that have given up since `counted_since`.
    departures: u32,
    counted_since: Option<Instant>,
    /// When that count last reached [`MANY_DEPARTURES`].
    crowded_at: Option<Instant>,
    /// Whether [`watch`] runs.
    is_watched: bool,

    limit: Option<usize>,
    /// The requests with a number that were admitted, and have no answer yet.
    under_way: usize,
    /// The waiting requests by their numbers, so the newest is last.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    last_number: u64,

    /// How the admitted requests have ended since the last adjustment.
    timely: u32,
    late: u32,
    /// How long a probe takes without the requests, as far as the lowest limit has shown that.
    usual_probe: Duration,
}

impl State {
    fn has_room(&self) -> bool {
        self.limit.is_none_or(|limit| self.under_way < limit)
    }

    fn admit_newest(&mut self) {
        while self.has_room()
            && let Some((_, waiter)) = self.waiting.pop_last()
        {
            self.under_way += 1;
            // If the caller is just leaving, its ticket gives the place back.
            waiter.send(()).ok();
        }
    }

    /// Counts a caller that has given up. Returns whether many have.
    fn note_departure(&mut self) -> bool {
        let now = Instant::now();
        if self.counted_since.is_none_or(|since| now - since >= COUNTED_FOR) {
            self.counted_since = Some(now);
            self.departures = 0;
        }

        self.departures += 1;
        let are_many = self.departures >= MANY_DEPARTURES;
        if are_many {
            self.crowded_at = Some(now);
        }
        are_many
    }

    /// Changes the limit by what was seen since the last change. `probe` is how long a probe took, if one was sent.
    fn adjust(&mut self, probe: Option<Duration>) {
        let are_late = self.late > self.timely;
        let is_needed = !self.waiting.is_empty();
        self.timely = 0;
        self.late = 0;

        if let Some(took) = probe.filter(|took| *took < LONGEST_PROBE) {
            let is_lowest = self.limit == Some(LOWEST_LIMIT);
            self.usual_probe = if is_lowest { took } else { self.usual_probe.min(took) };
        }
        let slow = (SLOW_PROBE + 2 * self.usual_probe).min(LONGEST_PROBE);
        let is_behind = probe.is_some_and(|took| took >= slow);
        let is_idle = probe.is_some_and(|took| took < slow / 4);

        self.limit = match self.limit {
            None => is_behind.then_some(FIRST_LIMIT),
            Some(limit) if is_behind && are_late => Some((limit * 7 / 8).max(LOWEST_LIMIT)),
            Some(limit) if is_idle => is_needed.then_some(limit.saturating_mul(2)),
            Some(limit) if is_needed => Some(limit + limit.div_ceil(8)),
            Some(limit) => Some(limit),
        };
        self.admit_newest();
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the watch if callers have stopped giving up, and returns whether it has ended.
    fn end_watch_if_calm(&self) -> bool {
        let mut state = self.lock();
        let is_calm = state.crowded_at.is_none_or(|at| at.elapsed() >= CALM_FOR);
        if is_calm {
            self.is_crowded.store(false, Ordering::Relaxed);
            state.is_watched = false;
            state.limit = None;
            state.usual_probe = Duration::ZERO;
            state.admit_newest();
        }
        is_calm
    }
}

/// One attempt's place in a [`Queue`]. If it is dropped before [`Self::end`], its caller has given up.
pub(super) struct Ticket<'a> {
    queue: &'a Queue,
    /// `None` if there was no limit when the attempt began.
    number: Option<u64>,
    /// Resolves when a waiting attempt may go on.
    turn: Option<oneshot::Receiver<()>>,
    admitted_at: Option<Instant>,
    has_ended: bool,
}

impl<'a> Ticket<'a> {
    /// `dialer` reaches the host. Without it, or without the middleware to answer probes, the host never gets a limit.
    pub(super) fn take(to: &'a Destination, dialer: Option<&Dialer>) -> Self {
        let queue = &to.host.queue;
        let mut ticket = Self { queue, number: None, turn: None, admitted_at: None, has_ended: false };
        if !queue.is_crowded.load(Ordering::Relaxed) || to.has_tunnel || !to.host.identifies.load(Ordering::Relaxed) {
            return ticket;
        }
        let Some(dialer) = dialer else { return ticket };

        let mut state = queue.lock();
        if !state.is_watched {
            state.is_watched = true;
            tokio::spawn(watch(to.clone(), dialer.clone()));
        }

        if state.limit.is_some() {
            let (waiter, turn) = oneshot::channel();
            state.last_number += 1;
            let number = state.last_number;
            state.waiting.insert(number, waiter);
            state.admit_newest();
            ticket.number = Some(number);
            ticket.turn = Some(turn);
        }
        ticket
    }

    /// Resolves when the request may be sent.
    pub(super) async fn admitted(&mut self) {
        if let Some(turn) = self.turn.take() {
            turn.await.expect("only this ticket removes its waiter without waking it");
            self.admitted_at = Some(Instant::now());
        }
    }

    /// Frees the place, because the attempt has got an answer or an error.
    pub(super) fn end(mut self) {
        self.has_ended = true;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if self.has_ended && self.number.is_none() {
            return;
        }

        let mut state = self.queue.lock();
        if !self.has_ended && state.note_departure() {
            self.queue.is_crowded.store(true, Ordering::Relaxed);
        }

        let Some(number) = self.number else { return };
        if state.waiting.remove(&number).is_some() {
            return;
        }

        state.under_way -= 1;
        if self.admitted_at.is_some_and(|at| at.elapsed() >= LATE_ANSWER) {
            state.late += 1;
        } else {
            state.timely += 1;
        }
        state.admit_newest();
    }
}

/// Sets and adjusts the limit of a host, for as long as its callers keep giving up.
async fn watch(to: Destination, dialer: Dialer) {
    let queue = &to.host.queue;
    let executor = &to.owner.name;
    let mut was_limited = false;

    while !queue.end_watch_if_calm() {
        // Timely answers say enough, and cost the host nothing.
        let are_timely = {
            let state = queue.lock();
            state.timely > state.late
        };
        let probe = if are_timely { None } else { Some(time_probe(&to, &dialer).await) };

        let has_limit = {
            let mut state = queue.lock();
            state.adjust(probe);
            state.limit.is_some()
        };
        if has_limit && !was_limited {
            was_limited = true;
            tracing::warn!(%executor, "this executor is overloaded, so its requests wait at the gateway; add capacity");
        }
        sleep(if has_limit { ADJUST_EVERY } else { CHECK_EVERY }).await;
    }

    if was_limited {
        tracing::info!(%executor, "requests for this executor are sent at once again");
    }
}

/// How long the host takes to answer a probe, or to refuse it.
async fn time_probe(to: &Destination, dialer: &Dialer) -> Duration {
    let began = Instant::now();
    timeout(LONGEST_PROBE, probe_service(dialer, &to.owner)).await.ok();
    began.elapsed()
}
