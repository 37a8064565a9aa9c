//! Decides which executor should own which shard, with the least movement.
//!
//! A *taker* is an executor (a *host*) that may keep shards. Each taker has a *share*: its part of the shard count, in
//! proportion to its weight. At rest it owns its share, rounded down or up. A shard without an owner goes to the taker
//! that is furthest below its share. A shard moves only from an executor above its share to one below it, and only in
//! two cases: one of the two differs from its share by a whole shard or more, or the receiver has no shard at all.
//!
//! An executor may be unable to fill its share, because it is silent or refuses shards. The others then even out among
//! themselves. A shard moves if, after the move, its former owner still has at least as many shards per weight as the
//! receiver. With [`By::Load`], load takes the place of counts.
//!
//! A move has a *target*, and lasts until the target serves the shard. Its stages are planned, preparing, releasing and
//! loading. A target's *window* limits how many shards may be out of service on their way to it. The window starts at
//! one shard and grows as moves succeed, so that a broken executor harms few shards.
//!
//! The leader keeps one `Planner`, which reads only what has changed since its last plan. [`plan`] makes a single plan
//! with a new planner.

mod backlogs;
mod homes;
mod load;
mod loading;
mod planner;
mod preview;
mod queue;
mod shares;

pub(crate) use loading::{Arrival, Loading};
pub(crate) use planner::{Input, Placement, Planner, Rules, Snapshot};
pub use preview::{Evenness, PlannedMoves, Preview, Question};

use crate::health::{Bar, Objection};
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, Revision, ShardId};
use crate::progress::Progress;
use crate::state::ClusterState;
use crate::time::Tick;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// What placement evens out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum By {
    /// The number of shards.
    #[default]
    Count,
    /// The calls and costs that hosts report.
    Load,
}

impl By {
    /// Its word in the configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Load => "load",
        }
    }
}

impl std::str::FromStr for By {
    type Err = crate::ids::InvalidValue;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = [Self::Count, Self::Load].into_iter().find(|by| by.as_str() == text);
        found.ok_or_else(|| Self::Err::new("by", text, "count or load"))
    }
}

/// `rebalance.by` and `rebalance.load_warning`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Settings {
    /// What is evened out.
    pub by: By,
    /// `status` reports a shard that loads for longer than this. `None` means the length of a lease.
    pub load_warning: Option<Duration>,
}

/// Why a shard that has an owner moves, from the most urgent down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// An operator has moved it.
    Moved,
    /// An operator has pinned it elsewhere.
    Pinned,
    /// Its owner is leaving.
    Drain,
    /// It waits to load at a busy host.
    Waiting,
    /// Its former owner has returned.
    Home,
    /// The move evens out the counts of shards.
    Count,
    /// The move evens out load.
    Load,
    /// It joins other shards of its partition.
    Grouping,
}

impl Reason {
    /// The cause that the history and a preview give.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Moved => "moved",
            Self::Pinned => "pinned",
            Self::Drain => "drained",
            Self::Waiting => "waited to load",
            Self::Home => "returned",
            Self::Count => "rebalanced",
            Self::Load => "rebalanced for load",
            Self::Grouping => "grouped by partition",
        }
    }

    /// Whether such a move is mere balancing, which an operator's pause stops.
    const fn is_balancing(self) -> bool {
        matches!(self, Self::Home | Self::Count | Self::Load | Self::Grouping)
    }
}

/// The changes of ownership that placement wants. Each is checked against the state again when it is carried out.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Plan {
    /// The revision of the state it was made from.
    pub revision: Revision,
    /// Shards to take out of their owners' sets, as the first commit of a hand-over. Ascending by shard.
    pub releases: Vec<(ShardId, ExecutorId)>,
    /// Unassigned shards to give to new owners, ascending by shard.
    pub grants: Vec<(ShardId, ExecutorId)>,
}

impl Plan {
    /// Whether nothing is to be done.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.releases.is_empty() && self.grants.is_empty()
    }
}

/// What a planner must know about executors beyond the stored state.
pub(crate) trait Hosts {
    /// The strongest reason against giving the executor shards, judging by its lease, its reports and its reachability.
    /// [`crate::health`] adds the other objections.
    fn objection(&self, id: ExecutorId) -> Option<Objection>;

    /// When the leader last heard from the executor, if that is known.
    fn heard_at(&self, _: ExecutorId) -> Option<Tick> {
        None
    }

    /// What the executor has reported that it cannot serve.
    fn report(&self, id: ExecutorId) -> Option<&HostReport>;

    /// The executor's last report of its moves, without `loading` and `totals`. `None` for a host of an earlier
    /// release.
    fn progress(&self, id: ExecutorId) -> Option<&Progress>;

    /// Whether the executor must give up its shards, for example because nobody can reach it. It loses them only if
    /// another executor can take them.
    fn is_gone(&self, id: ExecutorId) -> bool {
        self.objection(id).is_some_and(|it| it.bar() == Bar::Keeping)
    }

    /// Whether every executor has reported to this leader. Until then the shares are unknown, and are no reason to move
    /// a shard.
    fn all_reported(&self) -> bool;
}

/// What limits a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// How many shards this plan may release. Shards that are already being released count against the limit.
    pub max_moves: u32,
    /// Executors that are given nothing now, because they are unreachable, lagging or unheard. Each keeps its shards up
    /// to its share. What it has beyond that goes to others that are below their shares.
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
    fn objection(&self, id: ExecutorId) -> Option<Objection> {
        if self.keep_only.contains(&id) { Some(Objection::Silent) } else { None }
    }

    fn report(&self, _: ExecutorId) -> Option<&HostReport> {
        None
    }

    fn progress(&self, _: ExecutorId) -> Option<&Progress> {
        None
    }

    fn all_reported(&self) -> bool {
        true
    }
}

/// Plans for `state`, as if no host were unfit or refused a shard. Deterministic.
///
/// Executors that are leaving (see [`crate::state::Executor::takes_shards`]) give up all their shards, but only if
/// another executor can take them. All unassigned shards are granted at once. A shard whose epochs are exhausted is
/// neither granted nor released, because it could never have another owner.
#[must_use]
pub fn plan(state: &ClusterState, limits: &Limits) -> Plan {
    let rules = Rules { max_moves: limits.max_moves, ..Rules::default() };
    Planner::new(state, rules).plan(&Input { state, hosts: limits, now: Tick::ZERO, now_ms: 0 }).plan
}
