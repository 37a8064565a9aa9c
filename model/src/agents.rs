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

/// Which agents are asked for (`ListAgents`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentQuery {
    /// The shard whose agents are listed.
    pub shard: ShardId,
    /// Lists only the ids after this one.
    pub after: Option<AgentId>,
    /// How many agents at most: 1 to [`MAX_PAGE`].
    pub limit: u32,
}

/// A page of the agents of one shard, by ascending id.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AgentPage {
    /// The agents.
    pub agents: Vec<ListedAgent>,
    /// Whether there may be more after the last one.
    pub more: bool,
}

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

impl From<AgentQuery> for ShardsQuery {
    fn from(AgentQuery { shard, after, limit }: AgentQuery) -> Self {
        Self { shards: vec![shard], after, limit }
    }
}

/// The answer to a [`ShardsQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardsPage {
    /// By ascending shard, then id.
    pub agents: Vec<(ShardId, ListedAgent)>,
    /// How many of the query's shards, from the first on, have no further agents.
    pub finished: u32,
}

impl ShardsPage {
    /// Builds the answer from a `page` that covers only `shard`, the first shard of the query.
    #[must_use]
    pub fn of_first(shard: ShardId, page: AgentPage) -> Self {
        Self { agents: page.agents.into_iter().map(|agent| (shard, agent)).collect(), finished: u32::from(!page.more) }
    }

    /// Converts to a page without the shards' numbers. Its `more` refers to the query's first shard.
    #[must_use]
    pub fn into_plain(self) -> AgentPage {
        AgentPage { agents: self.agents.into_iter().map(|(_, agent)| agent).collect(), more: self.finished == 0 }
    }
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
