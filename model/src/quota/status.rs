//! What operators see of a resource. Use and waiting are as each executor reported them last.

use super::{Definition, ReservationId, ResourceName};
use crate::ids::{ExecutorId, ExecutorName};
use serde::Serialize;

/// The most reservations that the status of one resource lists.
pub const MAX_LISTED_RESERVATIONS: usize = 100;

/// One resource. For a rate, amounts are tokens of its burst.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ResourceStatus {
    /// Its name.
    pub name: ResourceName,
    /// Its limit.
    pub definition: Definition,
    /// Whether an operator removed it.
    pub removed: bool,
    /// What the leader can hand out now.
    pub free: u64,
    /// What executors and callers hold, idle or in use. Lingering slots are included.
    pub held: u64,
    /// What open reservations use of `held`.
    pub in_use: u64,
    /// What callers over HTTP hold of `in_use`.
    pub reserved: u64,
    /// Capacity that is known to be spent in this period.
    pub spent: u64,
    /// Capacity that lapsed executors may have spent. An operator can credit it.
    pub written_off: u64,
    /// By how much the held, spent and written-off units together exceed the limit. For a rate this includes what was
    /// used above reservations.
    pub deficit: u64,
    /// The sum of the reservations that wait.
    pub waiting: u64,
    /// Milliseconds until a renewing capacity is full again.
    pub renews_in_ms: Option<u64>,
    /// Who holds or waits, by name. Empty in a list of all resources.
    pub holders: Vec<HolderStatus>,
    /// The open reservations of callers that expire next. Empty in a list of all resources.
    pub reservations: Vec<ReservationStatus>,
}

/// One open reservation of a caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReservationStatus {
    /// Its id.
    pub id: ReservationId,
    /// What it holds.
    pub amount: u64,
    /// Milliseconds until it expires.
    pub ttl_ms: u64,
}

/// One executor's part of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HolderStatus {
    /// The executor's id.
    pub executor: ExecutorId,
    /// Its name.
    pub name: ExecutorName,
    /// What it holds, idle or in use.
    pub held: u64,
    /// What its open reservations use.
    pub in_use: u64,
    /// The capacity that it has spent.
    pub spent: u64,
    /// Its share of a rate, in billionths of a unit per second.
    pub rate_nanos: u64,
    /// The sum of its reservations that wait.
    pub waiting: u64,
    /// For how long the first of them has waited.
    pub waited_ms: u64,
    /// Set if the executor is gone: milliseconds until its slots are free.
    pub lingers_ms: Option<u64>,
}

impl HolderStatus {
    pub(super) const fn empty(executor: ExecutorId, name: ExecutorName) -> Self {
        Self { executor, name, held: 0, in_use: 0, spent: 0, rate_nanos: 0, waiting: 0, waited_ms: 0, lingers_ms: None }
    }
}
