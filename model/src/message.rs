//! Values that managers, executors and callers send each other. `rpc` encodes them, and `actors` exchange them.

pub use crate::status::NOBODY_TAKES;

use crate::ids::{
    Address, AgentId, ClusterName, ExecutorId, ExecutorName, InvalidValue, LeaseKeyHash, ManagerId, Revision,
    ShardEpoch, ShardId,
};
use crate::set::{Claim, Holdings, ShardSet};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The secret that authenticates the calls of one registration of an executor: 32 random bytes. Never logged or stored.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LeaseKey(pub [u8; 32]);

impl fmt::Debug for LeaseKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LeaseKey(secret)")
    }
}

impl LeaseKey {
    /// Decodes 32 bytes.
    ///
    /// # Errors
    /// Names `lease_key` when there are not 32; the value is not shown.
    pub fn from_slice(bytes: &[u8]) -> Result<Self, InvalidValue> {
        bytes
            .try_into()
            .map(Self)
            .map_err(|_| InvalidValue::new("lease_key", format!("{} bytes", bytes.len()), "32 bytes"))
    }
}

/// An executor's share of the shards relative to the others': `1..=1000`, 100 by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Weight(u32);

impl Weight {
    /// The greatest weight.
    pub const MAX: u32 = 1000;

    /// A weight in `1..=1000`.
    ///
    /// # Errors
    /// Names `weight` when outside that range.
    pub fn new(weight: u32) -> Result<Self, InvalidValue> {
        if (1..=Self::MAX).contains(&weight) {
            Ok(Self(weight))
        } else {
            Err(InvalidValue::new("weight", weight, "1 to 1000"))
        }
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self(100)
    }
}

impl TryFrom<u32> for Weight {
    type Error = InvalidValue;
    fn try_from(weight: u32) -> Result<Self, InvalidValue> {
        Self::new(weight)
    }
}

impl From<Weight> for u32 {
    fn from(weight: Weight) -> u32 {
        weight.0
    }
}

/// How an executor is doing, as it reports with each renewal. It informs people and placement; safety never depends on
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Condition {
    /// Agents in memory.
    pub agents: u32,
    /// Invocations running.
    pub running: u32,
    /// Age of the oldest running invocation in milliseconds, 0 if none: a stuck executor shows here.
    pub oldest_running_ms: u64,
    /// For how long its oplog store has been failing, in milliseconds, 0 if it works: a full disk shows here.
    pub oplog_failing_ms: u64,
    /// Identifies its oplog store, below 2^48. Executors that share a store report the same value; 0 means unknown.
    pub oplog_store: u64,
}

/// `AssignShards`: the leader pushes an executor's full set of shards. A push never extends a lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Push {
    /// The executor that it is meant for.
    pub executor: ExecutorId,
    /// The hash of the executor's lease key, which proves that a manager sends the push.
    pub key_hash: LeaseKeyHash,
    /// The set.
    pub set: ShardSet,
}

/// The answer to a push: the executor's present claim, whether or not the set was applied.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PushAnswer {
    /// Whether the set was applied now or had been already.
    pub applied: bool,
    /// What the executor holds, draining shards included. `None` before the first grant.
    pub claim: Option<Claim>,
}

/// One call of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invocation {
    /// Which agent.
    pub agent: AgentId,
    /// Which method of its type; 1 to 128 letters, digits, `.`, `_`, `-`.
    pub method: String,
    /// JSON text, at most 1 MiB; empty means `null`.
    pub payload: Vec<u8>,
    /// With a key a call is run at most once (1 to 128 bytes without control characters).
    pub idempotency_key: Option<String>,
}

/// What an agent answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvocationAnswer {
    /// JSON text.
    pub payload: Vec<u8>,
    /// The agent's shard.
    pub shard: ShardId,
    /// The epoch under which it ran (or, if `replayed`, is held now).
    pub epoch: ShardEpoch,
    /// Name of the executor that answered.
    pub executor: ExecutorName,
    /// Whether the answer was read from the oplog instead of running the call.
    pub replayed: bool,
}

/// What an executor says of itself (`Inspect`). Never refused, never fenced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// The id of its present registration.
    pub executor: ExecutorId,
    /// Its name.
    pub name: ExecutorName,
    /// The manager process it follows, if any.
    pub manager: Option<ManagerId>,
    /// The revision of the last set it applied.
    pub applied: Revision,
    /// Milliseconds left on its lease, 0 if lapsed.
    pub lease_remaining_ms: u64,
    /// Shards it admits work for (while the lease lasts).
    pub held: Holdings,
    /// Shards still draining.
    pub draining: Holdings,
    /// How it is doing.
    pub condition: Condition,
}

/// Who owns a shard, for routing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The owner's id.
    pub executor: ExecutorId,
    /// Its name.
    pub name: ExecutorName,
    /// Where to dial it.
    pub address: Address,
}

/// One row of the routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// Nobody owns it now.
    Unassigned,
    /// The shard has an owner, at this index of [`RoutingTable::owners`], and with this epoch.
    Owned(u32, ShardEpoch),
    /// The shard is being handed over by the executor at this index of [`RoutingTable::owners`].
    Releasing(u32),
}

/// The committed owners of all shards. Advisory: the executor decides admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingTable {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// The manager process that made the table.
    pub manager: ManagerId,
    /// The committed state it was read from.
    pub revision: Revision,
    /// All executors that appear.
    pub owners: Vec<Owner>,
    /// One row per shard; the length is the shard count.
    pub routes: Vec<Route>,
}

impl RoutingTable {
    /// The owner of `shard`, if one may admit work for it.
    #[must_use]
    pub fn owner(&self, shard: ShardId) -> Option<(&Owner, ShardEpoch)> {
        match self.routes.get(shard.index())? {
            Route::Owned(at, epoch) => self.owners.get(*at as usize).map(|owner| (owner, *epoch)),
            Route::Unassigned | Route::Releasing(_) => None,
        }
    }
}

/// How many shards are in each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ShardTotals {
    /// Owned.
    pub owned: u32,
    /// Being handed off.
    pub releasing: u32,
    /// Without an owner.
    pub unassigned: u32,
}

/// One shard's row and why it is as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardExplanation {
    /// The shard's number.
    pub shard: ShardId,
    /// Its epoch.
    pub epoch: ShardEpoch,
    /// `owned`, `releasing` or `unassigned`.
    pub state: String,
    /// Its owner, or who still releases it.
    pub owner: Option<Owner>,
    /// Milliseconds left on that executor's lease, by the leader's clock.
    pub lease_remaining_ms: Option<u64>,
    /// Sentences: what it waits for, who gets it next and when at the latest.
    pub because: Vec<String>,
}
