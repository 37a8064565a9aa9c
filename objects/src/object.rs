//! One object in memory: its committed row, and the queue of its turns.
//!
//! A turn waits for a fair mutex, works on a copy of the row, and commits its changes. Memory shows a new row only once
//! the database has stored it. If the outcome of a commit is unknown, the row is dropped and loaded again.

use crate::codec::Codec;
use crate::commit_flag::CommitFlag;
use crate::live::{News, Notices};
use crate::runs::Batch;
use crate::turn::Changes;
use crate::watch::SharedState;
use crate::{Error, State, error, lock};
use leasehold_actors::extension::LeaseExt;
use leasehold_objects_calls::{Calls, LongTurn, Operated, RunId, RunningTurn};
use leasehold_objects_storage::entries::{self, Listing, Range};
use leasehold_objects_storage::{Change, Commit, ObjectId, Row, Storage};
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::Instant;

pub(crate) const MAX_WAITING_TURNS: usize = 1024;
/// A turn that has run this long is logged when another has to wait for it.
pub(crate) const LONG_TURN: Duration = Duration::from_secs(10);
/// When a load or a commit fails because the database or a table is unavailable, a queued turn fails too if it has
/// already waited for this fraction of `store_timeout`. The fraction is below 1, to include the turns that arrived just
/// after the failed request began.
const WAITED_ENOUGH: f64 = 0.9;

/// The turn that has an object.
struct Running {
    began: Instant,
    method: Option<Arc<str>>,
    is_logged: bool,
}

/// A request that has failed because the database or one of the user's tables was unavailable.
struct Outage {
    at: Instant,
    /// The error's text, if a table was the cause.
    of_table: Option<String>,
}

/// The right to change an object.
pub(crate) struct TurnGuard {
    running: Arc<std::sync::Mutex<Option<Running>>>,
    _turn: OwnedMutexGuard<()>,
}

impl Drop for TurnGuard {
    fn drop(&mut self) {
        *lock(&self.running) = None;
    }
}

/// What a commit stores for its callers, so that a retry gets the same answer.
#[derive(Default)]
pub(crate) struct Answers {
    /// The idempotency key and the result of `once`.
    pub result: Option<(Arc<str>, Arc<str>)>,
    /// The method and the path of the HTTP request that this key belongs to.
    pub request_line: Option<Arc<str>>,
    /// The number and the outcome of each call or message.
    pub runs: Vec<(u64, Arc<str>)>,
}

/// A commit that is ready to be sent. It may be sent again after an error that says that nothing was stored.
pub(crate) struct Prepared {
    /// `None` if there is nothing to store.
    commit: Option<Commit>,
    is_alarm_set: bool,
    pub news: News,
}

pub(crate) struct Object {
    pub lease: Lease,
    pub id: ObjectId,
    /// Whether a turn has set the alarm since its callback last began.
    pub is_alarm_set_again: AtomicBool,
    pub storage: Arc<Storage>,
    /// The batch at the end of the queue, which further calls may join. Empty if another sort of turn, such as a block
    /// of `open`, has been queued after it.
    pub last_batch: std::sync::Mutex<Weak<Batch>>,
    calls: Arc<Calls>,
    /// `None` until it is loaded, and after a commit or a restore that leaves it in doubt.
    row: watch::Sender<Option<Row>>,
    /// Held during a load or a commit, so that a load's answer never replaces a later row.
    in_store: Mutex<()>,
    commit_flag: CommitFlag,
    /// `None` if its last request has ended otherwise.
    outage: std::sync::Mutex<Option<Outage>>,
    /// The decoded state that its watchers share.
    shared: std::sync::Mutex<Weak<SharedState>>,
    /// Where its live instance is told of commits, if it has one.
    instance: std::sync::Mutex<Weak<Notices>>,
    /// Locked by the turn that runs. Its waiters are the queue.
    turns: Arc<Mutex<()>>,
    running: Arc<std::sync::Mutex<Option<Running>>>,
    /// How many turns wait.
    waiting: Arc<AtomicUsize>,
}

/// Counts a turn as waiting until it is dropped.
pub(crate) struct Waiting {
    of_object: Arc<AtomicUsize>,
    of_process: Gauge,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.of_object.fetch_sub(1, Ordering::Relaxed);
        self.of_process.dec();
    }
}

