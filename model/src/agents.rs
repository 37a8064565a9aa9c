//! Requests about agents other than calls, and their answers: deleting an agent, and listing agents page by page.

use crate::ids::{AgentId, ExecutorName, ShardEpoch, ShardId};

/// The answer to `Delete`: the agent is gone, by this request or by an earlier one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionAnswer {
    /// The agent's shard.
    pub shard: ShardId,
    /// The epoch under which it was deleted.
    pub epoch: ShardEpoch,
    /// Name of the executor that did it.
    pub executor: ExecutorName,
}

/// The most agents in one page of a list.
pub const MAX_PAGE: u32 = 1000;

/// Asks for the agents of several shards in one call (`ListAgents`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardsQuery {
    /// At least one, ascending.
    pub shards: Vec<ShardId>,
    /// In the first shard, only ids after this one.
    pub after: Option<AgentId>,
    /// How many agents at most: 1 to [`MAX_PAGE`].
    pub limit: u32,
}

/// The answer to a [`ShardsQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardsPage {
    /// By ascending shard, then id.
    pub agents: Vec<(ShardId, ListedAgent)>,
    /// How many of the query's shards, from the first on, have no further agents.
    pub finished: u32,
}

/// One agent of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedAgent {
    /// The agent's id.
    pub agent: AgentId,
    /// The agent's status.
    pub standing: AgentStanding,
}

/// An agent's status at the owner of its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentStanding {
    /// In memory, at work.
    Working,
    /// In memory, with nothing to do.
    Idle,
    /// Marked as running in storage and not in memory: it is yet to be recovered, or this executor does not know its
    /// type.
    Unloaded,
    /// Only in storage. The next call to the agent loads it again.
    Suspended,
}

impl AgentStanding {
    /// The status as one lower-case word.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Idle => "idle",
            Self::Unloaded => "unloaded",
            Self::Suspended => "suspended",
        }
    }
}
