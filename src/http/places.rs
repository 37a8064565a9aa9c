//! Decides which connections a listener serves, when more are open than `limits.connections` allows.
//!
//! Each served connection holds a *place*. A connection is *busy* while a request, an answer or a WebSocket is under
//! way on it, and *idle* otherwise. When no place is free, the connection that has been idle longest is closed, and a
//! new connection gets its place. If no connection has been idle for at least [`MIN_IDLE`], the new connection waits.
//!
//! A listener accepts [`SPARE`] connections beyond its limit. If a service and the health probes share the port,
//! requests on these spare connections are read too, so that probes still succeed when the port is full:
//!
//! | request on a connection without a place | answer |
//! | --- | --- |
//! | `/livez`, `/readyz`, `/metrics` | at once |
//! | any other | once it has a place; 429 if [`MAX_WAITING`] wait already, or at its deadline |
//! | none within [`MIN_IDLE`] | the connection is closed |
//!
//! A WebSocket may keep its place for hours. So once WebSockets fill the port, no request waits for a place. It gets
//! its 429 at once, and its caller can try another gateway.
//!
//! Requests touch only their own connection's state. The list of all connections is brought up to date when a place is
//! needed, so a port that is not full pays nothing for it.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How many connections are accepted beyond the limit.
pub(super) const SPARE: usize = 192;
/// How many requests may wait for a place. This is less than `SPARE`, so waiting requests cannot use up the spare
/// connections. The others are answered or closed quickly, which leaves room for probes.
const MAX_WAITING: usize = 64;
/// How long a connection must be idle before it is closed for lack of places. A connection that was used more recently
/// is likely to send another request.
pub(super) const MIN_IDLE: Duration = Duration::from_secs(1);
/// WebSockets fill the port when they leave at most one of this many places. The last few may never come free, because
/// frequent health checks keep their connections from being idle.
const NEARLY_ALL: usize = 100;

/// The places of one listener.
pub(crate) struct Places {
    pub(super) limit: usize,
    free: Arc<Semaphore>,
    queue: Semaphore,
    /// How many connections have become WebSockets.
    websockets: watch::Sender<usize>,
    next_id: AtomicU64,
    /// The connections that hold a place, by [`State::listed_at`] and id. Requests do not update this list, so a
    /// connection may have been busy after the time under which it is listed. Lock this before the state of a
    /// connection.
    holders: Mutex<BTreeMap<(Instant, u64), Arc<Connection>>>,
}

struct Connection {
    id: u64,
    state: Mutex<State>,
    /// Set when its place is given to another connection.
    evicted: SetOnce<()>,
}

struct State {
    place: Option<OwnedSemaphorePermit>,
    /// How many [`Busy`] guards exist.
    busy: usize,
    /// When the last of them was dropped.
    idle_since: Instant,
    /// The time under which the connection is listed in [`Places::holders`], while it has a place.
    listed_at: Instant,
    /// Whether the connection counts in [`Places::websockets`].
    is_websocket: bool,
}

impl Places {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            free: Arc::new(Semaphore::new(limit)),
            queue: Semaphore::new(MAX_WAITING),
            websockets: watch::Sender::new(0),
            next_id: AtomicU64::new(0),
            holders: Mutex::default(),
        })
    }

    /// Adds the metrics `gateway_connections_busy` and `gateway_connections_limit`.
    pub(crate) fn register_metrics(self: &Arc<Self>, registry: &mut Registry) {
        registry.register_collector(Box::new(Gauges(Arc::clone(self))));
    }

    /// Frees the place of the connection that has been idle longest, and tells it to close.
    /// If none has been idle long enough, the error is the earliest time at which that can change.
    fn evict(&self) -> Result<(), Instant> {
        let now = Instant::now();
        let mut holders = lock(&self.holders);

        while let Some(first) = holders.first_entry() {
            let (listed_at, id) = *first.key();
            if now < listed_at + MIN_IDLE {
                return Err(listed_at + MIN_IDLE);
            }

            let connection = first.remove();
            let mut state = lock(&connection.state);
            if state.busy == 0 && state.idle_since <= listed_at {
                state.place = None;
                connection.evicted.set(()).ok();
                return Ok(());
            }

            // The connection has worked since it was listed, so it moves back in the list.
            state.listed_at = if state.busy == 0 { state.idle_since } else { now };
            holders.insert((state.listed_at, id), Arc::clone(&connection));
        }
        Err(now + MIN_IDLE)
    }
}

/// Counts the busy connections when the metrics are read.
struct Gauges(Arc<Places>);

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gauges")
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let busy = lock(&self.0.holders).values().filter(|it| lock(&it.state).busy > 0).count();
        let gauge = |count| i64::try_from(count).unwrap_or(i64::MAX);

        let help = "Connections with a request, an answer or a WebSocket under way";
        encoder
            .encode_descriptor("gateway_connections_busy", help, None, MetricType::Gauge)?
            .encode_gauge(&gauge(busy))?;

        let help = "The most connections that the port serves";
        encoder
            .encode_descriptor("gateway_connections_limit", help, None, MetricType::Gauge)?
            .encode_gauge(&gauge(self.0.limit))
    }
}

