//! One due alarm, from its crash mark until its end is stored.

use super::Storage;
use super::alarms::Slot;
use super::marks::{Ending, Run};
use super::slow::Stopwatch;
use crate::Error;
use futures::future::{join_all, try_join_all};
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{Alarm, Change, Commit, Error as StoreError, ObjectId};
use leasehold_shards::Lease;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(300);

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
    _slot: Slot,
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
            _slot: slot,
        }
    }

    /// Stores how it has ended, and frees its slot. It comes again unless it was cleared: with `failed`, after a pause.
    pub async fn end(mut self, ending: Ending, failed: bool) {
        self.stopwatch = None;
        if failed {
            self.postpone().await;
        }
        self.run.end(ending).await;
    }

    /// The pause is stored in the row, so any number of failing alarms cost no memory and no slot.
    async fn postpone(&self) {
        let (storage, pause) = (&self.storage, doubled(FIRST_RETRY, self.failures, LONGEST_RETRY));
        storage.metrics.alarm_failures.get_or_create(&[("kind", self.id.kind.clone())]).inc();
        let until = storage.now_ms().saturating_add_unsigned(pause.as_secs() * 1000);
        let failures = (self.failures + 1).min(i32::MAX.cast_unsigned());
        let commit = Commit::new(self.id.clone(), 0, Change::Postpone { until, failures });
        match storage.write(&self.lease, &commit, storage.deadline()).await {
            Ok(_) => storage.failing_alarms.note(&self.lease, || self.id.clone(), failures),
            Err(Error::TurnCancelled(_)) => {}
            Err(error) => {
                tracing::warn!(%error, "the pause of a failed alarm was not stored");
                sleep(FIRST_RETRY).await;
            }
        }
    }
}

/// Gives `alarms` to `begin` once their crash marks are stored. If that fails, none begins, and all come again.
pub(super) async fn start(mut alarms: Vec<Due>, begin: &mut impl FnMut(Due)) -> Result<(), StoreError> {
    let marked = mark(&mut alarms).await;
    for mut alarm in alarms {
        if marked.is_err() {
            tokio::spawn(alarm.end(Ending::Unfinished, false));
            continue;
        }
        let storage = &alarm.storage;
        storage.metrics.alarm_lateness.observe(storage.now_ms().saturating_sub(alarm.due) as f64 / 1000.0);
        alarm.stopwatch = Some(Stopwatch::start(storage, &alarm.id));
        begin(alarm);
    }
    marked
}

async fn mark(alarms: &mut [Due]) -> Result<(), StoreError> {
    let shards = BTreeMap::from_iter(alarms.iter().map(|it| (it.lease.shard(), it.run.marks())));
    // One after the other, so that commits keep their connections.
    for marks in shards.values() {
        marks.watch_after_crash().await?;
    }
    try_join_all(shards.values().map(|marks| marks.open())).await?;
    join_all(alarms.iter_mut().map(|it| it.run.mark())).await.into_iter().collect()
}
