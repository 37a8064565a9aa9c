//! Who should own what, with the least movement.
//!
//! Each executor that takes shards has a *share*: the shard count in proportion to its weight. At rest it owns its share,
//! rounded down or up. A shard without an owner goes to whoever is furthest below its share. A shard moves only from an
//! executor above its share to one below it, and only if one of the two is off by a whole shard or would have none.
//!
//! An executor may be unable to fill its share, because it is silent or refuses shards. The others then even out among
//! themselves: a shard moves if its owner is left with at least as much for its weight as the receiver then has.
//!
//! The leader keeps one `Planner`, whose cost follows what has changed. [`plan`] asks a new one once.

mod planner;
mod shares;

pub(crate) use planner::{Placement, Planner};

use crate::host_report::HostReport;
use crate::ids::{ExecutorId, Revision, ShardId};
use crate::state::ClusterState;
use std::collections::BTreeSet;

/// What placement wants done. Data: printable, comparable, and checked again against the state when it is carried out.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Plan {
    /// The revision of the state it was made from.
    pub revision: Revision,
    /// Shards to take out of an owner's set (R25, first commit), ascending by shard.
    pub releases: Vec<(ShardId, ExecutorId)>,
    /// Unassigned shards to give away (R28), ascending by shard.
    pub grants: Vec<(ShardId, ExecutorId)>,
}

impl Plan {
    /// Whether nothing is to be done.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.releases.is_empty() && self.grants.is_empty()
    }
}

/// What a planner must know of executors that is not stored.
pub(crate) trait Hosts {
    /// Whether it may be given shards now. One that may not keeps what it has, up to its share.
    fn may_gain(&self, id: ExecutorId) -> bool;

    /// What it has said that it cannot serve (E4).
    fn report(&self, id: ExecutorId) -> Option<&HostReport>;

    /// Whether nobody can reach it. It gives up everything while another can take it.
    fn is_gone(&self, id: ExecutorId) -> bool;

    /// Whether every report is known. Until then nobody knows who has a share, so shares are no reason to move a shard (L2).
    fn all_reported(&self) -> bool;
}

/// What limits a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// How many shards may be released by this plan (R28); shards already being released count against it.
    pub max_moves: u32,
    /// Executors that may keep what they have but are given nothing now: unreachable, lagging or unheard. The others share the rest,
    /// and take what is above the share of these as far as they lack theirs.
    pub keep_only: BTreeSet<ExecutorId>,
}

impl Limits {
    /// No limit at all.
    #[must_use]
    pub const fn none() -> Self {
        Self { max_moves: u32::MAX, keep_only: BTreeSet::new() }
    }
}

impl Hosts for Limits {
    fn may_gain(&self, id: ExecutorId) -> bool {
        !self.keep_only.contains(&id)
    }

    fn report(&self, _: ExecutorId) -> Option<&HostReport> {
        None
    }

    fn is_gone(&self, _: ExecutorId) -> bool {
        false
    }

    fn all_reported(&self) -> bool {
        true
    }
}

/// Plans for `state`, as if no host were unfit or refused a shard. Deterministic.
///
/// Executors that leave ([`crate::state::Executor::takes_shards`]) give up everything, but only while somebody can take it.
/// Unassigned shards all go out at once (R28). A shard whose epochs are exhausted is neither given away nor taken: nobody
/// could own it after.
#[must_use]
pub fn plan(state: &ClusterState, limits: &Limits) -> Plan {
    Planner::new(state).plan(state, limits, limits.max_moves).plan
}
