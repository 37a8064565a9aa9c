//! One object in memory: its committed row, and the queue of its turns.

use crate::codec::Codec;
use crate::storage::{Change, Commit, ObjectId, Row, Storage};
use crate::{Error, State, error, lock};
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::Instant;

const MAX_WAITING_TURNS: usize = 1024;
/// A turn that has run this long is logged when another has to wait for it.
const LONG_TURN: Duration = Duration::from_secs(10);

/// The right to change an object.
pub(crate) type TurnGuard = OwnedMutexGuard<()>;

pub(crate) struct Object {
    pub lease: Lease,
    pub id: ObjectId,
    /// Whether a turn has set the alarm since it last began to run.
    pub is_alarm_set_again: AtomicBool,
    storage: Arc<Storage>,
    /// `None` until it is loaded, and after a commit that leaves it in doubt.
    row: watch::Sender<Option<Row>>,
    loading: Mutex<()>,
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
            loading: Mutex::default(),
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
        let turn = Arc::clone(&self.turns).lock_owned().await;
        *lock(&self.turn_began) = Some(Instant::now());
        Ok(turn)
    }

    fn log_long_turn(&self) {
        let Some(began) = lock(&self.turn_began).take_if(|began| began.elapsed() >= LONG_TURN) else { return };
        let (kind, key, seconds) = (&*self.id.kind, &*self.id.key, began.elapsed().as_secs());
        tracing::warn!(kind, key, seconds, "a turn holds up others; give its waits a timeout");
    }

    /// The committed row. No commit runs while it is loaded, because a turn needs the row first.
    pub async fn row(&self) -> Result<Row, Error> {
        let cached = || self.row.borrow().clone();
        if let Some(row) = cached() {
            return Ok(row);
        }
        // Those ahead of this call have earlier deadlines.
        let (deadline, _loading) = (self.storage.deadline(), self.loading.lock().await);
        if let Some(row) = cached() {
            return Ok(row);
        }
        let row = self.storage.load(&self.lease, &self.id, deadline).await?;
        self.row.send_replace(Some(row.clone()));
        Ok(row)
    }

    /// Has the row loaded again.
    pub fn unload(&self, _: &TurnGuard) {
        self.row.send_replace(None);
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
        let commit = Commit { id: self.id.clone(), version: row.version, change, result };
        let outcome = self.storage.commit(&self.lease, &commit, self.storage.deadline()).await;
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
