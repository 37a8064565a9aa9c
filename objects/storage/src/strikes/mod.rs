//! Holds the work of a key that keeps stopping processes, so that the other keys are served (C10).
//!
//! One process serves many keys. If one key's code never returns, its shard moves, its caller tries again, and the next
//! process stops too. Crash marks find bad alarms by elimination, which takes five crashes. Here the process is asked.
//!
//! A *strike* is a stall or a crash that `evidence` blames on one *work*: a key's method, its blocks, or its live
//! instance. `rules` decides when strikes make a *hold*, and `stored` shares them among the executors.
//!
//! Each strike makes shards move. So an executor reads the strikes when it gains a shard, and not periodically. The
//! strike may still be on its way then, so it reads them a few more times soon afterwards.
//!
//! | When | Then |
//! | --- | --- |
//! | a strike cannot be stored | It is lost. No hand-over waits for it. |
//! | the strikes cannot be read | Work runs as far as this process knows, and the read is repeated. |

mod evidence;
mod log;
mod rules;
mod stored;

pub use evidence::{
    Blockage, Culprit, Ending, FIRST_SAMPLE_AFTER, KeyWork, Running, SAMPLE_EVERY, Sample, Silence, Sort,
};
pub use log::BlockageLog;

use crate::problems::{self, Shown};
use crate::{AnyShards, Error, ObjectId, Storage, limits, unix_ms};
use chrono::DateTime;
use leasehold_actors::extension::{LeaseExt, OpenProblem};
use leasehold_model::problem::Problem;
use leasehold_persistence::objects::{Error as StoreError, ObjectStore};
use leasehold_persistence::silence;
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use rules::{Record, Strikes};
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long the first work of a shard waits for a read of the strikes.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// The pauses before the reads that follow the gain of a shard.
const REREAD_PAUSES: [Duration; 3] = [Duration::from_millis(200), Duration::from_millis(800), Duration::from_secs(3)];
/// How often the strikes are read while work is held, or after a read has failed.
const REREAD_EVERY: Duration = Duration::from_secs(10);
/// How long a strike may take to be stored. The end of its process waits for that.
const STORE_WITHIN: Duration = Duration::from_secs(3);
/// How often the holds are compared with the clock and with this process's shards, while there are any.
const REVIEW_EVERY: Duration = Duration::from_millis(250);

/// The strikes as one process knows them.
#[derive(Default)]
pub(crate) struct Holds {
    is_on: bool,
    known: watch::Sender<Strikes>,
    /// The work that is held now, in the whole namespace.
    held: watch::Sender<Vec<KeyWork>>,
    /// When the last read began. It is locked during a read or a change, so that no older state replaces a newer one.
    read_at: AsyncMutex<Option<Instant>>,
    has_read_failed: AtomicBool,
    shard_gained: Notify,
}

impl Holds {
    pub fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }
}

/// Stores a strike. `store` may be a connection of its own, for a process whose runtime is blocked.
pub async fn store_strike(store: &dyn ObjectStore, namespace: &str, culprit: &Culprit) {
    let KeyWork { kind, key, .. } = &culprit.work;
    let kind = &**kind;
    let key = &**key;
    let place = &culprit.place;
    tracing::error!(kind, key, work = %culprit.work, place, "the work of a key has stopped this process");

    // An invalid name would make the leader refuse the renewal that reports its hold.
    if let Err(error) = limits::check_keys(&culprit.work.object(), None) {
        tracing::warn!(%error, "a strike is not stored");
        return;
    }

    let now = unix_ms(SystemTime::now());
    let change = stored::change(store, namespace, |strikes| strikes.strike(culprit, now));
    match timeout(STORE_WITHIN, change).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(kind, key, %error, "a strike may not be stored, and then does not count"),
        Err(_) => tracing::warn!(kind, key, "a strike is not stored in time, and may not count"),
    }
}

impl Storage {
    /// Whether work that stops processes is held. See [`Settings::holds_keys`](crate::Settings::holds_keys).
    #[must_use]
    pub const fn holds_keys(&self) -> bool {
        self.holds.is_on
    }

    /// Refuses `work` if it is held.
    ///
    /// # Errors
    /// [`Error::Overloaded`], which tells a caller that nothing has run.
    pub async fn check_hold(self: &Arc<Self>, lease: &Lease, work: &KeyWork) -> Result<(), Error> {
        self.await_holds(lease).await;
        if !self.holds.held.borrow().contains(work) {
            return Ok(());
        }

        let KeyWork { kind, key, .. } = work;
        Err(crate::error::held(format!("{kind} {key:?}: {work}")))
    }

    /// Waits until the strikes were read for the shard of `lease`, or that has failed.
    pub async fn await_holds(self: &Arc<Self>, lease: &Lease) {
        if self.holds.is_on {
            self.shard(lease).knows_holds.wait().await;
        }
    }

    /// The work that is held. It is current for the shards for which [`await_holds`](Self::await_holds) has returned.
    #[must_use]
    pub fn held_work(&self) -> watch::Receiver<Vec<KeyWork>> {
        self.holds.held.subscribe()
    }

    /// Whether a crash that was noticed at this time has a culprit. It then makes no other work a suspect.
    #[must_use]
    pub fn is_explained(&self, crash_ms: i64) -> bool {
        self.holds.known.borrow().explains(crash_ms)
    }

