//! One object in memory: its committed row, and the queue of its turns.

use crate::codec::Codec;
use crate::watch::SharedState;
use crate::{Error, State, error, lock};
use leasehold_objects_storage::{Change, Commit, ObjectId, Row, Storage};
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::Instant;

const MAX_WAITING_TURNS: usize = 1024;
/// A turn that has run this long is logged when another has to wait for it.
const LONG_TURN: Duration = Duration::from_secs(10);
/// A turn that has waited for this part of `store_timeout` fails with a request. Those who came just after it then do too.
const WAITED_ENOUGH: f64 = 0.9;

/// The right to change an object.
pub(crate) type TurnGuard = OwnedMutexGuard<()>;

pub(crate) struct Object {
    pub lease: Lease,
    pub id: ObjectId,
    /// Whether a turn has set the alarm since it last began to run.
    pub is_alarm_set_again: AtomicBool,
    storage: Arc<Storage>,
    /// `None` until it is loaded, and after a commit or a restore that leaves it in doubt.
    row: watch::Sender<Option<Row>>,
    /// Held during a load or a commit, so that a load's answer never replaces a later row.
    in_store: Mutex<()>,
    /// When its last request failed because the database was away. `None` if it succeeded.
    failed_at: std::sync::Mutex<Option<Instant>>,
    shared: std::sync::Mutex<Weak<SharedState>>,
    turns: Arc<Mutex<()>>,
    /// When the last turn began, unless it has been logged.
    turn_began: std::sync::Mutex<Option<Instant>>,
    waiting: AtomicUsize,
}

/// Counts a turn as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicUsize, &'a Gauge);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
        self.1.dec();
    }
}

impl Object {
    pub fn new(storage: &Arc<Storage>, lease: &Lease, id: &ObjectId) -> Self {
        Self {
            lease: lease.clone(),
            id: id.clone(),
            is_alarm_set_again: AtomicBool::new(false),
            storage: Arc::clone(storage),
            row: watch::Sender::new(None),
            in_store: Mutex::default(),
            failed_at: std::sync::Mutex::default(),
            shared: std::sync::Mutex::default(),
            turns: Arc::default(),
            turn_began: std::sync::Mutex::default(),
            waiting: AtomicUsize::new(0),
        }
    }

    /// The bytes of its state, if it is loaded.
    pub fn size(&self) -> Option<usize> {
        Some(self.row.borrow().as_ref()?.state.as_ref().map_or(0, |state| state.as_bytes().len()))
    }

    /// K3: waits for the turn, in order of arrival.
    pub async fn take_turn(&self, all_waiting: &Gauge) -> Result<TurnGuard, Error> {
        let ahead = self.waiting.fetch_add(1, Ordering::Relaxed);
        all_waiting.inc();
        let _waiting = Waiting(&self.waiting, all_waiting);
        if ahead >= MAX_WAITING_TURNS {
            return Err(Error::Overloaded(self.about(format!("{MAX_WAITING_TURNS} turns wait already; try again"))));
        }
        if self.turns.try_lock().is_err() {
            self.log_long_turn();
        }
        let (arrived, turn) = (Instant::now(), Arc::clone(&self.turns).lock_owned().await);
        let waited = lock(&self.failed_at).map_or(Duration::ZERO, |failed| failed.saturating_duration_since(arrived));
        if waited >= self.storage.timeout().mul_f64(WAITED_ENOUGH) {
            let why =
                format!("the database is away, and the turn has waited for {waited:.1?}; it has not run, so try again");
            return Err(Error::StoreUnavailable(self.about(why)));
        }
        *lock(&self.turn_began) = Some(Instant::now());
        Ok(turn)
    }

    fn log_long_turn(&self) {
        let Some(began) = lock(&self.turn_began).take_if(|began| began.elapsed() >= LONG_TURN) else { return };
        let (kind, key, seconds) = (&*self.id.kind, &*self.id.key, began.elapsed().as_secs());
        tracing::warn!(kind, key, seconds, "a turn holds up others; give its waits a timeout");
    }

    /// Passes on the outcome of a request, and notes whether the database is away.
    fn noted<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        let is_away = matches!(outcome, Err(Error::StoreUnavailable(_) | Error::OutcomeUnknown(_)));
        *lock(&self.failed_at) = is_away.then(Instant::now);
        outcome
    }

    /// The result that is stored under `idempotency_key`.
    pub async fn result(&self, idempotency_key: &str) -> Result<Option<Arc<str>>, Error> {
        self.noted(self.storage.result(&self.lease, &self.id, idempotency_key, self.storage.deadline()).await)
    }

    /// The committed row.
    pub async fn row(&self) -> Result<Row, Error> {
        let cached = || self.row.borrow().clone();
        if let Some(row) = cached() {
            return Ok(row);
        }
        // Those ahead of this call have earlier deadlines.
        let (deadline, _in_store) = (self.storage.deadline(), self.in_store.lock().await);
        if let Some(row) = cached() {
            return Ok(row);
        }
        let row = self.noted(self.storage.load(&self.lease, &self.id, deadline).await)?;
        self.row.send_replace(Some(row.clone()));
        Ok(row)
    }

    /// Has the row loaded again.
    pub fn unload(&self, _: &TurnGuard) {
        self.drop_row();
    }

    /// The same while a turn may run. It keeps the row that it began with, and its commit checks that version.
    pub fn drop_row(&self) {
        self.row.send_replace(None);
    }

    pub fn watchers(&self) -> usize {
        self.row.receiver_count()
    }

    /// For a watcher to keep.
    pub fn shared_state(&self) -> Arc<SharedState> {
        let mut known = lock(&self.shared);
        let shared = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&shared);
        shared
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<Row>> {
        self.row.subscribe()
    }

    /// K4: stores a change of `row`, and only then shows it. Run it to its end.
    pub async fn commit(
        &self,
        turn: &TurnGuard,
        row: &Row,
        change: Change,
        result: Option<(Arc<str>, Arc<str>)>,
    ) -> Result<(), Error> {
        let commit = Commit { id: self.id.clone(), version: row.version, change, result, effects: None };
        let (deadline, _in_store) = (self.storage.deadline(), self.in_store.lock().await);
        let outcome = self.noted(self.storage.commit(&self.lease, &commit, deadline).await);
        match outcome {
            Ok(()) if commit.change != Change::Keep => drop(self.row.send_replace(Some(commit.change.applied_to(row)))),
            Err(Error::OutcomeUnknown(_) | Error::VersionConflict(_)) => self.unload(turn),
            Ok(()) | Err(_) => {}
        }
        outcome
    }

    /// A row that cannot be decoded leaves memory, so that a repair counts at once. A turn must see to that itself.
    pub fn decode<T: State>(&self, codec: &Codec, row: &Row) -> Result<T, Error> {
        let decoded = row.state.as_ref().map_or_else(|| Ok(T::initial()), |state| codec.decode(state));
        if decoded.is_err()
            && let Ok(turn) = Arc::clone(&self.turns).try_lock_owned()
        {
            self.unload(&turn);
        }
        decoded.map_err(|why| self.invalid("state: the row cannot be decoded, and is left as it is", why))
    }

    pub fn invalid(&self, what: &str, why: impl Display) -> Error {
        Error::InvalidState(self.about(format!("{what}: {why}")))
    }

    pub fn about(&self, what: impl Display) -> String {
        error::about(&self.id, &self.lease, what)
    }
}
