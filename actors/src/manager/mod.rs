//! The manager's actors, and how they stand together.
//!
//! `Leader` decides (by `leasehold_model::leader`), `Persistence` writes, one `ExecutorSession` per executor
//! pushes. [`start`] takes over a store and starts all of them on the current `LocalSet`; [`ManagerHandle`] is
//! what the network side talks to. Where managers are several, [`Election`] does that each time that its process is elected, and
//! [`ManagerFront`] is what the network side talks to.

mod compat;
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
mod older_managers;
mod peers;
mod persistence;
mod problem_metrics;
mod quota_metrics;
mod registration_queue;
mod renewal_queue;
mod routing_feed;
mod stage;
mod table_keeper;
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
pub use witness::Witness;

/// Another name for [`LeaderStatus`], kept for compatibility.
pub use LeaderStatus as Standing;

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
    /// How many shards; must be what the store has, if it has any.
    pub shard_count: ShardCount,
    /// The leader's own.
    pub leader: core::Settings,
    /// The quotas of the configuration. A leader applies those that changed since they were last applied.
    pub quotas: Definitions,
    /// The deadline of a push's attempt.
    pub push_deadline: Duration,
    /// The most a store may take for one write or one confirmation, retries and look-ups included, before the leadership ends.
    pub store_patience: Duration,
}

/// The capacity of the `Leader`'s mailbox, and of its queue of renewals.
pub const LEADER_MAILBOX: usize = 65_536;

/// Everything of a manager that runs alone that others may use.
pub struct Running {
    /// The network side's way in.
    pub handle: ManagerHandle,
    /// Becomes `Some` when the manager leads no more, with the reason. A leadership that is replaced does not count.
    pub ended: watch::Receiver<Option<LeadershipEnd>>,
}

/// What surrounds the actors.
#[derive(Clone)]
pub struct ManagerContext {
    /// How executors are reached.
    pub links: Arc<dyn ExecutorLinks>,
    /// How witnesses are reached. `None` for a manager that runs alone.
    pub witnesses: Option<Arc<dyn Witnesses>>,
    /// Set if the store may be a copy of another cluster's. Of its executors, only those in this table are taken on trust.
    pub proven: Option<KeptTable>,
    /// The granter's clock.
    pub clock: SharedClock,
    /// Counters.
    pub metrics: ManagerMetrics,
}
