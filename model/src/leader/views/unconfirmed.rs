//! Reports the owners that a new leader knows only from the store. Their shards count as served only once they have
//! reported to this leader.

use super::reports::list;
use super::{View, millis};
use crate::ids::ExecutorId;
use crate::report::span;
use crate::status::{ClusterStatus, ExecutorStatus};

impl View {
    pub(super) fn has_reported(&self, id: ExecutorId) -> bool {
        self.records.get(id).is_none_or(|record| record.program.is_some())
    }

    /// Says that `id` has not reported to this leader. `None` until it has had a whole lease in which to do so. The
    /// text follows the executor's name.
    pub(super) fn overdue_report(&self, id: ExecutorId) -> Option<String> {
        if self.has_reported(id) {
            return None;
        }
        let waited = self.now.since(self.guard.open_since()?);
        if waited < self.fleet().lease_length(id) {
            return None;
        }
        Some(format!("has not reported to this leader for {}", span(millis(waited))))
    }

    /// A sentence on the shards of those owners that have not reported, and are not `in_doubt` yet.
    pub(super) fn unconfirmed(&self, status: &ClusterStatus, in_doubt: impl Fn(ExecutorId) -> bool) -> Option<String> {
        let is_awaited = |it: &&ExecutorStatus| it.owned > 0 && !self.has_reported(it.id) && !in_doubt(it.id);
        let owners = Vec::from_iter(status.executors.iter().filter(is_awaited));
        if owners.is_empty() {
            return None;
        }

        let subject = self.subject(owners.iter().map(|it| it.owned as usize).sum());
        let names = list(owners.iter().map(|it| it.name.to_string()), ", ");
        let verb = if owners.len() == 1 { "has" } else { "have" };
        Some(format!("{subject} not confirmed: {names} {verb} not reported to this leader yet"))
    }
}