/// One connection's claim to a place, which it may not have yet. Dropping it frees the place.
pub(super) struct Admission {
    places: Arc<Places>,
    connection: Arc<Connection>,
    /// Held by the request that waits for the place. The other requests of an HTTP/2 connection wait for that one.
    turn: tokio::sync::Mutex<()>,
}

impl Admission {
    pub(super) fn new(places: &Arc<Places>) -> Self {
        let now = Instant::now();
        let connection = Connection {
            id: places.next_id.fetch_add(1, Ordering::Relaxed),
            state: Mutex::new(State { place: None, busy: 0, idle_since: now, listed_at: now, is_websocket: false }),
            evicted: SetOnce::new(),
        };

        let admission = Self { places: Arc::clone(places), connection: Arc::new(connection), turn: Default::default() };
        admission.has_place();
        admission
    }

    /// Takes a free place if the connection has none. Returns whether it has one now.
    pub(super) fn has_place(&self) -> bool {
        if lock(&self.connection.state).place.is_some() {
            return true;
        }
        let Ok(place) = Arc::clone(&self.places.free).try_acquire_owned() else { return false };
        self.hold(place);
        true
    }

    /// Like [`Self::has_place`], but closes an idle connection if no place is free.
    fn make_room(&self) -> bool {
        // A freed place goes first to connections that are already waiting, so one eviction may not be enough.
        while !self.has_place() {
            if self.places.evict().is_err() {
                return false;
            }
        }
        true
    }

    fn hold(&self, place: OwnedSemaphorePermit) {
        let mut holders = lock(&self.places.holders);
        let mut state = lock(&self.connection.state);
        if state.place.is_some() {
            return;
        }

        // Time spent without a place does not count as idle: a request may have been waiting unread.
        state.idle_since = Instant::now();
        state.listed_at = state.idle_since;
        state.place = Some(place);
        holders.insert((state.listed_at, self.connection.id), Arc::clone(&self.connection));
    }

    /// Waits until the connection has a place, in the order of arrival.
    pub(super) async fn take_place(&self) {
        let _turn = self.turn.lock().await;
        if self.make_room() {
            return;
        }

        let mut freed = pin!(Arc::clone(&self.places.free).acquire_owned());
        let mut next_eviction = Instant::now();
        loop {
            tokio::select! {
                biased;
                place = &mut freed => return self.hold(place.expect("the semaphore is never closed")),
                () = sleep_until(next_eviction) => {
                    next_eviction = self.places.evict().err().unwrap_or_else(Instant::now);
                }
            }
        }
    }

    /// Waits for a place on behalf of a request. Fails if too many requests wait, if WebSockets fill the port, or if
    /// no place comes in time. The error value is the connection limit, which the 429 answer quotes.
    pub(super) async fn take_place_within(&self, patience: Duration) -> Result<(), usize> {
        if self.make_room() {
            return Ok(());
        }
        let _queued = self.places.queue.try_acquire().map_err(|_| self.places.limit)?;
        tokio::select! {
            biased;
            () = self.websockets_fill_port() => Err(self.places.limit),
            placed = timeout(patience, self.take_place()) => placed.map_err(|_| self.places.limit),
        }
    }

    /// Resolves once WebSockets hold nearly all places.
    pub(super) async fn websockets_fill_port(&self) {
        let Places { limit, websockets, .. } = &*self.places;
        let nearly_all = limit - limit / NEARLY_ALL;
        websockets.subscribe().wait_for(|count| *count >= nearly_all).await.expect("the sender lives in `self`");
    }

    /// Counts the connection as a WebSocket for the rest of its life.
    pub(super) fn upgrade(&self) {
        let mut state = lock(&self.connection.state);
        if !state.is_websocket {
            state.is_websocket = true;
            self.places.websockets.send_modify(|count| *count += 1);
        }
    }

    /// Marks the connection as busy until the guard is dropped.
    pub(super) fn busy(&self) -> Busy {
        lock(&self.connection.state).busy += 1;
        Busy(Arc::clone(&self.connection))
    }

    /// Resolves when the connection should close: it is idle and finds no place, or it has lost its place to another.
    pub(super) async fn unwanted(&self) {
        while !self.has_place() && !self.connection.evicted.initialized() {
            sleep(MIN_IDLE).await;
            if self.idle_time().is_some() && !self.make_room() {
                return;
            }
        }
        self.connection.evicted.wait().await;
    }

    /// Resolves when the connection has lost its place or found none, and has been idle for [`MIN_IDLE`].
    pub(super) async fn abandoned(&self) {
        self.unwanted().await;
        loop {
            sleep(MIN_IDLE).await;
            if self.idle_time().is_some_and(|idle| idle >= MIN_IDLE) {
                return;
            }
        }
    }

