//! Lists the executors that have crashed, or have lost shards without a hand-over.
//!
//! Such an executor may never answer the requests that are open to it. Gateways get this list with the routing table,
//! and close their connections to the executors in it.

use super::records::Records;
use crate::command::{Cause, Changes};
use crate::ids::{ExecutorId, Revision};
use crate::routing::Failure;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// How many failures are kept, for gateways that reconnect and have missed some.
const MAX_KEPT: usize = 4096;

/// The latest failures under this leader, oldest first. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Failures(Arc<VecDeque<Failure>>);

/// Hashes nothing. No decision depends on the failures, so the model checker must not tell states apart by them.
impl Hash for Failures {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Failures {
    /// The failures that were committed after `revision`.
    #[must_use]
    pub fn since(&self, revision: Revision) -> Vec<Failure> {
        self.0.range(self.0.partition_point(|it| it.revision <= revision)..).copied().collect()
    }

    fn push(&mut self, failure: Failure) {
        let kept = Arc::make_mut(&mut self.0);
        if kept.len() == MAX_KEPT {
            kept.pop_front();
        }
        kept.push_back(failure);
    }

    /// Adds the failures in a commit. `records` must still have the executors that the commit removes.
    pub(super) fn record(&mut self, records: &Records, revision: Revision, changes: &Changes) {
        let reports_failure =
            |id: ExecutorId| records.get(id).and_then(|it| it.progress.as_deref()).is_some_and(|it| it.failed);
        let mut failed = BTreeSet::new();

        for step in changes.moves.iter() {
            let Some(id) = step.from.state.executor() else { continue };
            let is_gone = matches!(step.cause, Cause::Reaped | Cause::Replaced) || records.reachability.is_emptied(id);
            if is_gone || reports_failure(id) {
                failed.insert(id);
            }
        }
        for id in changes.removed.iter() {
            let has_crashed = records.get(*id).is_some_and(|it| it.stops() == Some(false));
            if has_crashed || reports_failure(*id) {
                failed.insert(*id);
            }
        }

        for executor in failed {
            self.push(Failure { executor, revision });
        }
    }
}
