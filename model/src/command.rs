//! The only ways to change a [`ClusterState`].
//!
//! A [`Draft`] is a copy of the committed state, to which the [`Command`]s of one write are applied in order. Each
//! command returns its outcome, or a refusal that leaves the draft as it was. The draft also collects the [`Changes`]
//! to store.
//!
//! A *life* is one registration of an executor, with its own [`ExecutorId`]. An executor's name stays the same across
//! lives.

use crate::departures::LifeDrain;
use crate::error::Refusal;
use crate::history::{Lapse, Remark};
use crate::ids::{ExecutorId, ExecutorName, Revision, ShardEpoch, ShardId, StoreMark};
use crate::membership::Change;
use crate::oplog_store::OplogStoreRef;
use crate::plan::Plan;
use crate::quota::QuotaCommand;
use crate::records::Records;
use crate::refusal::Credential;
use crate::state::{ClusterState, Executor, Head, Shard, ShardState};
use crate::steering::{Request, Steer};
use crate::time::Ttl;
use crate::timeline::switchover::Fork;
use crate::timeline::{Era, Timeline};
use crate::witness::WitnessedLease;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A requested change of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Command {
    /// Adds a life of an executor. Registering the same life again changes nothing.
    Register {
        /// The id of the new life.
        id: ExecutorId,
        /// Its row.
        executor: Executor,
        /// The earlier life of the same name that this one replaces. If that life had the same address, its process
        /// must be gone, so its shards are freed at once. Otherwise it is only marked as superseded, like any earlier
        /// life of the name.
        replaces: Option<ExecutorId>,
    },
    /// A registration, together with the oplog store that the executor uses. It is refused if the cluster has recorded
    /// a different store. Otherwise it is applied, and this store is recorded.
    WithOplogStore(OplogStoreRef, Box<Self>),
    /// Switches the cluster to the oplog store that this mark identifies. Refused while an executor is registered.
    SetOplogStore(StoreMark),
    /// Records the mark of the database of objects, unless the cluster has one.
    OfferDatabaseMark(StoreMark),
    /// Removes a life that has released all its shards.
    Deregister(ExecutorId),
    /// Removes lives whose lease has ended. Unknown ids are ignored.
    Reap(Vec<ExecutorId>),
    /// Carries out the steps of a plan that still fit the state.
    Plan(Plan),
    /// Frees shards that `executor` was told to release, once it has done so. The proof is its *claim*: the list of
    /// shards that it reports holding.
    ConfirmRelease {
        /// The executor that released the shards.
        executor: ExecutorId,
        /// The revision of the last shard set that the executor had applied when it made the claim.
        applied: Revision,
        /// The shards that the claim no longer lists.
        shards: Vec<ShardId>,
    },
    /// Changes gateways or tunnel records.
    Members(Change),
    /// Changes the quota ledger.
    Quota(QuotaCommand),
    /// Records the longest lease that an executor may still hold, so that a new leader waits long enough.
    SetLeaseLength(ExecutorId, Ttl),
    /// Records which witnesses may extend a lease, or that none may.
    SetWitnessedLease(ExecutorId, Option<WitnessedLease>),
    /// Records that the state is complete on this timeline of PostgreSQL, where each failover begins a new timeline. It
    /// also raises the base of new epochs, above any that a lost commit may have granted.
    SetTimeline(Timeline),
    /// Records that an operator has gone back to an earlier timeline.
    SetEra(Era),
    /// Records at which revision a new timeline began.
    SetFork(Fork),
    /// Starts or ends a drain of the executor with this name. Later lives of the name inherit the drain.
    SetDraining(ExecutorName, bool),
    /// Starts a drain that ends with this life. If the executor's name is being drained already, nothing changes.
    DrainLife(ExecutorId),
    /// Records that this name left on purpose. Refused while it is registered.
    Forget(ExecutorName),
    /// Records whether gateways probe the hosts.
    SetProbing(bool),
    /// Applies an operator's request about placement, such as pinning a shard, parking it, or pausing moves. The
    /// request is recorded in the history.
    Steer(Request),
    /// Records in the history that shards were not served, although they did not move.
    RecordLapse(Lapse),
    /// Raises a shard's epoch above the epoch that the executors' storage has recorded. Until then, storage refuses the
    /// writes of the shard's owner.
    RaiseEpoch {
        /// Which shard.
        shard: ShardId,
        /// The recorded epoch.
        above: ShardEpoch,
    },
}

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[must_use]
pub enum Outcome {
    /// The state changed.
    Changed,
    /// The state was already as the command wants it.
    Unchanged,
}

