//! What an executor (a *host*) and the leader tell each other about moves of shards.
//!
//! Owning a shard is not yet serving it: the host must load it first. To shorten that gap, a host may *prepare* a
//! shard, which is to load it read-only while the former owner still serves. These reports let the leader pace its
//! moves.
//!
//! All of it is advice. It grants nothing and is not stored, so it may be lost, duplicated or late.

use crate::ids::ShardId;
use std::collections::{BTreeMap, BTreeSet};

/// What a host says with each registration and renewal. It describes the same instant as the claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Progress {
    /// Rises with each call. The leader ignores a lower one.
    pub number: u64,
    /// The shards that the host does not serve, although it claims them or has lost them only because its lease lapsed.
    /// The value is for how many milliseconds the shard has not been served.
    pub loading: BTreeMap<ShardId, u64>,
    /// Whether its lease has lapsed by its own clock.
    pub lapsed: bool,
    /// Whether its application hangs or has ended, so that it loses its shards without a hand-over.
    pub failed: bool,
    /// With `failed`: the shards that the application was loading just then, if that is known.
    pub interrupted: Option<BTreeSet<ShardId>>,
    /// With `failed`: for how long the application has not worked. 0 if that is unknown.
    pub failed_ms: u64,
    /// Whether it is stopping, and asks to be drained first.
    pub stopping: bool,
    /// Whether it waits for [`Advice::settled`].
    pub awaits_settling: bool,
    /// The shards that it loads ahead of a move.
    pub preparations: Preparations,
    /// The running total of calls and costs for each claimed shard, ascending by shard. Empty if the host measures no
    /// load.
    pub totals: Vec<u64>,
}

impl Progress {
    /// Whether the host has nothing for the planner to act on: it has not failed, is not stopping, does not wait to
    /// settle, and prepares no shard.
    pub(crate) fn is_at_rest(&self) -> bool {
        !self.failed && !self.stopping && !self.awaits_settling && self.preparations.shards.is_empty()
    }
}

/// What a host can prepare, and how far it has come.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Preparations {
    /// How many shards it prepares at a time. 0 if it does not prepare.
    pub slots: u32,
    /// How long the first attempt to prepare a shard may take.
    pub within_ms: u64,
    /// The shards that it was told to prepare.
    pub shards: BTreeMap<ShardId, Preparation>,
}

/// How far a host has come with one shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Preparation {
    /// It is loading.
    Running,
    /// It is prepared, and ready for the hand-over.
    Done,
    /// It failed, for this reason.
    Failed(String),
}

impl Preparation {
    /// A failure whose reason is cut and cleaned to fit a renewal.
    #[must_use]
    pub fn failed(why: &str) -> Self {
        Self::Failed(crate::host_report::valid_reason(why))
    }
}

/// What the leader says with each grant to a host that reports [`Progress`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Advice {
    /// The shards that are coming. The host prepares these and discards all others.
    pub prepare: BTreeSet<ShardId>,
    /// The process has *settled*: the leader has included it in a plan, none of its shards is loading or has failed,
    /// and no further shard is due to move to it.
    pub settled: bool,
    /// The process is stopping, and nobody can take its shards now.
    pub no_taker: bool,
}
