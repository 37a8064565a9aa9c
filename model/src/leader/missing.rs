//! Executors that vanished without a clean stop, for the report.

use super::{Effect, Leader, Purpose, RequestId};
use crate::command::{Changes, Command};
use crate::error::Refusal;
use crate::ids::{Address, ExecutorName, InvalidValue, Revision};
use crate::state::ClusterState;
use crate::time::Tick;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The most executors that are remembered. The oldest entry makes room.
const LIMIT: usize = 1024;

/// Who was reaped and when, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Missing(Arc<VecDeque<Entry>>);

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
    /// Notes who was reaped by `changes`, and whose name came back or is forgotten. Called before the leader adopts `next`.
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

    /// Refuses a name that no executor is known to have had.
    pub(super) fn forget(&mut self, request: RequestId, name: ExecutorName, in_history: bool, out: &mut Vec<Effect>) {
        if in_history || self.state.named(&name).is_some() || self.missing.iter().any(|(known, ..)| *known == name) {
            return self.commit(Purpose::Answer(request), vec![Command::Forget(name)], out);
        }
        let unknown = InvalidValue::new("name", name, "an executor that has left, as `shard-manager status` names it");
        Self::refuse(request, Refusal::InvalidField(unknown), out);
    }
}
