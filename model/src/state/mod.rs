//! The stored state of a cluster: who owns each shard, and which executors are registered.
//!
//! Only [`crate::command`] changes it, and its invariants are checked after every write. The leader hands out many
//! snapshots, so the state is kept in structures whose clones share all that does not change.
//!
//! A *life* is one registration of an executor, with its own id. It is *superseded* once a newer life has taken its
//! name.

mod executors;
mod shard_list;
mod shards;

use shards::Held;
pub use shards::Shards;

use crate::command::Changes;
use crate::ids::{
    Address, ClusterName, ExecutorId, ExecutorName, LeaseKeyHash, Revision, ShardCount, ShardEpoch, ShardId,
};
use crate::message::{Owner, ShardTotals, Weight};
use crate::oplog_store::OplogStoreRef;
use crate::records::Records;
use crate::set::Holdings;
use crate::time::Ttl;
use executors::Executors;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Who has a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardState {
    /// Nobody.
    Unassigned,
    /// This executor may admit work for it.
    Owned(ExecutorId),
    /// This executor was told to release the shard, and may still be admitting work for it.
    Releasing {
        /// The executor that releases it.
        from: ExecutorId,
        /// The revision of the commit that took the shard away from that executor.
        since: Revision,
    },
}

impl ShardState {
    /// The executor that owns the shard. A shard that is being released has no owner.
    #[must_use]
    pub const fn owner(&self) -> Option<ExecutorId> {
        match self {
            Self::Owned(executor) => Some(*executor),
            Self::Unassigned | Self::Releasing { .. } => None,
        }
    }

    /// The executor that may still be using the shard.
    #[must_use]
    pub const fn executor(&self) -> Option<ExecutorId> {
        match self {
            Self::Unassigned => None,
            Self::Owned(executor) | Self::Releasing { from: executor, .. } => Some(*executor),
        }
    }
}

/// One shard's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Shard {
    /// The greatest epoch that the shard has ever had.
    pub epoch: ShardEpoch,
    /// Who has it.
    pub state: ShardState,
}

impl Shard {
    const NEW: Self = Self { epoch: ShardEpoch::NEVER_OWNED, state: ShardState::Unassigned };
}

/// One executor's row.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Executor {
    /// Its name, which stays the same across restarts. Several lives may have this name, but all except one at most are
    /// superseded.
    pub name: ExecutorName,
    /// Where it is dialled.
    pub address: Address,
    /// Failure domain, if any.
    pub zone: Option<String>,
    /// How large a share of the shards it should get, relative to other executors.
    pub weight: Weight,
    /// The length of the longest lease that it may still hold, including all extensions by witnesses.
    pub lease_length: Ttl,
    /// The hash of its lease key, the secret by which it proves who it is.
    pub key_hash: LeaseKeyHash,
    /// Whether it was asked to leave, and so is given no shards.
    pub draining: bool,
    /// Whether a newer life has its name. Its lease is then no longer renewed.
    pub superseded: bool,
    /// When it registered, in Unix milliseconds. Only for display.
    pub registered_at_ms: i64,
}

impl Executor {
    /// Whether placement may give it shards.
    #[must_use]
    pub const fn takes_shards(&self) -> bool {
        !self.draining && !self.superseded
    }
}

/// How many shards share one copy-on-write chunk (and one key, in stores that keep chunks).
pub const CHUNK: usize = 1024;

/// The committed state of one cluster. A clone is cheap, and a change copies only the parts that it touches.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClusterState {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// Fixed when the store was first written.
    pub shard_count: ShardCount,
    /// Counts commits.
    pub revision: Revision,
    pub(crate) shards: Shards,
    pub(crate) executors: Executors,
    pub(crate) oplog_store: Option<Arc<OplogStoreRef>>,
    pub(crate) records: Records,
    /// The timeline of the PostgreSQL server that it was read from. Not stored.
    pub(crate) server_timeline: Option<crate::timeline::ServerTimeline>,
}

/// The error for a state that breaks an invariant. It names the invariant, and the rows that break it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {evidence}")]
pub struct Broken {
    /// Which invariant.
    pub invariant: &'static str,
    /// The ids and numbers.
    pub evidence: String,
}

impl ClusterState {
    /// A new cluster: no executor, every shard unassigned at epoch 0, revision 0 (nothing committed yet).
    #[must_use]
    pub fn empty(cluster: ClusterName, shard_count: ShardCount) -> Self {
        Self {
            cluster,
            shard_count,
            revision: Revision(0),
            shards: Shards::new(shard_count),
            executors: Executors::default(),
            oplog_store: None,
            records: Records::default(),
            server_timeline: None,
        }
    }

    /// The store in which the cluster's agents keep their oplogs. `None` until an executor has reported one.
    #[must_use]
    pub fn oplog_store(&self) -> Option<&OplogStoreRef> {
        self.oplog_store.as_deref()
    }

    /// The same state with the oplog store that was stored beside its rows.
    #[must_use]
    pub fn with_oplog_store(self, store: Option<OplogStoreRef>) -> Self {
        Self { oplog_store: store.map(Arc::new), ..self }
    }

