//! The events that [`super::agent_core`] handles, and the effects that it asks its actor to perform.

use super::agent_type::{Decision, Question, Undecided};
use super::quotas::Costs;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::Closed;
use leasehold_model::{AgentId, ExecutorName, ShardEpoch, ShardId, Tick};
use leasehold_persistence::oplog::layers::{Moved, Upto};
use leasehold_persistence::oplog::{Append, Claimed, Entry, EntryIndex, Error, Writer};
use std::collections::BTreeMap;
use std::time::Duration;

/// Bounds of one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentLimits {
    /// Invocations that may wait behind the running one.
    pub queue: usize,
    /// After this many stored invocations without a snapshot, the next append writes a snapshot first.
    pub snapshot_every: u32,
    /// Idempotency keys kept in memory; older ones are looked up in the store.
    pub recent_keys: usize,
    /// Bytes of keys and answers kept in memory with them.
    pub recent_bytes: usize,
    /// Entries per page of a replay.
    pub page: u32,
    /// When entries move to the archive layer; `None`: never.
    pub archive: Option<ArchivePolicy>,
}

/// When entries move to the archive layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchivePolicy {
    /// This many of the newest entries stay in the primary layer. Older ones move in batches of a quarter of this number,
    /// but of at most 256.
    pub after_entries: u32,
    /// Entries of this age are moved, however few they are. The age counts from when the running agent first saw them.
    pub after_age: Duration,
}

impl Default for AgentLimits {
    fn default() -> Self {
        Self { queue: 256, snapshot_every: 100, recent_keys: 256, recent_bytes: 256 * 1024, page: 256, archive: None }
    }
}

/// Identifies an agent, and the writer of its oplog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The agent.
    pub agent: AgentId,
    /// Its shard.
    pub shard: ShardId,
    /// The epoch and the executor's id, which are stored with each entry.
    pub writer: Writer,
    /// The executor's name, for refusals.
    pub executor: ExecutorName,
    /// A number that distinguishes the entries of this incarnation of the agent from those of every other.
    pub life: u64,
}

impl Identity {
    pub(super) fn corrupt(&self, at: EntryIndex, what: String) -> Error {
        Error::Corrupt { place: format!("{} entry {}", self.agent, at.0), what }
    }

    pub(super) fn handoff(&self) -> Refusal {
        Refusal::HandoffInProgress { shard: self.shard, why: format!("it leaves executor {}", self.executor) }
    }

    pub(super) const fn fenced(&self, recorded: ShardEpoch) -> Refusal {
        Refusal::EpochFenced { held: self.writer.epoch, recorded }
    }
}

/// Numbers the jobs of one agent.
pub type JobId = u64;

/// What an agent is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Work {
    /// Open the oplog and replay it. The answer comes when that is done.
    Open,
    /// Delete the agent with its whole oplog.
    Delete,
    /// Run a method.
    Invoke {
        /// The method's name.
        method: String,
        /// JSON text; empty means `null`.
        payload: Vec<u8>,
        /// With a key it is run at most once.
        key: Option<String>,
    },
}

impl Work {
    /// Its idempotency key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::Invoke { key, .. } => key.as_deref(),
            Self::Open | Self::Delete => None,
        }
    }
}

/// One thing asked of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// Its number.
    pub id: JobId,
    /// What is asked.
    pub work: Work,
    /// When the caller stops waiting. The job does not begin after that.
    pub until: Tick,
}

/// An agent's answer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reply {
    /// JSON text.
    pub payload: Vec<u8>,
    /// Whether it was read from the oplog.
    pub replayed: bool,
}

/// What happened.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A job has arrived.
    Asked(Job),
    /// `Claim` came back.
    Claimed(Result<Claimed, Error>),
    /// `Read` came back.
    Page(Result<Vec<Entry>, Error>),
    /// `Find` came back.
    Found(Result<Option<Entry>, Error>),
    /// `Append` came back, or its deadline passed.
    Appended(Result<EntryIndex, Error>),
    /// `Suspend` came back.
    Suspended(Result<(), Error>),
    /// `Delete` came back.
    Deleted(Result<(), Error>),
    /// `Reserve` came back. An error can also answer `Consult`, if the decider could not reserve a quota.
    Reserved(Result<(), Refusal>),
    /// The attempt of `Consult` has used these amounts of capacities. Its outcome follows.
    Charged(BTreeMap<String, u64>),
    /// `Consult` came back.
    Decided(Result<Decision, Undecided>),
    /// `Archive` came back. This can happen in any phase.
    Archived(Result<Moved, Error>),
    /// `ArchiveLater` is over.
    ArchiveDue,
    /// `Wait` is over.
    Woke,
    /// The shard is leaving: let the running job finish, and begin no other.
    Stop,
    /// The grace is over.
    StopNow,
    /// Mark the agent as not running and end, because it is idle or its memory is needed.
    Leave,
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Record this writer as the oplog's only one, which fences earlier writers.
    Claim,
    /// Read entries from here on, at most so many.
    Read(EntryIndex, u32),
    /// Look up an idempotency key.
    Find(String),
    /// Append.
    Append(Append),
    /// Mark the agent as not running.
    Suspend,
    /// Delete the oplog, whose next index is this.
    Delete(EntryIndex),
    /// Move entries to the archive layer, in the background.
    Archive(Upto),
    /// Come back with [`Event::ArchiveDue`] after so long.
    ArchiveLater(Duration),
    /// Reserve quotas for a job.
    Reserve(JobId, Costs),
    /// Ask the type's decider.
    Consult(Question),
    /// Cancel the question to the decider.
    DropConsultation,
    /// Come back with [`Event::Woke`] after so long.
    Wait(Duration),
    /// Answer a job.
    Answer(JobId, Result<Reply, CallError>),
    /// Report that the store has fenced this writer, with the epoch that it has recorded.
    TellFenced(Option<ShardEpoch>),
    /// Report that a replay has ended, and how many entries it applied.
    Replayed(u64),
    /// Report that the store has lost acknowledged entries.
    EntriesLost {
        /// The next index, as the store had acknowledged it.
        known: EntryIndex,
        /// The next index as the store has it now.
        found: EntryIndex,
    },
    /// Report that the state is too big for a snapshot. The value is its size in bytes.
    SnapshotTooBig(usize),
    /// End.
    Stop,
}

/// The time and the fence's answer at an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The present time, on the clock of the executor's lease.
    pub now: Tick,
    /// Whether the fence still admits this agent's shard at the epoch that the agent runs under.
    pub gate: Result<(), Closed>,
}