    /// `None` while the connection is busy.
    fn idle_time(&self) -> Option<Duration> {
        let state = lock(&self.connection.state);
        (state.busy == 0).then(|| state.idle_since.elapsed())
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut holders = lock(&self.places.holders);
        let mut state = lock(&self.connection.state);
        holders.remove(&(state.listed_at, self.connection.id));
        if state.is_websocket {
            self.places.websockets.send_modify(|count| *count -= 1);
        }
        state.place = None;
    }
}

/// Keeps a connection from counting as idle.
pub(super) struct Busy(Arc<Connection>);

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.busy -= 1;
        state.idle_since = Instant::now();
    }
}

impl Clone for Busy {
    fn clone(&self) -> Self {
        lock(&self.0.state).busy += 1;
        Self(Arc::clone(&self.0))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::prelude::*;

    /// What the test knows of a connection that has a place.
    struct Holder {
        admission: Admission,
        requests: Vec<Busy>,
        idle_since: Instant,
    }

    #[tokio::test(start_paused = true)]
    async fn f11_a_newcomer_gets_the_place_of_the_longest_idle_connection_and_never_of_a_busy_or_recent_one() {
        const LIMIT: usize = 5;
        let mut evictions = 0;
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let places = Places::new(LIMIT);
            let mut holders = Vec::<Holder>::new();
            for _ in 0..200 {
                sleep(Duration::from_millis(random.random_range(1..300))).await;
                let chosen = random.random_range(0..LIMIT);
                match (random.random_range(0..10), holders.get_mut(chosen)) {
                    (0..2, Some(holder)) => holder.requests.push(holder.admission.busy()),
                    (2..5, Some(holder)) if !holder.requests.is_empty() => {
                        holder.requests.pop();
                        holder.idle_since = Instant::now();
                    }
                    (5, Some(_)) => drop(holders.remove(chosen)),
                    _ => {
                        let may_go = |it: &&Holder| it.requests.is_empty() && it.idle_since.elapsed() >= MIN_IDLE;
                        let longest_idle = holders.iter().filter(may_go).min_by_key(|it| it.idle_since);
                        let is_full = holders.len() == LIMIT;
                        let expected = if is_full { longest_idle.map(|it| it.admission.connection.id) } else { None };

                        let admission = Admission::new(&places);
                        let has_place = admission.make_room();

                        let evicted = holders.extract_if(.., |it| it.admission.connection.evicted.initialized());
                        let evicted = Vec::from_iter(evicted.map(|it| it.admission.connection.id));
                        assert_eq!(evicted, Vec::from_iter(expected), "seed {seed}");
                        assert_eq!(has_place, !is_full || expected.is_some(), "seed {seed}");
                        evictions += evicted.len();
                        if has_place {
                            holders.push(Holder { admission, requests: Vec::new(), idle_since: Instant::now() });
                        }
                    }
                }
                assert_eq!(lock(&places.holders).len(), holders.len(), "seed {seed}");
            }
        }
        assert!(evictions > 1000, "{evictions}");
    }

    #[tokio::test(start_paused = true)]
    async fn f11_a_waiting_request_gets_a_place_a_second_after_a_connection_has_turned_idle() {
        let places = Places::new(1);
        let holder = Admission::new(&places);
        let request = holder.busy();
        let began = Instant::now();
        tokio::spawn(async move {
            sleep(Duration::from_millis(5500)).await;
            drop(request);
        });

        let newcomer = Admission::new(&places);
        assert_eq!(newcomer.take_place_within(Duration::from_secs(3)).await, Err(1));
        let two_streams = [(); 2].map(|()| newcomer.take_place_within(Duration::from_secs(30)));
        assert_eq!(futures::future::join_all(two_streams).await, [Ok(()), Ok(())]);

        assert_eq!(began.elapsed(), Duration::from_millis(6500));
        assert!(!holder.has_place());
    }

    #[tokio::test(start_paused = true)]
    async fn f11_nobody_waits_for_a_place_while_websockets_hold_nearly_all() {
        let patience = Duration::from_secs(30);
        let places = Places::new(200);
        let mut holders = Vec::from_iter((0..200).map(|_| Admission::new(&places)));
        let _work = Vec::from_iter(holders.iter().map(Admission::busy));
        holders[..197].iter().for_each(Admission::upgrade);
        let newcomer = Admission::new(&places);
        let began = Instant::now();

        let one_more = async {
            sleep(Duration::from_secs(5)).await;
            holders[197].upgrade();
        };
        assert_eq!(tokio::join!(newcomer.take_place_within(patience), one_more).0, Err(200));
        assert_eq!(newcomer.take_place_within(patience).await, Err(200));
        assert_eq!(began.elapsed(), Duration::from_secs(5));

        // A request takes the place of a WebSocket that has closed, so waiting is worthwhile again.
        drop(holders.remove(0));
        assert_eq!(newcomer.take_place_within(patience).await, Ok(()));
        let _request = newcomer.busy();
        assert_eq!(Admission::new(&places).take_place_within(patience).await, Err(200));
        assert_eq!(began.elapsed(), Duration::from_secs(5) + patience);
    }
}