impl Object {
    pub fn new(storage: &Arc<Storage>, calls: &Arc<Calls>, lease: &Lease, id: &ObjectId) -> Self {
        Self {
            lease: lease.clone(),
            id: id.clone(),
            is_alarm_set_again: AtomicBool::new(false),
            storage: Arc::clone(storage),
            last_batch: std::sync::Mutex::default(),
            calls: Arc::clone(calls),
            row: watch::Sender::new(None),
            in_store: Mutex::default(),
            commit_flag: CommitFlag::default(),
            outage: std::sync::Mutex::default(),
            shared: std::sync::Mutex::default(),
            instance: std::sync::Mutex::default(),
            turns: Arc::default(),
            running: Arc::default(),
            waiting: Arc::default(),
        }
    }

    /// The bytes of its state, if it is loaded.
    pub fn size(&self) -> Option<usize> {
        Some(self.row.borrow().as_ref()?.state.as_ref().map_or(0, |state| state.as_bytes().len()))
    }

    /// Whether it is loaded, and has a row.
    pub fn is_stored(&self) -> bool {
        self.row.borrow().as_ref().is_some_and(|row| row.version > 0)
    }

    /// Waits for the next turn, in order of arrival.
    pub async fn take_turn(&self, all_waiting: &Gauge) -> Result<TurnGuard, Error> {
        let _waiting = self.count_waiting(all_waiting)?;
        // Later calls must not overtake this turn by joining an earlier batch.
        *lock(&self.last_batch) = Weak::new();
        self.wait_for_turn().await
    }

    /// Counts one more turn as waiting, or refuses it if the queue is full.
    pub fn count_waiting(&self, all_waiting: &Gauge) -> Result<Waiting, Error> {
        let ahead = self.waiting.fetch_add(1, Ordering::Relaxed);
        all_waiting.inc();
        let waiting = Waiting { of_object: Arc::clone(&self.waiting), of_process: all_waiting.clone() };
        if ahead >= MAX_WAITING_TURNS {
            return Err(Error::Overloaded(self.about(format!("{MAX_WAITING_TURNS} turns wait already; try again"))));
        }
        Ok(waiting)
    }

    /// Waits for a turn that is counted already. The future takes its place in the queue when it is first polled.
    pub async fn wait_for_turn(&self) -> Result<TurnGuard, Error> {
        if self.turns.try_lock().is_err() {
            self.log_long_turn();
        }
        let arrived = Instant::now();
        let turn = Arc::clone(&self.turns).lock_owned().await;
        self.check_wait(arrived)?;

        *lock(&self.running) = Some(Running { began: Instant::now(), method: None, is_logged: false });
        Ok(TurnGuard { running: Arc::clone(&self.running), _turn: turn })
    }

    /// Fails if a turn that arrived at that time has waited for long enough behind a request that found an outage.
    pub fn check_wait(&self, arrived: Instant) -> Result<(), Error> {
        let Some(Outage { at, of_table }) = &*lock(&self.outage) else { return Ok(()) };
        let waited = at.saturating_duration_since(arrived);
        if waited < self.storage.timeout().mul_f64(WAITED_ENOUGH) {
            return Ok(());
        }

        let advice = format!("the turn has waited for {waited:.1?}; it has not run, so try again");
        Err(match of_table {
            Some(why) => Error::TableUnavailable(self.about(format!("{why}, and {advice}"))),
            None => Error::StoreUnavailable(self.about(format!("the database is away, and {advice}"))),
        })
    }

    /// Notes which method the present turn runs, for the report of long turns.
    pub fn note_method(&self, method: &Arc<str>) {
        if let Some(running) = lock(&self.running).as_mut() {
            running.method = Some(Arc::clone(method));
        }
    }

    /// The turn that is running on the object, if it began before `cutoff`.
    pub fn long_turn(&self, cutoff: Instant) -> Option<LongTurn> {
        let running = lock(&self.running);
        let Running { began, method, .. } = running.as_ref().filter(|it| it.began <= cutoff)?;
        let ms = began.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        let ObjectId { kind, key } = self.id.clone();
        let turn = RunningTurn { ms, waiting: self.waiting.load(Ordering::Relaxed) as u64, method: method.clone() };
        Some(LongTurn { kind, key, epoch: self.lease.epoch(), turn })
    }