    /// Puts a state together from stored rows. Shards without a row are unassigned at epoch 0.
    ///
    /// # Errors
    /// Says which row breaks which invariant.
    pub fn from_rows(
        head: Head,
        shards: impl IntoIterator<Item = (ShardId, Shard)>,
        executors: impl IntoIterator<Item = (ExecutorId, Executor)>,
    ) -> Result<Self, Broken> {
        let mut rows = StateRows::new(head);
        for (shard, row) in shards {
            rows.shard(shard, row)?;
        }
        for (id, row) in executors {
            rows.executor(id, row);
        }
        rows.finish()
    }

    /// The row of `shard`, if there is such a shard.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.shards.at(shard)
    }

    /// Every shard, ascending.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        self.shards.iter()
    }

    /// The row of an executor.
    #[must_use]
    pub fn executor(&self, id: ExecutorId) -> Option<&Arc<Executor>> {
        self.executors.get(id)
    }

    /// Every executor, ascending by id.
    pub fn executors(&self) -> impl ExactSizeIterator<Item = (ExecutorId, &Arc<Executor>)> {
        self.executors.iter()
    }

    /// The life that has `name` now: registered under it and not superseded.
    #[must_use]
    pub fn named(&self, name: &ExecutorName) -> Option<(ExecutorId, &Arc<Executor>)> {
        let id = self.executors.named(name).next()?;
        Some((id, self.executor(id)?))
    }

    /// What `id` owns, and what it is releasing.
    pub(crate) fn held_by(&self, id: ExecutorId) -> &Held {
        self.shards.held_by(id)
    }

    /// The shards that each executor in `of` owns. A shard that is being released counts for nobody.
    #[must_use]
    pub fn holdings(&self, of: impl IntoIterator<Item = ExecutorId>) -> BTreeMap<ExecutorId, Holdings> {
        of.into_iter().map(|id| (id, self.set_of(id))).collect()
    }

    pub(crate) fn set_of(&self, id: ExecutorId) -> Holdings {
        let with_epoch = |shard: ShardId| (shard, self.shard(shard).expect("an indexed shard exists").epoch);
        Holdings::new(self.held_by(id).owned.iter().map(with_epoch).collect()).expect("owned shards have an epoch")
    }

    /// How many shards are in which state.
    #[must_use]
    pub const fn totals(&self) -> ShardTotals {
        self.shards.totals()
    }

    /// The shards whose rows differ from those in `before`, an earlier state of this cluster. Ascending.
    pub fn shards_changed_since(&self, before: &Self) -> impl Iterator<Item = ShardId> {
        self.shards.changed_since(&before.shards)
    }

    /// The executors that were added, changed or removed since `before`. Ascending.
    pub fn executors_changed_since(&self, before: &Self) -> impl Iterator<Item = ExecutorId> {
        self.executors.changed_since(&before.executors)
    }

    /// The id, name and address under which callers reach the executor `id`. `None` if it is not registered.
    #[must_use]
    pub fn owner(&self, id: ExecutorId) -> Option<Owner> {
        let executor = self.executor(id)?;
        Some(Owner { executor: id, name: executor.name.clone(), address: self.address_of(id, executor).clone() })
    }

    /// Where callers reach the executor with this row. For one with a tunnel, that is its gateway's address.
    pub(crate) fn address_of<'a>(&'a self, id: ExecutorId, row: &'a Executor) -> &'a Address {
        self.members().tunnels.get(&id).and_then(|record| record.address.as_ref()).unwrap_or(&row.address)
    }

    /// Checks the invariants of the whole state.
    ///
    /// # Errors
    /// The first broken invariant, with ids and numbers.
    pub fn check(&self) -> Result<(), Broken> {
        self.shards().try_for_each(|(shard, row)| self.check_shard(shard, row))?;
        self.executors().try_for_each(|(_, row)| self.check_name(&row.name))
    }

    /// Like [`check`](Self::check), but looks only at what a write has changed. The rest was valid before the write.
    pub(crate) fn check_changes(&self, changes: &Changes) -> Result<(), Broken> {
        // A removed executor must have left no shard behind.
        let left_behind = changes.removed.iter().map(|id| self.held_by(*id));
        let left_behind = left_behind.flat_map(|held| held.owned.iter().chain(held.releasing.iter()));
        for shard in changes.shards.keys().copied().chain(left_behind) {
            self.check_shard(shard, self.shard(shard).expect("a changed shard exists"))?;
        }

        changes.executors.values().try_for_each(|row| self.check_name(&row.name))
    }

    fn check_shard(&self, shard: ShardId, row: &Shard) -> Result<(), Broken> {
        let broken = |invariant, evidence| Err(Broken { invariant, evidence });
        if let Some(executor) = row.state.executor() {
            if !self.executors.contains(executor) {
                return broken("a shard's executor is registered", format!("shard {shard}: {executor}"));
            }
            if row.epoch == ShardEpoch::NEVER_OWNED {
                return broken("an owned shard has an epoch", format!("shard {shard}: {executor}"));
            }
        }

        if let ShardState::Releasing { since, .. } = row.state
            && since > self.revision
        {
            return broken(
                "a release was committed in the past",
                format!("shard {shard}: since {since}, state at {}", self.revision),
            );
        }
        Ok(())
    }

    fn check_name(&self, name: &ExecutorName) -> Result<(), Broken> {
        let mut lives = self.executors.named(name);
        match (lives.next(), lives.next()) {
            (Some(one), Some(other)) => {
                Err(Broken { invariant: "one life per name", evidence: format!("{name}: {one} and {other}") })
            }
            (None | Some(_), _) => Ok(()),
        }
    }
}

