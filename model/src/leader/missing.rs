//! Remembers the executors that have vanished without a clean stop, so that `status` can report them.
//!
//! An executor is *missing* from when its lease ends, until its name registers again or an operator forgets it.

use super::{Effect, Leader, Purpose, RequestId};
use crate::command::{Changes, Command};
use crate::error::Refusal;
use crate::ids::{Address, ExecutorName, InvalidValue, Revision};
use crate::state::ClusterState;
use crate::time::Tick;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// How many missing executors are remembered. Beyond that, the oldest are dropped.
const LIMIT: usize = 1024;

/// The missing executors, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Missing(Arc<VecDeque<Entry>>);

/// An executor's name and address, and the revision and the time at which it was removed.
type Entry = (ExecutorName, Address, Revision, Tick);

impl Missing {
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter()
    }
}

/// No decision depends on the list, so the model checker need not tell states apart by it.
impl Hash for Missing {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Leader {
    /// Updates the list from a commit. Must be called before the leader moves to the state `next`.
    pub(super) fn track_missing(&mut self, now: Tick, next: &ClusterState, changes: &Changes) {
        if changes.executors.is_empty()
            && changes.removed.is_empty()
            && next.records.forgotten == self.state.records.forgotten
        {
            return;
        }

        let missing = Arc::make_mut(&mut self.missing.0);
        let back: BTreeSet<_> = changes.executors.values().filter(|row| !row.superseded).map(|row| &row.name).collect();
        missing.retain(|(name, ..)| !back.contains(name));

        let reaped = changes.removed.iter().filter(|id| self.leases.is_reaping(**id));
        for row in reaped.filter_map(|id| self.state.executor(*id)).take(LIMIT) {
            if !row.superseded && next.named(&row.name).is_none() {
                missing.push_back((row.name.clone(), row.address.clone(), next.revision, now));
            }
        }

        missing.retain(|(name, _, left, _)| !next.is_forgotten(name, *left));
        missing.drain(..missing.len().saturating_sub(LIMIT));
    }

    /// Stores an operator's statement that `name` has left on purpose. Refuses a name that no executor is known to have
    /// had.
    pub(super) fn forget(&mut self, request: RequestId, name: ExecutorName, in_history: bool, out: &mut Vec<Effect>) {
        if in_history || self.state.named(&name).is_some() || self.missing.iter().any(|(known, ..)| *known == name) {
            return self.commit(Purpose::Answer(request), vec![Command::Forget(name)], out);
        }
        let unknown = InvalidValue::new("name", name, "an executor that has left, as `shard-manager status` names it");
        Self::refuse(request, Refusal::InvalidField(unknown), out);
    }
}
