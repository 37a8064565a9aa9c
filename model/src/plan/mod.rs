//! Who should own what, with the least movement.
//!
//! Each executor that takes shards has a *share*: the shard count in proportion to its weight. At rest it owns its share,
//! rounded down or up. A shard without an owner goes to whoever is furthest below its share. A shard moves only from an
//! executor above its share to one below it, and only if one of the two is off by a whole shard or would have none.
//!
//! An executor may be unable to fill its share, because it is silent or refuses shards. The others then even out among
//! themselves: a shard moves if its owner is left with at least as much for its weight as the receiver then has.
//!
//! A move has a target, and lasts until the target serves: planned, preparing, releasing, loading. Each target has a window
//! that starts at one shard. With [`By::Load`], load takes the place of counts.
//!
//! The leader keeps one `Planner`, whose cost follows what has changed. [`plan`] asks a new one once.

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
#[non_exhaustive]
pub struct Settings {
    /// What is evened out.
    pub by: By,
    /// A shard that loads for longer is a problem. `None`: one lease.
    pub load_warning: Option<Duration>,
}

/// Why a shard that has an owner moves, from the most urgent down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Moved,
    Pinned,
    Drain,
    /// It waits to load at a busy host.
    Waiting,
    Home,
    Count,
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

    /// Whether the pause stops it.
    const fn is_balancing(self) -> bool {
        matches!(self, Self::Home | Self::Count | Self::Load | Self::Grouping)
    }
}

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
    /// The strongest objection that follows from how it is heard and reached. Only [`crate::health`] has the whole answer.
    fn objection(&self, id: ExecutorId) -> Option<Objection>;

    /// When it last said anything, if that is known.
    fn heard_at(&self, _: ExecutorId) -> Option<Tick> {
        None
    }

    /// What it has said that it cannot serve (E4).
    fn report(&self, id: ExecutorId) -> Option<&HostReport>;

    /// What it last said of its moves, without `loading` and `totals`. `None` for a host of an earlier release.
    fn progress(&self, id: ExecutorId) -> Option<&Progress>;

    /// Whether nobody can reach it. It gives up everything while another can take it.
    fn is_gone(&self, id: ExecutorId) -> bool {
        self.objection(id).is_some_and(|it| it.bar() == Bar::Keeping)
    }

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
    fn objection(&self, id: ExecutorId) -> Option<Objection> {
        self.keep_only.contains(&id).then_some(Objection::Silent)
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
/// Executors that leave ([`crate::state::Executor::takes_shards`]) give up everything, but only while somebody can take it.
/// Unassigned shards all go out at once (R28). A shard whose epochs are exhausted is neither given away nor taken: nobody
/// could own it after.
#[must_use]
pub fn plan(state: &ClusterState, limits: &Limits) -> Plan {
    let rules = Rules { max_moves: limits.max_moves, ..Rules::default() };
    Planner::new(state, rules).plan(&Input { state, hosts: limits, now: Tick::ZERO, now_ms: 0 }).plan
}
