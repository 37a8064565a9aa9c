//! One due alarm, from its crash mark until its end is stored.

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
/// A held alarm asks again at least this often, since the hold may end early.
const HELD_FOR_MS: i64 = 10_000;
/// How long an alarm that may not run keeps its slot, which bounds the reads and writes for such alarms.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);

/// An alarm that runs. Dropping it without [`end`](Self::end) says that its process may have crashed.
pub struct Due {
    /// The lease of its shard.
    pub lease: Lease,
    /// Its object.
    pub id: ObjectId,
    /// The time that it is set to, in Unix milliseconds.
    pub at: i64,
    /// That time, or the end of its pause.
    due: i64,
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

    /// Returns it once its breaker has admitted it and its crash mark is stored. Otherwise it comes again.
    pub(super) async fn admitted(mut self) -> Option<Self> {
        let Err(refusal) = self.run.mark(self.at).await else {
            let storage = &self.storage;
            storage.metrics.alarm_lateness.observe(storage.now_ms().saturating_sub(self.due) as f64 / 1000.0);
            self.stopwatch = Some(Stopwatch::start(storage, &self.id));
            return if self.run.crashes() == 0 { Some(self) } else { self.with_crash_evidence().await };
        };
        // A task of its own, since a write must run to its end.
        tokio::spawn(async move {
            match refusal {
                Refusal::HeldUntil(until) => {
                    _ = self.postpone(until.min(self.storage.now_ms() + HELD_FOR_MS), self.failures, None).await
                }
                Refusal::Store(error) => tracing::debug!(%error, "an alarm cannot be marked; trying again"),
                Refusal::Busy => {}
            }
            self.run.end(Ending::Unfinished, || self.slot.make_room()).await;
            sleep(REFUSED_PAUSE).await;
            drop(self.slot);
        });
        None
    }

    /// A process that ends can store nothing. So after a crash, each attempt stores its evidence before it begins.
    async fn with_crash_evidence(self) -> Option<Self> {
        let report = ErrorReport::plain("Crashed: this attempt began after a crash, and has not finished");
        // A task of its own, since a write must run to its end.
        let write = tokio::spawn(async move {
            self.postpone(self.storage.now_ms(), self.failures, Some(report)).await;
            self
        });
        write.await.ok()
    }

    /// Stores how it has ended, and frees its slot. It comes again unless it was cleared: with an `error`, after a pause.
    pub async fn end(mut self, ending: Ending, error: Option<ErrorReport>) {
        self.stopwatch = None;
        if error.is_some() {
            let (storage, pause) = (&self.storage, doubled(FIRST_RETRY, self.failures, LONGEST_RETRY));
            storage.metrics.alarm_failures.get_or_create(&[("kind", self.id.kind.clone())]).inc();
            let failures = (self.failures + 1).min(i32::MAX.cast_unsigned());
            if self.postpone(storage.now_ms().saturating_add_unsigned(pause.as_secs() * 1000), failures, error).await {
                storage.failing_alarms.note(&self.lease, || self.id.clone(), failures);
            }
        }
        self.run.end(ending, || self.slot.make_room()).await;
    }

    /// The pause is stored in the row, so any number of pausing alarms cost no memory and no slot. Returns whether it is.
    async fn postpone(&self, until: i64, failures: u32, error: Option<ErrorReport>) -> bool {
        let (at_ms, process) = (self.storage.now_ms(), Some(self.storage.process.clone()));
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

/// Gives `alarms` to `begin` once their shards are ready for crash marks. If that fails, none begins, and all come again.
pub(super) async fn start(alarms: Vec<Due>, begin: &mut impl FnMut(Due)) -> Result<(), StoreError> {
    let opened = open(&alarms).await;
    for alarm in alarms {
        if opened.is_ok() { begin(alarm) } else { drop(tokio::spawn(alarm.end(Ending::Unfinished, None))) }
    }
    opened
}

async fn open(alarms: &[Due]) -> Result<(), StoreError> {
    let shards = BTreeMap::from_iter(alarms.iter().map(|it| (it.lease.shard(), it.run.marks())));
    // One after the other, so that commits keep their connections.
    for marks in shards.values() {
        marks.watch_after_crash().await?;
    }
    try_join_all(shards.values().map(|marks| marks.open())).await.map(drop)
}
