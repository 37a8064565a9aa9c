//! What the leader remembers of each executor. None of it is stored, and a snapshot costs nothing.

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
    /// When it last said anything; `None` until it did under this leadership.
    pub heard_at: Option<Tick>,
    /// Whether it was found at its address, and when that was known last: callers look for it there.
    pub reached: Option<(bool, Tick)>,
    /// Whether its last answer to a push said that it follows another manager: it is going to renew, and follow this one.
    pub follows_soon: bool,
    /// The revision at which its set last changed.
    pub changed: Revision,
    /// The revision that it has to apply for `lagging_since` to move on; 0 while it does not lag.
    pub awaited: Revision,
    /// Since when it has not been seen to have applied `awaited`.
    pub lagging_since: Option<Tick>,
    condition: Condition,
    report: Option<Box<HostReport>>,
    /// Its service and version. `None` until it has registered or renewed with this leader.
    pub program: Option<Box<Program>>,
    /// What it last said of its moves, without `number`, `loading` and `totals`. `None` for a host of an earlier release.
    pub progress: Option<Arc<Progress>>,
    pub progress_number: u64,
    /// Whether its deregistration tells of a stop, and not of a crash.
    pub stopped: Option<bool>,
}

impl ExecutorRecord {
    /// Whether it leaves in order. `None` for an older host, which does not say.
    pub fn stops(&self) -> Option<bool> {
        self.stopped.or(self.progress.as_ref().map(|progress| progress.stopping))
    }

    /// How it said it is doing.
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

    /// Whether it was found at its address when it was last looked for; `None`: nobody has yet.
    pub fn is_found(&self) -> Option<bool> {
        self.reached.map(|(found, _)| found)
    }

    /// Whether it has gone for longer than `span` without being seen to have applied the awaited set.
    pub fn lags(&self, now: Tick, span: Duration) -> bool {
        self.lagging_since.is_some_and(|since| now.since(since) > span)
    }
}

/// One record for each stored executor, with indexes.
#[derive(Debug, Clone, Default)]
pub(super) struct Records {
    by_id: OrdMap<ExecutorId, Arc<ExecutorRecord>>,
    /// Those that keep oplogs, by the store that they name.
    by_oplog_store: OrdSet<(u64, ExecutorId)>,
    /// Those that are unfit or refuse a shard.
    restricted: OrdSet<ExecutorId>,
    /// How many are dialled by managers: all but followers.
    dialled: usize,
    /// The followers that have sent no report.
    unreported: usize,
    /// Most hosts at rest say the same, and share this copy.
    usual_progress: Arc<Progress>,
    /// Those that have had no tunnel for the reconnect grace.
    pub gone: OrdSet<ExecutorId>,
    /// What the gateways say of them. It only chooses among safe moves, so it is not hashed.
    pub reachability: Reachability,
    /// Of those that have any. No decision depends on them, so they are not hashed.
    pub problems: OrdMap<ExecutorId, ReportedProblems>,
}

/// The indexes follow from the records.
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

    /// Ascending by id.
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

    pub fn iter(&self) -> impl Iterator<Item = (ExecutorId, &ExecutorRecord)> {
        self.by_id.iter().map(|(id, record)| (*id, record.as_ref()))
    }

    /// Those that managers dial, ascending. In a cluster of followers it reads no record.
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

    /// Returns whether it names another oplog store than before.
    pub fn set_condition(&mut self, id: ExecutorId, condition: Condition) -> bool {
        let Some(record) = self.get_mut(id) else { return false };
        let (before, store) = (std::mem::replace(&mut record.condition, condition).oplog_store, condition.oplog_store);
        if before != store {
            self.by_oplog_store.remove(&(before, id));
            self.by_oplog_store.extend((store != 0).then_some((store, id)));
        }
        before != store
    }

    /// Somebody who keeps its agents' oplogs elsewhere than in `store`.
    pub fn with_another_store(&self, store: u64) -> Option<ExecutorId> {
        let ends = [self.by_oplog_store.get_min(), self.by_oplog_store.get_max()];
        ends.into_iter().flatten().find(|(other, _)| store != 0 && *other != store).map(|(_, id)| *id)
    }

    pub fn set_report(&mut self, id: ExecutorId, report: HostReport) {
        let is_clear = report.is_clear();
        let Some(record) = self.get_mut(id) else { return };
        let was_unreported = record.is_unreported();
        record.report = Some(Box::new(report));
        self.unreported -= usize::from(was_unreported);
        if is_clear {
            self.restricted.remove(&id)
        } else {
            self.restricted.insert(id)
        };
    }

    /// The reports that restrict placement.
    pub fn reports(&self) -> impl Iterator<Item = (ExecutorId, &HostReport)> {
        self.restricted.iter().filter_map(|id| Some((*id, self.get(*id)?.report()?)))
    }

    pub const fn all_reported(&self) -> bool {
        self.unreported == 0
    }
}