impl Outcome {
    const fn changed_if(changed: bool) -> Self {
        if changed { Self::Changed } else { Self::Unchanged }
    }
}

/// Why a shard's row changed. The log line of every ownership change names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cause {
    /// It had no owner.
    Assign,
    /// It is being moved, for balance or because its owner is draining.
    Rebalance,
    /// Its owner proved that it has released the shard.
    Released,
    /// Its owner left.
    Deregistered,
    /// Its owner's lease ended.
    Reaped,
    /// Its owner's process was replaced at the same address.
    Replaced,
    /// Storage had recorded a higher epoch.
    EpochFloor,
}

impl Cause {
    /// One word for logs and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Assign => "assign",
            Self::Rebalance => "rebalance",
            Self::Released => "released",
            Self::Deregistered => "deregistered",
            Self::Reaped => "reaped",
            Self::Replaced => "replaced",
            Self::EpochFloor => "epoch_floor",
        }
    }
}

/// One change of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Move {
    /// Which shard.
    pub shard: ShardId,
    /// Its row before.
    pub from: Shard,
    /// Its row after.
    pub to: Shard,
    /// Why.
    pub cause: Cause,
}

/// Everything one write changes, for a store that writes only changed rows, and for logs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Changes {
    /// Set when the write is the first on an empty store.
    pub first: Option<Head>,
    /// Changed shards with their new rows.
    pub shards: BTreeMap<ShardId, Shard>,
    /// New or changed executors.
    pub executors: BTreeMap<ExecutorId, Arc<Executor>>,
    /// Removed executors.
    pub removed: BTreeSet<ExecutorId>,
    /// Each change of a shard, in order.
    pub moves: Vec<Move>,
    /// Executors that are new, or whose set of shards has changed.
    pub touched: BTreeSet<ExecutorId>,
}

impl Changes {
    /// Whether the write changes no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first.is_none() && self.shards.is_empty() && self.executors.is_empty() && self.removed.is_empty()
    }
}

/// A state being changed by the commands of one write: [`Draft::apply`] them in order, then [`Draft::finish`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draft {
    state: ClusterState,
    /// The revision that this write will have.
    next: Revision,
    changes: Changes,
    oplog_store_changed: bool,
    committed_records: Records,
    remarks: Vec<Remark>,
    /// `false` for a custom store that drops [records](crate::records).
    pub(crate) store_keeps_records: bool,
}

impl Draft {
    /// Starts a write on top of `committed`. All its commands share the revision after it.
    #[must_use]
    pub fn on(committed: &ClusterState) -> Self {
        let mut changes = Changes::default();
        let next = committed.revision.next();
        if committed.revision == Revision(0) {
            changes.first =
                Some(Head { cluster: committed.cluster.clone(), shard_count: committed.shard_count, revision: next });
        }

        Self {
            state: committed.clone(),
            next,
            changes,
            oplog_store_changed: false,
            committed_records: committed.records.clone(),
            remarks: Vec::new(),
            store_keeps_records: true,
        }
    }

    /// Checks that the cluster store persists records, which a custom store may not do. A command calls this first if
    /// its records must survive a change of leader.
    ///
    /// # Errors
    /// When the cluster store would drop them.
    pub fn require_records(&self) -> Result<(), Refusal> {
        if self.store_keeps_records {
            return Ok(());
        }
        let accepted = "a cluster store that keeps records, as quotas and tunnels need; see StateStore::keeps_records";
        Err(Refusal::InvalidField(crate::ids::InvalidValue::new("store", "a custom store", accepted)))
    }

    /// The state with what was applied so far.
    #[must_use]
    pub const fn state(&self) -> &ClusterState {
        &self.state
    }

    /// What was changed so far.
    #[must_use]
    pub const fn changes(&self) -> &Changes {
        &self.changes
    }

    /// What this write adds to the history, besides the moves of shards.
    #[must_use]
    pub fn remarks(&self) -> &[Remark] {
        &self.remarks
    }

    /// The state after the write and what it changes.
    ///
    /// # Panics
    /// When an invariant is broken: a bug, and nothing has been written yet.
    #[must_use]
    pub fn finish(mut self) -> (ClusterState, Changes) {
        let changed = !self.changes.is_empty() || !self.remarks.is_empty() || self.oplog_store_changed;
        if changed || self.state.records != self.committed_records {
            self.state.revision = self.next;
        }

        // Debug builds check the whole state, in case `check_changes` overlooks something that a change can break.
        let checked = if cfg!(debug_assertions) { self.state.check() } else { self.state.check_changes(&self.changes) };
        if let Err(broken) = checked {
            panic!("a command broke an invariant: {broken}");
        }
        (self.state, self.changes)
    }

