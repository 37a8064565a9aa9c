//! The routing table of a committed state.

use crate::error::Refusal;
use crate::ids::{ExecutorId, ManagerId};
use crate::leader::{Failures, Leader};
use crate::message::{Owner, Route, RoutingTable};
use crate::state::{ClusterState, ShardState};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A committed state as published to readers.
///
/// Its routing table is built on demand, and shared for as long as anybody uses it. Keeping it longer would cost as
/// much memory as a second copy of the state.
#[derive(Debug)]
pub struct Published {
    /// The manager process that leads.
    pub manager: ManagerId,
    /// The committed state.
    pub state: Arc<ClusterState>,
    /// The latest failures up to that state.
    pub failures: Failures,
    /// Why gateways must not follow this leader: its state may be older than the tables that they have.
    pub refusal: Option<Refusal>,
    /// Whether the state is known to be older than those tables. Then nobody gets its table.
    pub is_outranked: bool,
    /// Whether nobody gets its table because it may name members of another cluster.
    pub is_withheld: bool,
    table: Mutex<Weak<RoutingTable>>,
}

impl Leader {
    /// What this leader publishes of `state`.
    #[must_use]
    pub fn published(&self, state: Arc<ClusterState>) -> Published {
        Published {
            refusal: self.timeline_refusal(),
            is_outranked: self.guard.is_outranked(),
            ..Published::new(self.manager(), state, self.failures().clone())
        }
    }
}

impl Published {
    /// Publishes `state` in the name of `manager`.
    #[must_use]
    pub const fn new(manager: ManagerId, state: Arc<ClusterState>, failures: Failures) -> Self {
        Self {
            manager,
            state,
            failures,
            refusal: None,
            is_outranked: false,
            is_withheld: false,
            table: Mutex::new(Weak::new()),
        }
    }

    /// The routing table of this state.
    pub fn table(&self) -> Arc<RoutingTable> {
        // The lock is held while the table is built, so that it is built only once. A panic leaves the old value
        // intact.
        let mut shared = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(table) = shared.upgrade() {
            return table;
        }

        let table = Arc::new(routing_table(&self.state, self.manager));
        *shared = Arc::downgrade(&table);
        table
    }
}

/// The committed owners of all shards.
#[must_use]
pub fn routing_table(state: &ClusterState, manager: ManagerId) -> RoutingTable {
    let mut owners: Vec<Owner> = Vec::with_capacity(state.executors().len());
    owners.extend(state.executors().filter_map(|(id, _)| state.owner(id)));

    let index = |id: ExecutorId| {
        let at = owners.binary_search_by_key(&id, |owner| owner.executor).expect("a shard's executor is registered");
        u32::try_from(at).expect("fewer executors than u32")
    };
    let route = |row: &crate::state::Shard| match row.state {
        ShardState::Unassigned => Route::Unassigned,
        ShardState::Owned(owner) => Route::Owned(index(owner), row.epoch),
        ShardState::Releasing { from, .. } => Route::Releasing(index(from)),
    };

    let mut routes = Vec::with_capacity(state.shard_count.get() as usize);
    routes.extend(state.shards().map(|(_, row)| route(row)));
    RoutingTable { cluster: state.cluster.clone(), manager, revision: state.revision, owners, routes }
}
