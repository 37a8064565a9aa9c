//! Executors that vanished without a clean stop, for the report.

use super::Leader;
use super::view::millis;
use crate::command::Changes;
use crate::history::History;
use crate::ids::{Address, ExecutorName, Revision};
use crate::report::{ClusterReport, MISSING_REPORTED_FOR, MissingExecutor};
use crate::state::ClusterState;
use crate::time::Tick;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// The most executors that are remembered. The oldest entry makes room.
const LIMIT: usize = 1024;

/// Who was reaped and when, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Missing(VecDeque<(ExecutorName, Address, Revision, Tick)>);

/// No decision depends on the list, so the model checker need not tell states apart by it.
impl Hash for Missing {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Leader {
    /// Notes who was reaped by `changes`, and whose name came back or is forgotten. Called before the leader adopts `next`.
    pub(super) fn track_missing(&mut self, now: Tick, next: &ClusterState, changes: &Changes) {
        let missing = &mut self.missing.0;
        missing.retain(|(name, ..)| !changes.executors.values().any(|row| row.name == *name && !row.superseded));
        let reaped = changes.removed.iter().filter(|id| self.standings.get(id).is_some_and(|it| it.reaping));
        for row in reaped.filter_map(|id| self.state.executor(*id)).take(LIMIT) {
            if !row.superseded && next.named(&row.name).is_none() {
                missing.push_back((row.name.clone(), row.address.clone(), next.revision, now));
            }
        }
        missing.retain(|(name, _, left, _)| !next.is_forgotten(name, *left));
        missing.drain(..missing.len().saturating_sub(LIMIT));
    }

    /// Whether an executor has this name, or is known to have had it.
    #[must_use]
    pub fn knows(&self, name: &ExecutorName, history: &History) -> bool {
        self.state.named(name).is_some()
            || self.missing.0.iter().any(|(missing, ..)| missing == name)
            || history.entries().any(|entry| entry.left.contains(name))
    }

    /// The status at `now`, with the oplog store, the programs and the missing executors.
    #[must_use]
    pub fn report(&self, now: Tick) -> ClusterReport {
        let mut report = ClusterReport::from(self.status(now));
        report.oplog_store = self.state.oplog_store().cloned();
        for (name, address, _, at) in self.missing.0.iter().filter(|(.., at)| now.since(*at) < MISSING_REPORTED_FOR) {
            let ago = now.since(*at);
            report.status.troubles.push(format!(
                "{name} ({address}) left without a clean stop: its lease lapsed {} s ago; start it again, check its network, or run `shard-manager forget {name}`",
                ago.as_secs()
            ));
            let missing = MissingExecutor { name: name.clone(), address: address.clone(), missing_ms: millis(ago) };
            report.missing_executors.push(missing);
        }
        self.report_programs(&mut report);
        report
    }
}
