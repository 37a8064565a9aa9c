//! One due alarm, from the moment that it gets a slot until its end is stored.

use super::Storage;
use super::alarms::Slot;
use super::breaker::Refusal;
use super::marks::{Ending, Run};
use super::slow::Stopwatch;
use crate::{Error, ErrorReport, Evidence};
use futures::future::try_join_all;
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{Alarm, Change, Commit, Error as StoreError, ObjectId};
use leasehold_shards::Lease;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(300);
/// An alarm that its breaker holds is postponed by this much at most, since the hold may end early.
const HELD_FOR_MS: i64 = 10_000;
/// How long an alarm keeps its slot after it was refused permission to run. Once the slot is free, the alarm may be
/// read and refused again. So this pause limits the reads and writes that refused alarms cause.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);

/// An alarm that runs. Dropping it without [`end`](Self::end) counts as a crash.
pub struct Due {
    /// The lease of its shard.
    pub lease: Lease,
    /// Its object.
    pub id: ObjectId,
    /// The time that it is set to, in Unix milliseconds.
    pub at: i64,
    /// When it fell due: at `at`, or at the end of its pause after a failure.
    due: i64,
    /// How often in a row its callback has failed.
    failures: u32,
    storage: Arc<Storage>,
    stopwatch: Option<Stopwatch>,
    run: Run,
    slot: Slot,
}

impl Due {
    pub(super) fn new(storage: &Arc<Storage>, kind: &Arc<str>, alarm: &Alarm, run: Run, slot: Slot) -> Self {
        Self {
            lease: run.marks().lease().clone(),
            id: ObjectId { kind: kind.clone(), key: alarm.key.clone() },
            at: alarm.at,
            due: alarm.due,
            failures: alarm.failures,
            storage: Arc::clone(storage),
            stopwatch: None,
            run,
            slot,
        }
    }

    /// Returns the alarm once its breaker has admitted it and its crash mark is stored.
    ///
    /// `None` if it may not run now. A later read finds it again.
    pub(super) async fn admitted(mut self) -> Option<Self> {
        if let Err(refusal) = self.run.mark(self.at).await {
            self.give_back(refusal);
            return None;
        }

        let storage = &self.storage;
        storage.metrics.alarm_lateness.observe(storage.now_ms().saturating_sub(self.due) as f64 / 1000.0);
        self.stopwatch = Some(Stopwatch::start(storage, &self.id));
        if self.run.crashes() == 0 { Some(self) } else { self.with_crash_evidence().await }
    }

    /// Ends a run that was refused before its callback began, and frees its slot after a pause.
    fn give_back(mut self, refusal: Refusal) {
        // This runs in a task of its own, because a write must not be cancelled.
        tokio::spawn(async move {
            match refusal {
                Refusal::HeldUntil(until) => {
                    let until = until.min(self.storage.now_ms() + HELD_FOR_MS);
                    self.postpone(until, self.failures, None).await;
                }
                Refusal::Store(error) => tracing::debug!(%error, "an alarm cannot be marked; trying again"),
                Refusal::Busy => {}
            }
            self.run.end(Ending::Unfinished, || self.slot.make_room()).await;
            sleep(REFUSED_PAUSE).await;
            drop(self.slot);
        });
    }

    /// Stores the error "Crashed" for an alarm that has crash marks. It is stored before the callback runs, because the
    /// process could not store it after another crash.
    async fn with_crash_evidence(self) -> Option<Self> {
        let report = ErrorReport::plain("Crashed: this attempt began after a crash, and has not finished");
        // This runs in a task of its own, because a write must not be cancelled.
        let write = tokio::spawn(async move {
            self.postpone(self.storage.now_ms(), self.failures, Some(report)).await;
            self
        });
        write.await.ok()
    }

    /// Stores how the alarm has ended, and frees its slot.
    ///
    /// The alarm runs again unless it was cleared. With an `error`, it pauses first.
    pub async fn end(mut self, ending: Ending, error: Option<ErrorReport>) {
        self.stopwatch = None;
        if error.is_some() {
            let storage = &self.storage;
            storage.metrics.alarm_failures.get_or_create(&[("kind", self.id.kind.clone())]).inc();

            let pause = doubled(FIRST_RETRY, self.failures, LONGEST_RETRY);
            let until = storage.now_ms().saturating_add_unsigned(pause.as_secs() * 1000);
            let failures = (self.failures + 1).min(i32::MAX.cast_unsigned());
            if self.postpone(until, failures, error).await {
                storage.failing_alarms.note(&self.lease, || self.id.clone(), failures);
            }
        }
        self.run.end(ending, || self.slot.make_room()).await;
    }

    /// Stores a pause in the object's row, where it costs no memory and no slot. Returns whether that has succeeded.
    async fn postpone(&self, until: i64, failures: u32, error: Option<ErrorReport>) -> bool {
        let at_ms = self.storage.now_ms();
        let process = Some(self.storage.process.clone());
        let attempt = self.failures.saturating_add(self.run.crashes()).saturating_add(1);
        let error = error.map(|report| Arc::new(Evidence { at_ms, process, attempt, report }));
        let commit = Commit::new(self.id.clone(), 0, Change::Postpone { until, failures, error });

        match self.storage.write(&self.lease, &commit, self.storage.deadline()).await {
            Ok(_) => return true,
            Err(Error::TurnCancelled(_)) => {}
            Err(error) => {
                tracing::warn!(%error, "the pause of a failed alarm was not stored");
                sleep(FIRST_RETRY).await;
            }
        }
        false
    }
}

/// Gives `alarms` to `begin` once their shards are ready for crash marks.
///
/// If that fails, none begins, and a later read finds them again.
pub(super) async fn start(alarms: Vec<Due>, begin: &mut impl FnMut(Due)) -> Result<(), StoreError> {
    let opened = open(&alarms).await;
    for alarm in alarms {
        if opened.is_ok() {
            begin(alarm);
        } else {
            tokio::spawn(alarm.end(Ending::Unfinished, None));
        }
    }
    opened
}

/// Stores what crash marks need in each shard before its first alarm runs.
async fn open(alarms: &[Due]) -> Result<(), StoreError> {
    let shards = BTreeMap::from_iter(alarms.iter().map(|it| (it.lease.shard(), it.run.marks())));
    // The shards are watched one after the other, which leaves the other database connections to commits.
    for marks in shards.values() {
        marks.watch_after_crash().await?;
    }
    try_join_all(shards.values().map(|marks| marks.open())).await.map(drop)
}