    /// Runs a block or an async method. It is cancelled when the lease ends, or when a hand-over of the shard has used
    /// half of its grace period.
    pub async fn until_cancelled<T>(&self, turn: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.lease.half_the_grace() => Err(self.outlasted("half the grace of a hand-over")),
            value = self.lease.guard(turn) => self.check_lease().and(value.map_err(|_| self.outlasted("the lease"))),
        }
    }

    /// Fails if the lease is over. A turn must then fail even if it has changed nothing, since it may have read stale
    /// state.
    pub fn check_lease(&self) -> Result<(), Error> {
        if self.lease.valid_for().is_zero() { Err(self.outlasted("the lease")) } else { Ok(()) }
    }

    fn outlasted(&self, what: &str) -> Error {
        Error::TurnCancelled(self.about(format!("the turn outlasted {what}, and stored nothing")))
    }

    fn log_long_turn(&self) {
        let mut running = lock(&self.running);
        let Some(turn) = running.as_mut().filter(|it| !it.is_logged && it.began.elapsed() >= LONG_TURN) else { return };
        turn.is_logged = true;
        let seconds = turn.began.elapsed().as_secs();
        drop(running);

        let kind = &*self.id.kind;
        let key = &*self.id.key;
        tracing::warn!(kind, key, seconds, "a turn holds up others; give its waits a timeout");
    }

    /// Passes on the outcome of a request, and notes whether it has found an outage.
    fn noted<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        let outage = |of_table| Some(Outage { at: Instant::now(), of_table });
        *lock(&self.outage) = match &outcome {
            Err(Error::StoreUnavailable(_) | Error::OutcomeUnknown(_)) => outage(None),
            Err(Error::TableUnavailable(why)) => outage(Some(why.clone())),
            Ok(_) | Err(_) => None,
        };
        outcome
    }

    /// See [`Calls::result`].
    pub async fn result(&self, idempotency_key: &str, request_line: Option<&str>) -> Result<Option<Arc<str>>, Error> {
        let deadline = self.storage.deadline();
        self.noted(self.calls.result(&self.lease, &self.id, idempotency_key, request_line, deadline).await)
    }

    /// Whether it is a document that was deleted. Ask in a turn that has found no row.
    pub async fn is_deleted_document(&self) -> Result<bool, Error> {
        self.noted(self.storage.is_deleted_document(&self.lease, &self.id).await)
    }

    /// The entries of `range`, as they are after a turn's own `changes`.
    pub async fn entries(&self, range: &Range, changes: &entries::Changes) -> Result<Listing, Error> {
        self.noted(self.storage.entries((&self.lease, &self.id), range, changes, self.storage.deadline()).await)
    }

    /// The row for a reader without a turn. It includes every commit that anybody has seen so far.
    ///
    /// The caller must check the lease afterwards.
    pub async fn read(&self) -> Result<Row, Error> {
        self.commit_flag.wait().await;
        self.row().await
    }

    /// The committed row, which is loaded if need be. It may lack a commit that is under way.
    pub async fn row(&self) -> Result<Row, Error> {
        let cached = || self.row.borrow().clone();
        if let Some(row) = cached() {
            return Ok(row);
        }

        // The wait for the lock counts towards the deadline. It needs no timeout of its own, because the requests ahead
        // of this one have earlier deadlines.
        let deadline = self.storage.deadline();
        let _in_store = self.in_store.lock().await;
        if let Some(row) = cached() {
            return Ok(row);
        }

        let row = self.noted(self.storage.load(&self.lease, &self.id, deadline).await)?;
        self.row.send_replace(Some(row.clone()));
        Ok(row)
    }

    /// Drops the row between turns, so that it is loaded again.
    pub fn unload(&self, _: &TurnGuard) {
        self.drop_row();
    }

    /// Drops the cached row although a turn may be running. That turn keeps its own copy of the row. Its commit checks
    /// that the database still has the same row.
    pub fn drop_row(&self) {
        self.row.send_replace(None);
        if let Some(instance) = self.instance() {
            instance.row_dropped();
        }
    }

    /// Tells `instance` of each later commit, for as long as it lives. Call it in a turn.
    pub fn tell(&self, instance: &Arc<Notices>) {
        *lock(&self.instance) = Arc::downgrade(instance);
    }

    fn instance(&self) -> Option<Arc<Notices>> {
        lock(&self.instance).upgrade()
    }

    pub fn watchers(&self) -> usize {
        self.row.receiver_count()
    }

    /// The decoded state that watchers share. It lives for as long as one of them keeps it.
    pub fn shared_state(&self) -> Arc<SharedState> {
        let mut known = lock(&self.shared);
        let shared = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&shared);
        shared
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<Row>> {
        self.row.subscribe()
    }

    /// Stores a turn's `changes` to `row`, if there is anything to store, and only then shows them in memory.
    ///
    /// The caller must not cancel the future.
    pub async fn commit(&self, turn: &TurnGuard, row: &Row, changes: Changes, answers: Answers) -> Result<(), Error> {
        self.send(turn, row, &self.prepare(row, changes, answers)?).await
    }

    /// The first half of [`commit`](Self::commit).
    pub fn prepare(&self, row: &Row, mut changes: Changes, answers: Answers) -> Result<Prepared, Error> {
        let is_alarm_set = changes.is_alarm_set;
        let news = changes.take_news();
        let Answers { result, request_line, runs } = answers;
        if changes.is_empty() && result.is_none() && runs.is_empty() {
            return Ok(Prepared { commit: None, is_alarm_set, news });
        }

        let commit = Commit::new(self.id.clone(), row.version, changes.change);
        let commit = Commit { result, base: row.stamp, erases: changes.is_erased, ..commit };
        let runs = runs.into_iter().map(|(number, outcome)| (RunId::Open(number), outcome)).collect();
        let commit = self.calls.prepare(commit, changes.draft.into_stored(), runs, request_line.as_deref())?;
        Ok(Prepared { commit: Some(commit), is_alarm_set, news })
    }

    /// The second half of [`commit`](Self::commit).
    pub async fn send(&self, turn: &TurnGuard, row: &Row, prepared: &Prepared) -> Result<(), Error> {
        let committed = match &prepared.commit {
            Some(commit) => self.store(turn, row, commit).await,
            None => Ok(()),
        };

        let may_be_stored = matches!(committed, Ok(()) | Err(Error::OutcomeUnknown(_)));
        if prepared.is_alarm_set && may_be_stored {
            self.is_alarm_set_again.store(true, Ordering::Relaxed);
        }
        if committed.is_ok()
            && let Some(instance) = self.instance()
        {
            instance.committed(&prepared.news);
        }
        committed
    }

    async fn store(&self, turn: &TurnGuard, row: &Row, commit: &Commit) -> Result<(), Error> {
        let deadline = self.storage.deadline();
        let _in_store = self.in_store.lock().await;
        let _committing = self.commit_flag.raise();
        let outcome = self.noted(self.calls.commit(&self.lease, commit, deadline).await);

        match outcome {
            Ok(stamp) => {
                self.row.send_if_modified(|known| {
                    let was_dropped = known.is_none();
                    *known = Some(Row { stamp, ..commit.applied_to(row) });
                    // Watchers are not woken if only the stamp is new.
                    was_dropped || commit.change != Change::Keep
                });
            }
            Err(Error::OutcomeUnknown(_) | Error::VersionConflict(_)) => self.unload(turn),
            Err(_) => {}
        }
        outcome.map(drop)
    }

    /// Carries out an operator's command, such as a deletion, and shows the row that it leaves.
    ///
    /// It decodes nothing, so it also works on a broken row. The caller must not cancel the future.
    pub async fn operate(&self, turn: &TurnGuard, number: u64, deletes: bool) -> Result<(), Error> {
        let deadline = self.storage.deadline();
        let _in_store = self.in_store.lock().await;
        let _committing = self.commit_flag.raise();
        let operated = self.noted(self.calls.operate(number, &self.lease, &self.id, deadline).await);
        let Operated { row, is_replaced } = operated.inspect_err(|_| self.unload(turn))?;

        // The clients of a replaced room connect again. Those of a document must not, because they would bring their
        // copies back.
        if is_replaced && !self.storage.is_document(&self.id.kind) {
            self.unload(turn);
            return Ok(());
        }

        self.row.send_if_modified(|known| {
            let has_changed = known.as_ref() != Some(&row);
            *known = Some(row);
            has_changed
        });

        if let Some(instance) = self.instance() {
            instance.committed(&News { is_deleted: deletes || is_replaced, ..News::default() });
        }
        Ok(())
    }

    /// Decodes the state in `row`, or gives the initial state if it has none.
    ///
    /// A row that cannot be decoded is dropped from memory, so that a repair in the database takes effect at once.
    /// If a turn is running, this leaves the row in memory, and the turn is responsible for dropping it.
    pub fn decode<T: State>(&self, codec: &Codec, row: &Row) -> Result<T, Error> {
        let decoded = row.state.as_ref().map_or_else(|| Ok(T::initial()), |state| codec.decode(state));
        if decoded.is_err()
            && let Ok(_turn) = self.turns.try_lock()
        {
            self.drop_row();
        }
        decoded.map_err(|why| self.invalid("state: the row cannot be decoded, and is left as it is", why))
    }

    pub fn invalid(&self, what: &str, why: impl Display) -> Error {
        Error::InvalidState(self.about(format!("{what}: {why}")))
    }

    pub fn invalid_rows(&self, table: &str, why: impl Display) -> Error {
        self.invalid(&format!("table {table}"), why)
    }

    pub fn about(&self, what: impl Display) -> String {
        error::about(&self.id, &self.lease, what)
    }
}
