//! Shows the alarms that keep failing in `status`, and carries out an operator's retry.
//!
//! The database has no index of failing alarms. An owner learns of one when it fails, or when a read of due alarms
//! returns it. From then on the owner reads that row regularly. So the problem disappears when the alarm is cleared, no
//! matter how that happens.

use crate::problems::{self, Shown};
use crate::{Change, Commit, Error, Evidence, ObjectId, Storage, lock};
use leasehold_actors::extension::{LeaseExt, OpenProblem};
use leasehold_model::problem::Problem;
use leasehold_persistence::objects::operations::AlarmStatus;
use leasehold_shards::Lease;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// An alarm is shown after this many failures in a row, which take 15 s. Fewer may be transient.
const MIN_FAILURES: u32 = 5;
/// The most failing alarms that one process reports.
const MAX_REPORTED: usize = 256;
const READ_PAUSE: Duration = Duration::from_millis(500);

struct Failing {
    lease: Lease,
    /// The count of failures at the last read.
    failures: u32,
    /// The count of failures at an operator's retry. Once the count is higher, the problem is shown again.
    retried_at: Option<u32>,
    /// The advice that `status` shows, and the task that shows it.
    shown: Option<(String, Shown)>,
}

#[derive(Default)]
pub(super) struct FailingAlarms {
    known: Mutex<BTreeMap<ObjectId, Failing>>,
    added: Notify,
}

impl FailingAlarms {
    /// Notes how often the alarm of an object has failed in a row. From [`MIN_FAILURES`] on, its row is read regularly.
    pub fn note(&self, lease: &Lease, id: impl FnOnce() -> ObjectId, failures: u32) {
        if failures < MIN_FAILURES {
            return;
        }

        let mut known = lock(&self.known);
        // Forget the alarms that were noted under an earlier lease of this shard.
        known.retain(|_, it| it.lease.shard() != lease.shard() || it.lease.epoch() >= lease.epoch());

        let id = id();
        if known.len() < MAX_REPORTED || known.contains_key(&id) {
            let new = || Failing { lease: lease.clone(), failures, retried_at: None, shown: None };
            known.entry(id).or_insert_with(new);
            self.added.notify_one();
        }
    }
}

impl Storage {
    /// Keeps reading the rows of the failing alarms, and updates what `status` shows. It does not return.
    pub(super) async fn report_failing_alarms(self: &Arc<Self>) {
        let FailingAlarms { known, added } = &self.failing_alarms;
        loop {
            let mut ids = Vec::from_iter(lock(known).iter().map(|(id, it)| (it.lease.shard(), id.clone())));
            if ids.is_empty() {
                added.notified().await;
                continue;
            }

            ids.retain(|(shard, _)| !self.partition(*shard).is_away());
            ids.sort_by_key(|(shard, _)| self.partition_of(*shard));
            let read = self.read_partitions(
                &ids,
                |it| it.0,
                |store, namespace, ids| {
                    let ids = Vec::from_iter(ids.iter().map(|(_, id)| id));
                    Box::pin(async move { store.alarms_of(namespace, &ids).await })
                },
            );
            match read.await {
                Ok(alarms) => {
                    for ((_, id), alarm) in ids.iter().zip(alarms) {
                        self.update_failing_alarm(id, alarm);
                    }
                }
                Err(error) => tracing::debug!(%error, "failing alarms cannot be read; trying again"),
            }
            sleep(READ_PAUSE).await;
        }
    }

    fn update_failing_alarm(self: &Arc<Self>, id: &ObjectId, alarm: Option<AlarmStatus>) {
        let (failures, evidence) = alarm.map_or((0, None), |(alarm, evidence)| (alarm.failures, evidence));
        let mut known = lock(&self.failing_alarms.known);
        let Some(failing) = known.get_mut(id) else { return };
        if !self.held_under(&failing.lease) || failures < MIN_FAILURES {
            known.remove(id);
            return;
        }

        failing.failures = failures;
        let advice = self.alarm_advice(evidence.as_ref());
        let is_outdated = failing.shown.as_ref().is_none_or(|(shown, _)| *shown != advice);
        let has_failed_after_retry = failing.retried_at.is_some_and(|retried_at| failures > retried_at);
        if has_failed_after_retry {
            failing.retried_at = None;
        }
        if has_failed_after_retry || is_outdated {
            let shown = self.show_failing_alarm(failing.lease.clone(), id.clone(), &advice);
            failing.shown = Some((advice, shown));
        }
    }

    fn held_under(&self, lease: &Lease) -> bool {
        lock(&self.shards).contains_key(&(lease.shard(), lease.epoch()))
    }

    fn alarm_advice(&self, evidence: Option<&Evidence>) -> String {
        let subject = format!("its callback has failed {MIN_FAILURES} times or more in a row");
        match evidence.filter(|it| !it.report.error.is_empty()) {
            Some(evidence) => problems::failure_advice(&subject, evidence, &self.process),
            None => problems::advice(&format!("{subject}, and the service's log says why")),
        }
    }

    fn show_failing_alarm(self: &Arc<Self>, lease: Lease, id: ObjectId, advice: &str) -> Shown {
        let problem = lease.report(Problem::new("alarm failing", Some(problems::name(&id)), advice, true));
        let own = Arc::clone(self);
        problems::spawn(async move {
            let retry = async {
                problem.retried().await;
                while let Err(error) = own.end_pause(&lease, &id).await {
                    tracing::debug!(%error, "the retry of an alarm was not stored; trying again");
                    sleep(READ_PAUSE).await;
                }
                tracing::info!(kind = &*id.kind, key = &*id.key, "an operator has retried a failing alarm");
            };
            tokio::select! {
                () = retry => {}
                _ = lease.over() => {}
            }
        })
    }

    /// Makes a failing alarm due now.
    async fn end_pause(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> Result<(), Error> {
        let known = &self.failing_alarms.known;
        let Some(failures) = lock(known).get(id).map(|it| it.failures) else { return Ok(()) };
        let commit = Commit::new(id.clone(), 0, Change::Postpone { until: self.now_ms(), failures, error: None });

        // This runs in a task of its own, because a write must not be cancelled.
        let own = Arc::clone(self);
        let own_lease = lease.clone();
        let write = tokio::spawn(async move { own.write(&own_lease, &commit, own.deadline()).await });
        write.await.map_err(|why| Error::OutcomeUnknown(why.to_string()))??;

        if let Some(failing) = lock(known).get_mut(id) {
            failing.retried_at = Some(failures);
        }
        self.note_alarm(&id.kind, lease.shard(), self.now_ms());
        Ok(())
    }
}