    /// Applies one command.
    ///
    /// # Errors
    /// A refusal leaves the draft as it was.
    pub fn apply(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::Register { id, executor, replaces } => self.register(*id, executor, *replaces),
            Command::WithOplogStore(store, registration) => {
                store.check(self.state.oplog_store())?;
                let outcome = self.apply(registration)?;
                self.remember_oplog_store(store);
                Ok(outcome)
            }
            Command::SetOplogStore(mark) => self.set_oplog_store(*mark),
            Command::OfferDatabaseMark(mark) => Ok(self.state.offer_database_mark(*mark)),
            Command::Deregister(id) => match self.remove(&[*id], Cause::Deregistered) {
                Outcome::Changed => Ok(Outcome::Changed),
                Outcome::Unchanged => Err(Refusal::UnknownExecutor),
            },
            Command::Reap(ids) => Ok(self.remove(ids, Cause::Reaped)),
            Command::Plan(plan) => self.carry_out(plan),
            Command::ConfirmRelease { executor, applied, shards } => Ok(self.confirm(*executor, *applied, shards)),
            Command::Members(change) => {
                if matches!(change, Change::Join(..)) {
                    self.require_records()?;
                }
                self.state.change_members(change, self.next)
            }
            Command::Quota(command) => self.change_quotas(command),
            Command::SetLeaseLength(id, length) => self.amend(*id, |row| row.lease_length = *length),
            Command::SetWitnessedLease(id, lease) => self.set_witnessed_lease(*id, lease.as_ref()),
            Command::SetTimeline(timeline) => Ok(Outcome::changed_if(self.state.store_timeline(*timeline))),
            Command::SetEra(era) => Ok(Outcome::changed_if(self.state.store_era(*era))),
            Command::SetFork(fork) => Ok(Outcome::changed_if(self.state.store_fork(*fork))),
            Command::SetDraining(name, draining) => self.set_draining(name, *draining),
            Command::DrainLife(id) => self.drain_life(*id),
            Command::Forget(name) => self.state.forget(name, self.next),
            Command::SetProbing(probing) => Ok(self.state.set_probing(*probing)),
            Command::Steer(request) => self.steer(request),
            Command::RecordLapse(lapse) => {
                self.remarks.push(Remark::Lapse(lapse.clone()));
                Ok(Outcome::Changed)
            }
            Command::RaiseEpoch { shard, above } => self.raise_epoch(*shard, *above),
        }
    }

    fn register(&mut self, id: ExecutorId, row: &Executor, replaces: Option<ExecutorId>) -> Result<Outcome, Refusal> {
        if let Some(known) = self.state.executor(id) {
            if known.key_hash != row.key_hash {
                return Err(Refusal::BadCredential(Credential::LeaseKey));
            }
            return if known.superseded { Err(Refusal::Superseded) } else { Ok(Outcome::Unchanged) };
        }

        // A drain that an operator started for the name also applies to the new life.
        let draining = row.draining || self.state.inherits_drain(&row.name);

        // If the replaced life had this address, its process must be gone, so its shards need not wait for its lease.
        let is_gone = |earlier: &Arc<Executor>| earlier.name == row.name && earlier.address == row.address;
        if let Some(gone) = replaces.filter(|earlier| self.state.executor(*earlier).is_some_and(is_gone)) {
            let _: Outcome = self.remove(&[gone], Cause::Replaced);
        }
        if let Some((earlier, _)) = self.state.named(&row.name) {
            let _: Outcome = self.amend(earlier, |row| row.superseded = true)?;
        }

        self.put(id, Arc::new(Executor { draining, ..row.clone() }));
        self.changes.touched.insert(id);
        Ok(Outcome::Changed)
    }

    fn set_draining(&mut self, name: &ExecutorName, draining: bool) -> Result<Outcome, Refusal> {
        let (id, _) = self.state.named(name).ok_or(Refusal::UnknownExecutor)?;
        let outcome = self.amend(id, |row| row.draining = draining)?;

        // The operator's request for the name replaces a drain that would end with this life.
        if self.state.records.life_drains.remove(&id).is_some() {
            return Ok(Outcome::Changed);
        }
        Ok(outcome)
    }

    fn drain_life(&mut self, id: ExecutorId) -> Result<Outcome, Refusal> {
        let outcome = self.amend(id, |row| row.draining = true)?;
        if outcome == Outcome::Changed {
            self.state.records.life_drains.insert(id, LifeDrain {});
        }
        Ok(outcome)
    }

    fn set_witnessed_lease(&mut self, id: ExecutorId, lease: Option<&WitnessedLease>) -> Result<Outcome, Refusal> {
        let leases = &mut self.state.records.witnessed_leases;
        match lease {
            None => Ok(Outcome::changed_if(leases.remove(&id).is_some())),
            Some(lease) if self.state.executors.contains(id) => {
                Ok(Outcome::changed_if(leases.insert(id, lease.clone())))
            }
            Some(_) => Err(Refusal::UnknownExecutor),
        }
    }

    /// Changes the oplog store. Refused while an executor is registered, which would go on writing to the former store.
    fn set_oplog_store(&mut self, mark: StoreMark) -> Result<Outcome, Refusal> {
        if self.state.oplog_store().is_some_and(|store| store.mark() == mark) {
            return Ok(Outcome::Unchanged);
        }
        if let Some((_, row)) = self.state.executors().next() {
            let accepted = format!(
                "no change of the oplog store while executors are registered ({} in all, such as {}); stop them first",
                self.state.executors().len(),
                row.name
            );
            return Err(Refusal::InvalidField(crate::ids::InvalidValue::new("mark", mark, accepted)));
        }
        self.remember_oplog_store(&OplogStoreRef::new(mark, ""));
        Ok(Outcome::Changed)
    }

    fn change_quotas(&mut self, command: &QuotaCommand) -> Result<Outcome, Refusal> {
        self.require_records()?;
        let before = self.state.quotas().clone();
        command.apply(&mut self.state, self.next).map_err(Refusal::InvalidField)?;
        Ok(if *self.state.quotas() == before { Outcome::Unchanged } else { Outcome::Changed })
    }

    fn steer(&mut self, request: &Request) -> Result<Outcome, Refusal> {
        if matches!(request.steer, Steer::Pin(..) | Steer::Pause | Steer::Park(_)) {
            self.require_records()?;
        }
        let outcome = self.state.steer(request)?;
        if outcome == Outcome::Changed {
            self.remarks.push(Remark::Request(request.clone()));
        }
        Ok(outcome)
    }

    fn remember_oplog_store(&mut self, store: &OplogStoreRef) {
        if self.state.oplog_store() != Some(store) {
            self.state.oplog_store = Some(Arc::new(store.clone()));
            self.oplog_store_changed = true;
        }
    }

    /// Removes executors and frees what they held.
    fn remove(&mut self, ids: &[ExecutorId], cause: Cause) -> Outcome {
        let mut outcome = Outcome::Unchanged;
        let mut freed = BTreeSet::new();
        for &id in ids {
            let Some(row) = self.state.executors.remove(id) else { continue };
            self.state.records.quotas.remove_executor(id, &row, self.next);
            self.state.records.witnessed_leases.remove(&id);

            self.changes.executors.remove(&id);
            self.changes.touched.remove(&id);
            self.changes.removed.insert(id);

            let held = self.state.held_by(id);
            freed.extend(held.owned.iter().chain(held.releasing.iter()));
            outcome = Outcome::Changed;
        }

        if outcome == Outcome::Changed {
            self.state.prune_life_drains();
        }

        for shard in freed {
            self.set(shard, |row| row.state = ShardState::Unassigned, cause);
        }
        outcome
    }

    /// Applies `change` to an executor's row.
    fn amend(&mut self, id: ExecutorId, change: impl FnOnce(&mut Executor)) -> Result<Outcome, Refusal> {
        let before = self.state.executor(id).ok_or(Refusal::UnknownExecutor)?;
        let mut after = Executor::clone(before);
        change(&mut after);
        if after == **before {
            return Ok(Outcome::Unchanged);
        }
        self.put(id, Arc::new(after));
        Ok(Outcome::Changed)
    }

    /// Starts the plan's releases and makes its grants (R24, R25, R28).
    ///
    /// New epochs are created here, in the write that grants them. The plan may have been made on an older state, so
    /// steps that no longer fit are skipped.
    fn carry_out(&mut self, plan: &Plan) -> Result<Outcome, Refusal> {
        let mut changed = false;
        for (shard, from) in &plan.releases {
            if self.state.shard(*shard).is_some_and(|row| row.state == ShardState::Owned(*from)) {
                let since = self.next;
                self.set(*shard, |row| row.state = ShardState::Releasing { from: *from, since }, Cause::Rebalance);
                changed = true;
            }
        }

        for (shard, to) in &plan.grants {
            let takes_shards = self.state.executor(*to).is_some_and(|row| row.takes_shards());
            let Some(row) = self.state.shard(*shard) else { continue };
            if takes_shards
                && row.state == ShardState::Unassigned
                && let Some(epoch) = row.epoch.max(self.state.epoch_base()).next()
            {
                let granted = Shard { epoch, state: ShardState::Owned(*to) };
                self.set(*shard, |row| *row = granted, Cause::Assign);
                changed = true;
            }
        }
        Ok(Outcome::changed_if(changed))
    }

    /// Frees those of `shards` that `executor` has provably released (R26).
    ///
    /// An executor's claim is the list of shards that it reports holding. A shard that is missing from it counts as
    /// released on two conditions. The claim must come from the releasing executor. And that executor must have known
    /// of the release: `applied` must not be older than the revision that began it.
    fn confirm(&mut self, executor: ExecutorId, applied: Revision, shards: &[ShardId]) -> Outcome {
        let mut outcome = Outcome::Unchanged;
        // No executor has been told of this write's revision or a later one, so a claim that names one proves nothing.
        if applied >= self.next {
            return outcome;
        }

        for shard in shards {
            let proven = self.state.shard(*shard).is_some_and(|row| match row.state {
                ShardState::Releasing { from, since } => from == executor && since <= applied,
                ShardState::Unassigned | ShardState::Owned(_) => false,
            });
            if proven {
                self.set(*shard, |row| row.state = ShardState::Unassigned, Cause::Released);
                outcome = Outcome::Changed;
            }
        }
        outcome
    }

    /// Raises the epoch of `shard` past `above` (R40). Refuses a value so high that the shard could run out of epochs.
    fn raise_epoch(&mut self, shard: ShardId, above: ShardEpoch) -> Result<Outcome, Refusal> {
        let invalid = |field: &str, value: u64, accepted: String| {
            Refusal::InvalidField(crate::ids::InvalidValue::new(field, value, accepted))
        };
        if above > ShardEpoch::GREATEST_FLOOR {
            return Err(invalid("epoch_floors.epoch", above.get(), format!("0 to {}", ShardEpoch::GREATEST_FLOOR)));
        }

        let count = self.state.shard_count;
        let row =
            self.state.shard(shard).ok_or_else(|| invalid("epoch_floors.shard", shard.0.into(), count.numbers()))?;

        if row.epoch > above || above == ShardEpoch::NEVER_OWNED {
            return Ok(Outcome::Unchanged);
        }

        let epoch = above.max(self.state.epoch_base()).next().expect("a floor is far below the greatest epoch");
        self.set(shard, |row| row.epoch = epoch, Cause::EpochFloor);
        Ok(Outcome::Changed)
    }

    /// Stores an executor's row, and notes the change.
    fn put(&mut self, id: ExecutorId, row: Arc<Executor>) {
        self.changes.removed.remove(&id);
        self.state.executors.insert(id, Arc::clone(&row));
        self.changes.executors.insert(id, row);
    }

    /// Applies `change` to a shard's row, checks the invariants of epochs, and notes the move.
    fn set(&mut self, shard: ShardId, change: impl FnOnce(&mut Shard), cause: Cause) {
        let from = *self.state.shard(shard).expect("the shard was found by the caller");
        let mut to = from;
        change(&mut to);
        assert!(to.epoch >= from.epoch, "S3: shard {shard} went from epoch {} to {}", from.epoch, to.epoch);

        self.state.shards.replace(shard, to);
        if let ShardState::Owned(owner) = to.state {
            // A new owner must get a higher epoch, or storage could not tell its writes from the former owner's.
            let separate = from.state == to.state || to.epoch > from.epoch;
            assert!(separate, "S2: shard {shard} to {owner} at {}", to.epoch);
        }

        self.changes.shards.insert(shard, to);
        self.changes.moves.push(Move { shard, from, to, cause });
        for row in [from, to] {
            if let ShardState::Owned(owner) = row.state
                && !self.changes.removed.contains(&owner)
            {
                self.changes.touched.insert(owner);
            }
        }
    }
}
