//! What the store keeps of a lease that witnesses may extend.

use super::Terms;
use crate::ids::ExecutorId;
use crate::records::Record;
use crate::state::ClusterState;
use crate::time::Ttl;
use serde::{Deserialize, Serialize};

/// The witnesses of one executor's lease. A new leader polls them to end the lease early.
///
/// Without this record, a leader waits for the whole length in the executor's row, which covers all extensions. That is
/// safe too.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WitnessedLease {
    /// All terms that the executor may have received.
    pub terms: Vec<Terms>,
    /// The length of the longest grant that the executor may still hold, without extensions.
    ///
    /// `None` until the executor is known to have received a grant with witnesses.
    pub longest_grant: Option<Ttl>,
}

impl Record for WitnessedLease {
    type Key = ExecutorId;
    const TABLE: &'static str = "witnessed_leases";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl ClusterState {
    /// What is stored about the witnesses of `id`.
    #[must_use]
    pub fn witnessed_lease(&self, id: ExecutorId) -> Option<&WitnessedLease> {
        self.records.witnessed_leases.get(&id)
    }

    /// All terms that `id` may hold.
    pub(crate) fn witness_terms(&self, id: ExecutorId) -> &[Terms] {
        self.witnessed_lease(id).map_or(&[], |lease| &lease.terms)
    }

    /// The longest grant to `id` that may be outstanding, without extensions. `None` if it is not registered.
    pub(crate) fn longest_grant(&self, id: ExecutorId) -> Option<Ttl> {
        let whole = self.executor(id)?.lease_length;
        Some(self.witnessed_lease(id).and_then(|lease| lease.longest_grant).map_or(whole, |grant| grant.min(whole)))
    }
}
