//! A copy of the routing table that applies differences only when it is read.
//!
//! Applying a difference builds a whole new table, and ten may arrive in a second. A process that redirects nobody
//! would do that work for nothing. So differences are merged into one, which waits for the next reader.

use leasehold_model::InvalidValue;
use leasehold_model::membership::Routing;
use leasehold_model::routing::Difference;

/// The most changes of executors, tunnels and gateways that are kept pending. With more, the table is updated without
/// waiting for a reader. Changed routes need no limit, because the shard count bounds them.
const MAX_PENDING: usize = 4096;

pub(crate) struct TableCopy {
    routing: Routing,
    /// All differences since `routing`, merged into one.
    pending: Option<Difference>,
}

impl TableCopy {
    pub(crate) const fn new(routing: Routing) -> Self {
        Self { routing, pending: None }
    }

    /// Merges `next` into the pending differences. Fails if it does not build on the revision received last.
    pub(crate) fn add(&mut self, next: &Difference) -> Result<(), InvalidValue> {
        let sum = match &mut self.pending {
            Some(sum) => {
                sum.append(next)?;
                sum
            }
            None if next.base == self.routing.table.revision => self.pending.insert(next.clone()),
            None => return Err(InvalidValue::new("base_revision", next.base.0, "the revision received last")),
        };

        let changes = sum.owners.len() + sum.tunnels.len() + sum.gateways.len();
        if changes > MAX_PENDING { self.apply() } else { Ok(()) }
    }

    /// The newest table. Pending differences that cannot be applied are dropped. The next [`Self::add`] then fails,
    /// which makes the watch fetch a whole table.
    pub(crate) fn read(&mut self) -> &mut Routing {
        if let Err(error) = self.apply() {
            tracing::warn!(%error, "a routing update does not fit; redirects use the last table");
        }
        &mut self.routing
    }

    fn apply(&mut self) -> Result<(), InvalidValue> {
        if let Some(sum) = self.pending.take() {
            self.routing = sum.apply(&self.routing)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_model::message::{Route, RoutingTable};
    use leasehold_model::routing::ShardRoute;
    use leasehold_model::{ExecutorId, ManagerId, Revision, ShardId};
    use std::sync::Arc;

    fn copy() -> TableCopy {
        let (cluster, manager) = ("test".parse().unwrap(), ManagerId::from_u128(1));
        let table = RoutingTable {
            cluster,
            manager,
            revision: Revision(1),
            owners: Vec::new(),
            routes: vec![Route::Unassigned],
        };
        TableCopy::new(Arc::new(table).into())
    }

    fn after(base: u64) -> Difference {
        Difference {
            parked: None,
            base: Revision(base),
            revision: Revision(base + 1),
            owners: Default::default(),
            routes: Default::default(),
            gateways: Default::default(),
            tunnels: Default::default(),
            reconnect_grace: Default::default(),
            sent_at_ms: 0,
        }
    }

    #[test]
    fn a_reader_sees_every_difference_and_a_gap_is_refused() {
        let mut copy = copy();
        assert!(copy.add(&after(2)).is_err());
        copy.add(&after(1)).unwrap();
        copy.add(&after(2)).unwrap();
        assert!(copy.add(&after(4)).is_err());
        assert_eq!(copy.read().table.revision, Revision(3));
    }

    #[test]
    fn a_difference_that_does_not_fit_keeps_the_table_and_fails_the_next_one() {
        let mut copy = copy();
        let routes = [(ShardId(0), ShardRoute::Releasing(ExecutorId::from_u128(7)))].into();
        copy.add(&Difference { routes, ..after(1) }).unwrap();
        assert_eq!(copy.read().table.revision, Revision(1));
        assert!(copy.add(&after(2)).is_err());
    }

    #[test]
    fn unread_differences_do_not_pile_up() {
        let mut copy = copy();
        let owners = (0..=MAX_PENDING as u128).map(|id| (ExecutorId::from_u128(id), None)).collect();
        copy.add(&Difference { owners, ..after(1) }).unwrap();
        assert!(copy.pending.is_none());
    }
}
