//! The manager's actors.
//!
//! A *leadership* is three kinds of actor: the `Leader` decides, by `leasehold_model::leader`; `Persistence` writes to
//! the store; and one `ExecutorSession` for each executor pushes its shards to it.
//!
//! A manager that runs alone calls [`start`], which takes over a store and starts a leadership on the current `LocalSet`.
//! Its servers use the [`ManagerHandle`]. In distributed mode, an [`Election`] starts a leadership each time that its
//! process is elected, and the servers use the [`ManagerFront`].

mod current_leader;
mod election;
mod election_metrics;
mod executor_session;
mod followers;
mod front;
mod gate;
mod handle;
mod history;
mod leader;
mod leader_gauge;
mod leadership;
mod live_managers;
mod member_metrics;
mod members;
mod metrics;
mod move_log;
mod not_served;
mod peers;
mod persistence;
mod problem_metrics;
mod quota_metrics;
mod registration_queue;
mod renewal_queue;
mod routing_feed;
mod stage;
mod table_keeper;
mod timelines;
mod witness;

pub use election::{Election, ElectionEnd, ElectionParts, NewElection, StopElection, elect_on_own_thread};
pub use election_metrics::ElectionMetrics;
pub use executor_session::ExecutorSession;
pub use front::{HostingUnit, LeaderStatus, Leadership, ManagerFront};
pub use gate::Gate;
pub use handle::{ExecutorLinks, ManagerHandle};
pub use history::SharedHistory;
pub use leader::{Leader, LeadershipEnd, Stop};
pub use leadership::start;
pub use metrics::ManagerMetrics;
pub use peers::Peers;
pub use persistence::Persistence;
pub use stage::Stage;
pub use table_keeper::{KeptTable, TableKeeper};
pub use timelines::Timelines;
pub use witness::Witness;

use crate::clock::SharedClock;
use leasehold_model::leader as core;
use leasehold_model::quota::Definitions;
use leasehold_model::{ClusterName, ShardCount};
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What an operator can set of a manager.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The cluster served.
    pub cluster: ClusterName,
    /// The number of shards. It must equal the store's, unless the store is empty.
    pub shard_count: ShardCount,
    /// The settings of the leader's core.
    pub leader: core::Settings,
    /// The quotas of the configuration. A leader applies only the definitions that have changed since a leader last
    /// applied them.
    pub quotas: Definitions,
    /// The deadline of a push's attempt.
    pub push_deadline: Duration,
    /// How long one write or one confirmation may take, including its retries and look-ups. After that, the leadership
    /// ends.
    pub store_patience: Duration,
}

/// The capacity of the `Leader`'s mailbox, and of its queue of renewals.
pub const LEADER_MAILBOX: usize = 65_536;

/// A started manager that runs alone.
pub struct Running {
    /// The handle through which servers reach the leader.
    pub handle: ManagerHandle,
    /// Becomes `Some` when the manager leads no more, with the reason. A leadership that is replaced does not count.
    pub ended: watch::Receiver<Option<LeadershipEnd>>,
}

/// What the actors of a leadership need from their process.
#[derive(Clone)]
pub struct ManagerContext {
    /// How executors are reached.
    pub links: Arc<dyn ExecutorLinks>,
    /// How witnesses are reached. `None` for a manager that runs alone.
    pub witnesses: Option<Arc<dyn Witnesses>>,
    /// The process's memory of timelines. `None` without an election on PostgreSQL, or without a demotion time.
    pub timelines: Option<Arc<Timelines>>,
    /// Set if the store may be a copy of another cluster's. Stored executors that this table lacks are not dialled until
    /// they have contacted this leader.
    pub proven: Option<KeptTable>,
    /// The clock on which leases are granted.
    pub clock: SharedClock,
    /// The manager's metrics.
    pub metrics: ManagerMetrics,
}
