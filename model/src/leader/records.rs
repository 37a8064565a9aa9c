//! What the leader remembers of each executor: when it was last heard, how far it lags, and what it has reported.
//!
//! None of this is stored. A new leader learns it again from renewals. The maps are persistent, so a snapshot costs
//! nothing, and a few indexes spare the leader a scan of all executors.

use super::problems::ReportedProblems;
use crate::follow::ExecutorKind;
use crate::health::Reachability;
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, Revision};
use crate::message::Condition;
use crate::program::Program;
use crate::progress::Progress;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// One executor as this leadership knows it. Only [`Records`] changes the private fields, to keep its indexes.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct ExecutorRecord {
    pub kind: ExecutorKind,
    /// When the executor last sent anything. `None` if this leader has not heard from it.
    pub heard_at: Option<Tick>,
    /// Whether the executor answered at its address the last time that the leader called it, and when that was.
    pub reached: Option<(bool, Tick)>,
    /// Whether its last answer to a push named another manager. Then it is about to renew, and to follow this one.
    pub follows_soon: bool,
    /// The revision at which its set last changed.
    pub changed: Revision,
    /// The revision that the leader has been waiting for it to apply since `lagging_since`. Zero while it does not lag.
    pub awaited: Revision,
    /// Since when the leader has waited for it to apply `awaited`.
    pub lagging_since: Option<Tick>,
    condition: Condition,
    report: Option<Box<HostReport>>,
    /// Its service and version. `None` until it has registered or renewed with this leader.
    pub program: Option<Box<Program>>,
    /// What it last reported of its moves, without `number`, `loading` and `totals`. `None` before its first report.
    pub progress: Option<Arc<Progress>>,
    /// The `number` of that report, by which an older one is recognised.
    pub progress_number: u64,
    /// Once it has deregistered: true for a clean stop, and false for a crash.
    pub stopped: Option<bool>,
}

impl ExecutorRecord {
    /// Whether the executor is stopping cleanly, or has done so. `None` before its first report.
    pub fn stops(&self) -> Option<bool> {
        self.stopped.or(self.progress.as_ref().map(|progress| progress.stopping))
    }

    /// The condition that its last renewal reported.
    pub const fn condition(&self) -> Condition {
        self.condition
    }

    /// The newest report of its host. `None` until a follower has sent one to this leader.
    pub fn report(&self) -> Option<&HostReport> {
        self.report.as_deref()
    }

    /// Whether it is a follower that has sent this leader no report.
    pub fn is_unreported(&self) -> bool {
        self.kind == ExecutorKind::Follower && self.report.is_none()
    }

    /// Whether it said anything within `span`.
    pub fn talks(&self, now: Tick, span: Duration) -> bool {
        self.heard_at.is_some_and(|at| now.since(at) <= span)
    }

    /// Whether it answered at its address the last time that the leader called it. `None` before the first call.
    pub fn is_found(&self) -> Option<bool> {
        self.reached.map(|(found, _)| found)
    }

    /// Whether the leader has waited for longer than `span` for it to confirm that it has applied the `awaited`
    /// revision.
    pub fn lags(&self, now: Tick, span: Duration) -> bool {
        self.lagging_since.is_some_and(|since| now.since(since) > span)
    }
}

/// One record for each stored executor, with indexes.
#[derive(Debug, Clone, Default)]
pub(super) struct Records {
    by_id: OrdMap<ExecutorId, Arc<ExecutorRecord>>,
    /// The executors that keep oplogs, by the store that they name.
    by_oplog_store: OrdSet<(u64, ExecutorId)>,
    /// The executors that are unfit or refuse a shard.
    restricted: OrdSet<ExecutorId>,
    /// How many executors the leader dials: all but followers.
    dialled: usize,
    /// How many followers have sent no report.
    unreported: usize,
    /// Most executors without moves report the same progress. Their records share this value, to save memory.
    usual_progress: Arc<Progress>,
    /// The executors that have had no tunnel for the reconnect grace.
    pub gone: OrdSet<ExecutorId>,
    /// Which executors the gateways reach. This only chooses among safe moves, so it is not hashed.
    pub reachability: Reachability,
    /// The problems that executors report. No decision depends on them, so they are not hashed.
    pub problems: OrdMap<ExecutorId, ReportedProblems>,
}

