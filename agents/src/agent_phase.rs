//! The phases of an agent, and the data of the job that is under way in each.

use super::agent_event::{Effect, Job, Work};
use super::agent_type::{Decision, Question};
use leasehold_model::ShardEpoch;
use leasehold_persistence::oplog::{Append, EntryIndex};
use serde_json::Value;

/// An invocation whose entries are on their way into the oplog.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Running {
    pub(super) job: Job,
    pub(super) append: Append,
    pub(super) events: Vec<Value>,
    pub(super) answer: Vec<u8>,
    /// Set if an earlier attempt may have been written. The text is the store's error.
    pub(super) doubt: Option<String>,
    /// Attempts made.
    pub(super) attempts: u32,
}

impl Running {
    /// The index after its entries.
    pub(super) fn append_end(&self) -> EntryIndex {
        EntryIndex(self.append.expected.0 + self.append.entries.len() as u64)
    }
}

/// A deletion on its way into the store.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Deletion {
    pub(super) job: Job,
    /// Set if an earlier attempt may have been carried out. The text is the store's error.
    pub(super) doubt: Option<String>,
}

/// An invocation that can run as soon as its quotas are reserved.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Prepared {
    pub(super) job: Job,
    pub(super) payload: Value,
    pub(super) decision: Decision,
    /// How many calls to the decider have failed.
    pub(super) attempts: u32,
}

/// An invocation that waits for the type's `Decider`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Consulting {
    pub(super) job: Job,
    pub(super) question: Question,
    /// How many attempts have failed.
    pub(super) attempts: u32,
    /// Whether an attempt is under way. If not, the agent pauses before the next one.
    pub(super) asked: bool,
    /// Set after a failed attempt. The time is the earliest at which the next attempt can bring an answer. Callers that
    /// stop waiting before then get the refusal.
    pub(super) unavailable: Option<(leasehold_model::Tick, leasehold_model::error::Refusal)>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Phase {
    /// Nothing is known of the oplog.
    Dormant,
    Claiming,
    /// The entries below this index are being replayed. With `None`, the replay runs to the oplog's end.
    Replaying(Option<EntryIndex>),
    Idle,
    /// The job's idempotency key is being looked up in the store.
    Finding(Job),
    Reserving(Box<Prepared>),
    Appending(Box<Running>),
    /// The oplog is read to learn whether an append was stored.
    ReadingBack(Box<Running>),
    Suspending,
    Deleting(Box<Deletion>),
    Consulting(Box<Consulting>),
    /// The store has fenced this writer, so no job begins any more.
    Fenced(ShardEpoch),
    Stopped,
}

impl Phase {
    /// Whether the oplog has been replayed, so that the agent's state is known. The agent may be idle or running an
    /// invocation.
    pub(super) const fn is_open(&self) -> bool {
        matches!(
            self,
            Self::Idle
                | Self::Finding(_)
                | Self::Reserving(_)
                | Self::Consulting(_)
                | Self::Appending(_)
                | Self::ReadingBack(_)
        )
    }

    /// The invocation that is under way.
    pub(super) const fn job(&self) -> Option<&Job> {
        match self {
            Self::Finding(job) => Some(job),
            Self::Reserving(call) => Some(&call.job),
            Self::Consulting(consulting) => Some(&consulting.job),
            Self::Appending(running) | Self::ReadingBack(running) => Some(&running.job),
            Self::Dormant
            | Self::Claiming
            | Self::Replaying(_)
            | Self::Idle
            | Self::Suspending
            | Self::Deleting(_)
            | Self::Fenced(_)
            | Self::Stopped => None,
        }
    }

    /// The store call of this phase. `next` is the oplog's next index, and a replay reads `page` entries at a time.
    pub(super) fn call(&self, next: EntryIndex, page: u32) -> Option<Effect> {
        Some(match self {
            Self::Claiming => Effect::Claim,
            Self::Replaying(_) => Effect::Read(next, page),
            Self::Finding(Job { work: Work::Invoke { key: Some(key), .. }, .. }) => Effect::Find(key.clone()),
            Self::Appending(running) => Effect::Append(running.append.clone()),
            Self::ReadingBack(running) => Effect::Read(running.append.expected, 1),
            Self::Suspending => Effect::Suspend,
            Self::Deleting(_) => Effect::Delete(next),
            // A consultation is not repeated from here, because each attempt must first check the fence.
            Self::Consulting(_)
            | Self::Finding(_)
            | Self::Reserving(_)
            | Self::Dormant
            | Self::Idle
            | Self::Fenced(_)
            | Self::Stopped => {
                return None;
            }
        })
    }
}

/// Why the agent is about to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Closing {
    /// Its shard is leaving this executor.
    Swept,
    /// It is leaving memory, and will be marked as not running.
    Leaving,
}