    /// Forgets the strikes of an object that is erased.
    ///
    /// # Errors
    /// They may still be there.
    pub(crate) async fn forget_strikes(&self, object: &ObjectId) -> Result<(), Error> {
        let mut rest = self.holds.known.borrow().clone();
        rest.forget(object);
        if rest == *self.holds.known.borrow() {
            return Ok(());
        }

        let forgotten = self.change_strikes(|strikes| strikes.forget(object)).await;
        forgotten.map_err(|why| Error::StoreUnavailable(format!("strikes: {why}")))
    }

    /// Call this when the process has gained a shard.
    pub(crate) async fn read_holds_for_shard(&self) {
        if self.holds.is_on {
            self.holds.shard_gained.notify_one();
            self.read_strikes().await;
        }
    }

    /// Reads the strikes. Callers that wait together share one read.
    async fn read_strikes(&self) {
        let asked_at = Instant::now();
        let mut read_at = self.holds.read_at.lock().await;
        if read_at.is_some_and(|began| began > asked_at) {
            return;
        }
        *read_at = Some(Instant::now());

        // The loads of this process report a database that fails, and a login that may not read the table has no holds.
        let read = silence::timeout(READ_WITHIN, stored::read(&*self.store, &self.namespace)).await;
        let may_work_later = !matches!(read, Ok(Ok(_) | Err(StoreError::Invalid(_))));
        self.holds.has_read_failed.store(may_work_later, Ordering::Relaxed);
        if let Ok(Ok(strikes)) = read {
            self.learn(strikes);
        }
    }

    async fn change_strikes(&self, change: impl Fn(&mut Strikes)) -> Result<(), StoreError> {
        let _read_at = self.holds.read_at.lock().await;
        self.learn(stored::change(&*self.store, &self.namespace, change).await?);
        Ok(())
    }

    fn learn(&self, strikes: Strikes) {
        self.holds.known.send_replace(strikes);
        self.review_holds();
    }

    /// Brings the list of held work up to date with the clock. Returns its records.
    fn review_holds(&self) -> Vec<Record> {
        let records = Vec::from_iter(self.holds.known.borrow().held(self.now_ms()).cloned());
        let now_held = Vec::from_iter(records.iter().map(|record| record.work.clone()));
        if *self.holds.held.borrow() != now_held {
            self.holds.held.send_replace(now_held);
        }
        records
    }

    /// Keeps the holds current, and shows those of `shards` to operators.
    pub(crate) async fn follow_holds(self: &Arc<Self>, shards: &AnyShards) -> Infallible {
        tokio::select! {
            never = self.reread_strikes() => never,
            never = self.show_holds(shards) => never,
        }
    }

    async fn reread_strikes(&self) -> Infallible {
        let holds = &self.holds;
        loop {
            if timeout(REREAD_EVERY, holds.shard_gained.notified()).await.is_ok() {
                for pause in REREAD_PAUSES {
                    sleep(pause).await;
                    self.read_strikes().await;
                }
            } else if holds.has_read_failed.load(Ordering::Relaxed) || !holds.held.borrow().is_empty() {
                self.read_strikes().await;
            }
        }
    }

    async fn show_holds(self: &Arc<Self>, shards: &AnyShards) -> Infallible {
        let mut held = self.held_work();
        // By work, by the epoch of its shard, and by the end of its hold.
        let mut shown = HashMap::<(KeyWork, u64, i64), Shown>::new();
        loop {
            let mut earlier = std::mem::take(&mut shown);
            for record in self.review_holds() {
                let lease = shards.lease(shards.shard_of(&record.work.key));
                let Some(lease) = lease.filter(|lease| !lease.valid_for().is_zero()) else { continue };

                let place = (record.work.clone(), lease.epoch(), record.held_until());
                let problem = earlier.remove(&place).unwrap_or_else(|| self.show_held_key(&lease, record));
                shown.insert(place, problem);
            }
            drop(earlier);

            if held.borrow_and_update().is_empty() {
                held.changed().await.expect("`self` has the sender");
            } else {
                sleep(REVIEW_EVERY).await;
            }
        }
    }

    /// Names held work in the log, the metrics and `status`, and carries out an operator's retry.
    fn show_held_key(self: &Arc<Self>, lease: &Lease, record: Record) -> Shown {
        let minutes = (record.held_until() - self.now_ms()).unsigned_abs().div_ceil(60_000);
        let until = DateTime::from_timestamp_millis(record.held_until()).unwrap_or_default().format("%H:%M UTC");
        let Record { work, place, .. } = record;
        let object = problems::name(&work.object());
        let kind = &*work.kind;
        let key = &*work.key;
        let retry = object.retry_command();
        tracing::error!(kind, key, %work, place, minutes, %retry, "work that keeps stopping processes is held");

        let advice = problems::advice(&format!("{work} is held until {until}; it has stopped processes, at {place}"));
        let problem = lease.report(Problem::new("key held", Some(object), &advice, true));
        let counted = Counted::in_gauge(&self.metrics.keys_held);
        let storage = Arc::clone(self);

        problems::spawn(async move {
            let _counted = counted;
            problem.retried().await;
            while let Err(error) = storage.change_strikes(|strikes| strikes.retry(&work, storage.now_ms())).await {
                tracing::warn!(kind = &*work.kind, key = &*work.key, %error, "a retry is not stored yet");
                sleep(READ_WITHIN).await;
            }
            tracing::warn!(kind = &*work.kind, key = &*work.key, %work, "an operator has retried held work");
        })
    }
}

/// Counts in a gauge until it is dropped.
struct Counted(Gauge);

impl Counted {
    fn in_gauge(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