/// The indexes are derived from the records, so they are not hashed.
impl Hash for Records {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.by_id.len(), &self.by_id, self.gone.len(), &self.gone).hash(state);
    }
}

impl Records {
    pub fn get(&self, id: ExecutorId) -> Option<&ExecutorRecord> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    pub fn get_mut(&mut self, id: ExecutorId) -> Option<&mut ExecutorRecord> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    /// Keeps the parts of `progress` that are needed later.
    pub fn set_progress(&mut self, id: ExecutorId, progress: Progress) {
        let Some(record) = self.by_id.get_mut(&id).map(Arc::make_mut) else { return };
        record.progress_number = progress.number;
        let progress = Progress { number: 0, loading: Default::default(), totals: Vec::new(), ..progress };
        if *self.usual_progress == progress {
            record.progress = Some(Arc::clone(&self.usual_progress));
        } else if record.progress.as_deref() != Some(&progress) {
            let progress = record.progress.insert(Arc::new(progress));
            if progress.is_at_rest() {
                self.usual_progress = Arc::clone(progress);
            }
        }
    }

    /// All records, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (ExecutorId, &ExecutorRecord)> {
        self.by_id.iter().map(|(id, record)| (*id, record.as_ref()))
    }

    /// The executors that the leader dials, ascending by id. If there are none, this reads no record.
    pub fn dialled(&self) -> impl Iterator<Item = (ExecutorId, &ExecutorRecord)> {
        self.iter().filter(|(_, record)| record.kind == ExecutorKind::Dialled).take(self.dialled)
    }

    pub fn add(&mut self, id: ExecutorId, kind: ExecutorKind) {
        self.by_id.insert(id, Arc::new(ExecutorRecord { kind, ..ExecutorRecord::default() }));
        self.dialled += usize::from(kind == ExecutorKind::Dialled);
        self.unreported += usize::from(kind == ExecutorKind::Follower);
    }

    pub fn remove(&mut self, id: ExecutorId) -> Option<ExecutorRecord> {
        let record = Arc::unwrap_or_clone(self.by_id.remove(&id)?);
        self.by_oplog_store.remove(&(record.condition.oplog_store, id));
        self.restricted.remove(&id);
        self.problems.remove(&id);
        self.dialled -= usize::from(record.kind == ExecutorKind::Dialled);
        self.unreported -= usize::from(record.is_unreported());
        Some(record)
    }

    /// Records an executor's condition. Returns whether it names another oplog store than before.
    pub fn set_condition(&mut self, id: ExecutorId, condition: Condition) -> bool {
        let Some(record) = self.get_mut(id) else { return false };
        let store_before = record.condition.oplog_store;
        let store = condition.oplog_store;
        record.condition = condition;
        if store == store_before {
            return false;
        }

        self.by_oplog_store.remove(&(store_before, id));
        if store != 0 {
            self.by_oplog_store.insert((store, id));
        }
        true
    }

    /// An executor that keeps its oplogs in another store than `store`. Zero stands for no store, and conflicts with
    /// none.
    pub fn with_another_store(&self, store: u64) -> Option<ExecutorId> {
        if store == 0 {
            return None;
        }
        // The index is sorted by store, so if any entry differs, the first or the last one does.
        let ends = [self.by_oplog_store.get_min(), self.by_oplog_store.get_max()];
        ends.into_iter().flatten().find(|(other, _)| *other != store).map(|(_, id)| *id)
    }

    pub fn set_report(&mut self, id: ExecutorId, report: HostReport) {
        let is_clear = report.is_clear();
        let Some(record) = self.get_mut(id) else { return };
        let was_unreported = record.is_unreported();
        record.report = Some(Box::new(report));
        self.unreported -= usize::from(was_unreported);
        if is_clear {
            self.restricted.remove(&id);
        } else {
            self.restricted.insert(id);
        }
    }

    /// The reports of the executors that are unfit or refuse a shard.
    pub fn reports(&self) -> impl Iterator<Item = (ExecutorId, &HostReport)> {
        self.restricted.iter().filter_map(|id| Some((*id, self.get(*id)?.report()?)))
    }

    pub const fn all_reported(&self) -> bool {
        self.unreported == 0
    }
}
