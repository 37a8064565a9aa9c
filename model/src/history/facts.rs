//! What the history is told besides the changes of a commit.

use crate::ids::{ExecutorId, ShardId};
use crate::steering::Request;
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// What only the leader knows of an executor that is about to lose shards.
#[derive(Debug, Clone, Default)]
pub struct LastWord {
    /// When it was last heard.
    pub heard_at: Option<Tick>,
    /// When its lease lapsed by its own clock, if it has served nothing since.
    pub lapsed_at: Option<Tick>,
    /// When its application stopped working, if it has.
    pub failed_at: Option<Tick>,
    /// Whether it has said that it stops. `None` until it has sent its progress.
    pub stopping: Option<bool>,
    /// Why it is unfit, if it is.
    pub unfit: Option<String>,
    /// The shards that it has refused.
    pub refused: BTreeSet<ShardId>,
    /// Why a plan takes each shard from it.
    pub motives: BTreeMap<ShardId, Motive>,
}

/// Why a plan moves a shard that is served.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Motive {
    /// `None` for a drain, whose cause follows from the owner.
    pub cause: Option<&'static str>,
    /// The operator who asked, with the reason given.
    pub asked_by: Option<String>,
    /// Preparing took too long, and the move went on without it.
    pub cold: bool,
}

/// A time in which an executor served none of these shards, although it kept their epochs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lapse {
    /// The executor whose lease lapsed.
    pub executor: ExecutorId,
    /// Its shards, ascending.
    pub shards: Vec<ShardId>,
    /// When its lease lapsed.
    pub since: Tick,
    /// When it served again.
    pub until: Tick,
}

/// Something for the history that is no change of ownership.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Remark {
    /// An operator's request.
    Request(Request),
    /// Shards were not served for a time.
    Lapse(Lapse),
}