/// Builds a state row by row, so that a store that streams its rows needs no second copy of them.
#[derive(Debug)]
pub struct StateRows(ClusterState);

impl StateRows {
    /// Shards without a row are unassigned at epoch 0.
    #[must_use]
    pub fn new(head: Head) -> Self {
        let mut state = ClusterState::empty(head.cluster, head.shard_count);
        state.revision = head.revision;
        Self(state)
    }

    /// Adds the row of a shard.
    ///
    /// # Errors
    /// When there is no such shard.
    pub fn shard(&mut self, shard: ShardId, row: Shard) -> Result<(), Broken> {
        let count = self.0.shard_count;
        self.0.shards.replace(shard, row).map(drop).ok_or_else(|| Broken {
            invariant: "every shard is below shard_count",
            evidence: format!("shard {shard} of {count}"),
        })
    }

    /// Adds the row of an executor.
    pub fn executor(&mut self, id: ExecutorId, row: Executor) {
        self.0.executors.insert(id, Arc::new(row));
    }

    /// Whether an executor with this id was added.
    #[must_use]
    pub fn has_executor(&self, id: ExecutorId) -> bool {
        self.0.executors.contains(id)
    }

    /// Checks the state and returns it.
    ///
    /// # Errors
    /// Says which row breaks which invariant.
    pub fn finish(self) -> Result<ClusterState, Broken> {
        self.0.check()?;
        Ok(self.0)
    }
}

/// The head row of a stored state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Head {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// How many shards.
    pub shard_count: ShardCount,
    /// Counts commits.
    pub revision: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LeaseKeyHash;

    const KNOWN: ExecutorId = ExecutorId::from_u128(1);
    const UNKNOWN: ExecutorId = ExecutorId::from_u128(9);

    fn executor(name: &str) -> Arc<Executor> {
        Arc::new(Executor {
            name: ExecutorName::new(name).unwrap(),
            address: Address::new("localhost:1").unwrap(),
            zone: None,
            weight: Weight::default(),
            lease_length: Ttl::from_ms(60_000).unwrap(),
            key_hash: LeaseKeyHash([0; 32]),
            draining: false,
            superseded: false,
            registered_at_ms: 0,
        })
    }

    fn sound() -> ClusterState {
        let mut state = ClusterState::empty(ClusterName::new("test").unwrap(), ShardCount::new(4).unwrap());
        state.revision = Revision(7);
        state.executors.insert(KNOWN, executor("a"));
        state
    }

    fn owned(epoch: u64, state: ShardState) -> Shard {
        Shard { epoch: ShardEpoch::new(epoch).unwrap(), state }
    }

    /// What a write breaks is found by looking at what it changed, as it is by looking at everything.
    #[test]
    fn a_broken_change_is_found_without_looking_at_the_rest() {
        let rows = [
            (owned(3, ShardState::Owned(UNKNOWN)), "a shard's executor is registered"),
            (owned(3, ShardState::Releasing { from: UNKNOWN, since: Revision(1) }), "a shard's executor is registered"),
            (owned(0, ShardState::Owned(KNOWN)), "an owned shard has an epoch"),
            (
                owned(3, ShardState::Releasing { from: KNOWN, since: Revision(8) }),
                "a release was committed in the past",
            ),
        ];
        for (row, invariant) in rows {
            let (mut state, mut changes) = (sound(), Changes::default());
            state.shards.replace(ShardId(2), row);
            changes.shards.insert(ShardId(2), row);
            assert_eq!(state.check_changes(&changes), state.check());
            assert_eq!(state.check_changes(&changes).unwrap_err().invariant, invariant);
        }
        let (mut state, mut changes) = (sound(), Changes::default());
        changes.executors.insert(ExecutorId::from_u128(2), executor("a"));
        state.executors.insert(ExecutorId::from_u128(2), executor("a"));
        assert_eq!(state.check_changes(&changes), state.check());
        assert_eq!(state.check_changes(&changes).unwrap_err().invariant, "one life per name");
    }

    #[test]
    fn a_shard_left_behind_by_a_removed_executor_is_found() {
        let (mut state, mut changes) = (sound(), Changes::default());
        state.shards.replace(ShardId(3), owned(2, ShardState::Owned(KNOWN)));
        assert_eq!(state.check_changes(&changes), Ok(()), "nothing changed");
        state.executors.remove(KNOWN);
        changes.removed.insert(KNOWN);
        assert_eq!(state.check_changes(&changes), state.check());
        assert!(state.check_changes(&changes).is_err());
    }
}
