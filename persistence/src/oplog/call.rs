//! A write to an oplog as a value, so that the SQL stores can queue it and batch it with others.

use super::layers::{Chunk, Content, SpentKey};
use super::{Append, EntryIndex, Writer};
use leasehold_model::{AgentId, ShardId};

/// One writing call of a store, with its arguments.
#[derive(Debug)]
pub(super) enum Call {
    Claim {
        agent: AgentId,
        shard: ShardId,
        writer: Writer,
    },
    Append(Append),
    Delete {
        agent: AgentId,
        writer: Writer,
        expected: EntryIndex,
    },
    Suspend {
        agent: AgentId,
        writer: Writer,
    },
    MoveOut {
        agent: AgentId,
        writer: Writer,
        chunk: Chunk,
        spent: Vec<SpentKey>,
    },
    /// An append straight to the archive layer. `stubs` are the entries without their bodies, and `chunk` has the
    /// complete entries.
    AppendChunk {
        stubs: Append,
        chunk: Chunk,
    },
}

impl Call {
    pub fn agent(&self) -> &AgentId {
        match self {
            Self::Claim { agent, .. }
            | Self::Delete { agent, .. }
            | Self::Suspend { agent, .. }
            | Self::MoveOut { agent, .. } => agent,
            Self::Append(append) | Self::AppendChunk { stubs: append, .. } => &append.agent,
        }
    }

    /// The agent, shard and writer of a claim.
    #[cfg(feature = "sqlite")]
    pub const fn as_claim(&self) -> Option<(&AgentId, ShardId, Writer)> {
        if let Self::Claim { agent, shard, writer } = self { Some((agent, *shard, *writer)) } else { None }
    }

    /// The append, if this call appends to the primary layer.
    #[cfg(feature = "sqlite")]
    pub const fn as_append(&self) -> Option<&Append> {
        if let Self::Append(append) = self { Some(append) } else { None }
    }

    /// The size of the entries' bodies or of the inline chunk that this call writes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Append(append) => append.entries.iter().map(|entry| entry.body.len()).sum(),
            Self::MoveOut { chunk, .. } | Self::AppendChunk { chunk, .. } => match &chunk.content {
                Content::Inline(bytes) => bytes.len(),
                Content::Blob(_) => 0,
            },
            Self::Claim { .. } | Self::Delete { .. } | Self::Suspend { .. } => 0,
        }
    }
}
