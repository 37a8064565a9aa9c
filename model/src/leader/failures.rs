//! The executors that lost shards without a hand-over. Gateways close their connections to them (F6).

use super::records::Records;
use crate::command::{Cause, Changes};
use crate::ids::{ExecutorId, Revision};
use crate::routing::Failure;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// How many failures are kept for gateways that have to watch anew.
const MAX_KEPT: usize = 4096;

/// The latest failures under this leader, oldest first. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Failures(Arc<VecDeque<Failure>>);

/// No decision depends on them, so the model checker must not tell states apart by them.
impl Hash for Failures {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Failures {
    /// Those that were committed after `revision`.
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

    /// Takes in a commit, while the executors that it removes still have their records.
    pub(super) fn record(&mut self, records: &Records, revision: Revision, changes: &Changes) {
        let progress = |id: ExecutorId| records.get(id)?.progress.as_deref();
        let lost_shards = changes.moves.iter().filter_map(|step| {
            let holder = step.from.state.executor()?;
            let is_gone =
                matches!(step.cause, Cause::Reaped | Cause::Replaced) || records.reachability.is_emptied(holder);
            (is_gone || progress(holder).is_some_and(|it| it.failed)).then_some(holder)
        });
        let crashed = changes.removed.iter().filter(|id| {
            progress(**id).is_some_and(|it| it.failed) || records.get(**id).is_some_and(|it| it.stops() == Some(false))
        });
        for executor in BTreeSet::from_iter(lost_shards.chain(crashed.copied())) {
            self.push(Failure { executor, revision });
        }
    }
}
