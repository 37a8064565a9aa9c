//! What `status` and `explain` say about leases that witnesses may extend, and about a failover of PostgreSQL.

use super::{View, millis};
use crate::ids::{ExecutorId, ShardId};
use crate::leader::reconciliation::obstacle;
use crate::report::span;

impl View {
    /// The milliseconds until the grants to `id` end.
    pub(super) fn lease_remaining_ms(&self, id: ExecutorId) -> u64 {
        self.leases.get(id).map_or(0, |lease| millis(lease.deadline().since(self.now)))
    }

    /// Why `id` keeps its shards although its grants have ended. The text follows its name.
    pub(super) fn extension(&self, id: ExecutorId) -> Option<String> {
        let lease = self.leases.get(id).filter(|lease| lease.deadline() <= self.now && !lease.has_ended(self.now))?;
        let left = span(millis(lease.latest_end().since(self.now)));
        Some(if lease.is_riding_through(self.now) {
            format!("has no grant from the leader, and is riding through on witnesses for {left} at most")
        } else {
            format!(
                "is silent, and keeps its shards until a majority of the witnesses confirms that, for {left} at most"
            )
        })
    }

    /// Why nothing moves, after a failover of PostgreSQL.
    pub(super) fn reconciling(&self) -> Option<String> {
        self.obstacle().or_else(|| Some(self.reconciliation.as_ref()?.describe(self.now)))
    }

    /// Why nothing is granted, if the store's timeline is the reason. The leader takes no renewals during that time.
    pub(super) fn obstacle(&self) -> Option<String> {
        obstacle(&self.guard, self.reconciliation.as_ref(), self.now)
    }

    /// The shards that have an owner, but are not served until the leader has dealt with a failover of PostgreSQL.
    pub(super) fn withheld(&self) -> impl Iterator<Item = ShardId> {
        self.reconciliation.iter().flat_map(|it| it.withheld(&self.state)).map(|(shard, _)| shard)
    }
}
