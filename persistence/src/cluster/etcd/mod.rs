//! The cluster store on etcd, for managers of which one is elected to lead.
//!
//! The *head* is the key that has the cluster's revision, and every transaction rewrites it. Every transaction has two
//! conditions. The leader's key must still be the one that this leader's election created. And the head must not have
//! changed since this store last saw it.
//!
//! A write that is too large for one transaction is split into *parts* (see `plan`). A part has *landed* once etcd has
//! stored it.
//!
//! A write whose outcome is unknown stays *pending*, and the store *settles* it before the next load or write. If its
//! first part has landed, the other parts are stored too. Otherwise the store *fences* the write: it rewrites the head,
//! so that a request that is still under way fails its condition.
//!
//! etcd has revisions of its own. They are `i64` here, and the cluster's are [`Revision`].

#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod journal;
mod keys;
mod load;
mod plan;
mod values;
mod wire;

use super::{Counters, Error, StateStore, Transaction};
use crate::etcd::{EtcdConnection, Failure, LeaderKey, Limit};
use async_trait::async_trait;
use keys::Keys;
use leasehold_model::history::Entry;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use load::not_ours;
use plan::{Limits, Part, Planned, Rows};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex as SyncMutex};
use tokio::sync::Mutex;
use values::HeadValue;
use wire::{LeaderCheck, Seen, Sent, Wire};

/// How many commits are remembered with their etcd revision, for compaction.
const MAX_REMEMBERED_COMMITS: usize = 64;
/// How often settling a write reads the head before it gives up.
const MAX_SETTLE_ROUNDS: usize = 8;

/// One leadership's handle on the store.
#[derive(Debug)]
pub struct EtcdClusterStore {
    cluster: ClusterName,
    wire: Wire,
    counters: Arc<Counters>,
    inner: Mutex<Inner>,
    /// Commits with the etcd revision that they made, oldest first.
    recent_commits: SyncMutex<VecDeque<(Revision, i64)>>,
    /// The revision of the last compaction that etcd carried out or refused.
    compacted: AtomicI64,
    /// For tests: a commit stops once this many of its parts have landed.
    interrupt_after: AtomicUsize,
}

#[derive(Debug, Default)]
struct Inner {
    known: Option<Known>,
    pending: Option<Pending>,
    /// The size limits of a transaction. They shrink when etcd refuses one as too large.
    limits: Limits,
}

/// What is stored, as far as this store has read or written it.
#[derive(Debug)]
struct Known {
    rows: Rows,
    head: Option<HeadValue>,
    /// The etcd revision of the head's last change; 0 if there is none.
    changed_at: i64,
}

/// A write that was begun and whose end is not known.
#[derive(Debug)]
struct Pending {
    tag: u128,
    expected: Revision,
    planned: Planned,
    /// How many rows the write changes. This and `bytes` are added to the counters when the write is complete.
    rows: u64,
    bytes: u64,
    /// How many parts are known to be stored.
    landed: usize,
    /// The etcd revision of the head's last change after these parts.
    changed_at: i64,
    /// The head before the write.
    before: Option<HeadValue>,
    /// The next part, or a fence, was sent and its answer is not known.
    in_doubt: bool,
}

/// Why a pending write could not be completed.
enum Stuck {
    /// The next part was provably not written.
    NotWritten(String),
    /// The next part may have been written.
    Unknown(String),
    /// No further part can be written. [`StateStore::commit`] also uses this for a write that could not begin.
    Over(Error),
}

/// What was sent to etcd to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdTraffic {
    /// The number of transactions, including those that etcd did not store.
    pub transactions: u64,
    /// Bytes of the keys and values in them.
    pub bytes: u64,
}

impl EtcdClusterStore {
    /// The store of `cluster`, which can write for as long as the key `leader` exists.
    ///
    /// # Panics
    /// If `leader` has no creation revision. In etcd, a missing key has the creation revision 0, so the check for
    /// leadership would pass when the key is gone.
    #[must_use]
    pub fn new(connection: EtcdConnection, cluster: &ClusterName, leader: LeaderKey) -> Self {
        assert!(leader.create_revision > 0, "a leader's key without a creation revision");
        Self {
            cluster: cluster.clone(),
            wire: Wire::new(connection, Keys::of(cluster), Some(leader)),
            counters: Arc::default(),
            inner: Mutex::default(),
            recent_commits: SyncMutex::default(),
            compacted: AtomicI64::new(0),
            interrupt_after: AtomicUsize::new(usize::MAX),
        }
    }

    /// How often the store was used since it was made.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }

    /// What this store has sent to be stored.
    #[must_use]
    pub fn traffic(&self) -> EtcdTraffic {
        let traffic = &self.wire.traffic;
        EtcdTraffic {
            transactions: traffic.transactions.load(Ordering::Relaxed),
            bytes: traffic.bytes.load(Ordering::Relaxed),
        }
    }

    /// Lets the next writes stop with an unknown outcome once this many of their parts are stored, as if the process
    /// died there.
    #[cfg(feature = "conformance")]
    pub fn interrupt_after(&self, parts: Option<usize>) {
        self.interrupt_after.store(parts.unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Stores the remaining parts of the pending write. After `Ok`, the write is complete and nothing is pending.
    async fn send_parts(&self, inner: &mut Inner) -> Result<(), Stuck> {
        while let Some(pending) = &mut inner.pending
            && let Some(part) = pending.planned.parts.get(pending.landed)
        {
            if pending.landed >= self.interrupt_after.load(Ordering::Relaxed) {
                return Err(Stuck::Unknown("interrupted by a test".into()));
            }

            // Set this before the call, so that it stays set if the future is dropped.
            pending.in_doubt = true;
            match self.wire.send(pending.changed_at, part).await {
                Sent::Landed(at) => pending.has_landed(pending.landed + 1, at),
                Sent::ConditionFailed(seen) => pending.on_condition_failed(seen).map_err(Stuck::Over)?,
                Sent::Failed(Failure::NotSent(why) | Failure::Refused(why) | Failure::Compacted(why)) => {
                    pending.in_doubt = false;
                    return Err(Stuck::NotWritten(why));
                }
                Sent::Failed(Failure::TooLarge(limit, why)) => {
                    pending.in_doubt = false;
                    inner.limits = inner
                        .limits
                        .tightened(limit, part)
                        .ok_or_else(|| Stuck::Over(indivisible(limit, &why, part)))?;
                    let Limits { operations, bytes } = inner.limits;
                    tracing::warn!(
                        flag = limit.flag(),
                        operations,
                        bytes,
                        "etcd takes less than its default; writes are split smaller"
                    );
                    pending.planned.split_smaller(&self.wire.keys, pending.landed, inner.limits);
                }
                Sent::Failed(Failure::Unknown(why)) => return Err(Stuck::Unknown(why)),
                // The server has finished with the request, so the head now shows whether the part landed.
                Sent::Failed(Failure::Ended(why)) => {
                    let seen = self.wire.look().await.map_err(|error| Stuck::Unknown(error.to_string()))?;
                    if !pending.advances_to(&seen) {
                        pending.in_doubt = false;
                        return Err(Stuck::NotWritten(why));
                    }
                }
            }
        }

        self.complete(inner);
        Ok(())
    }

    /// Records that all parts of the pending write have landed.
    fn complete(&self, inner: &mut Inner) {
        let Some(pending) = inner.pending.take() else { return };
        self.counters.committed(pending.rows, pending.bytes);
        let head = pending.planned.parts.into_iter().next_back().map(|part| part.head);
        let rows = pending.planned.after;
        self.remember_commit(rows.revision, pending.changed_at);
        inner.known = Some(Known { rows, head, changed_at: pending.changed_at });
    }

    fn remember_commit(&self, revision: Revision, etcd_revision: i64) {
        let mut commits = self.recent_commits.lock().unwrap_or_else(abort_or_recover);
        commits.push_back((revision, etcd_revision));
        if commits.len() > MAX_REMEMBERED_COMMITS {
            commits.pop_front();
        }
    }

    /// Makes the outcome of the pending write final, if there is such a write. Returns whether it is stored.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the outcome could not be learnt, and then the write is still pending. A fatal error if
    /// nothing more can be written.
    async fn settle(&self, inner: &mut Inner) -> Result<bool, Error> {
        for _ in 0..MAX_SETTLE_ROUNDS {
            let Some(pending) = &mut inner.pending else { return Ok(false) };
            if pending.landed == 0 && !pending.in_doubt {
                inner.pending = None;
                return Ok(false);
            }

            let seen = self.wire.look().await?;
            if pending.advances_to(&seen) || pending.landed > 0 {
                return self.finish(inner).await;
            }
            if !seen.leads {
                inner.pending = None;
                return Err(not_ours());
            }

            let is_fenced = seen.head.as_ref().is_some_and(|head| head.fenced == Some(pending.tag.into()));
            if is_fenced || seen.changed_at != pending.changed_at {
                // The head has changed, so the write's condition can never hold again.
                if is_fenced && let Some(known) = &mut inner.known {
                    known.head = seen.head;
                    known.changed_at = seen.changed_at;
                }
                inner.pending = None;
                return Ok(false);
            }

            self.fence(pending).await?;
        }
        Err(Error::Unavailable("etcd: the head kept changing while a write was looked up".into()))
    }

    /// Stores what is left of a write whose first part is stored.
    async fn finish(&self, inner: &mut Inner) -> Result<bool, Error> {
        match self.send_parts(inner).await {
            Ok(()) => Ok(true),
            Err(Stuck::NotWritten(why) | Stuck::Unknown(why)) => Err(Error::Unavailable(why)),
            Err(Stuck::Over(error)) => {
                inner.pending = None;
                Err(error)
            }
        }
    }

    /// Rewrites the head without changing the state, so that the pending write can never land. The next read of the
    /// head shows whether that worked.
    async fn fence(&self, pending: &Pending) -> Result<(), Error> {
        let rows = &pending.planned.after;
        let before = pending.before.as_ref();
        let head = HeadValue::fencing(before, &rows.cluster, rows.shard_count, pending.tag);
        match self.wire.send(pending.changed_at, &Part { ops: Vec::new(), head }).await {
            Sent::Landed(_) | Sent::ConditionFailed(_) => Ok(()),
            Sent::Failed(failed) => Err(Error::Unavailable(failed.why().to_owned())),
        }
    }

    /// Plans `write` on top of the known rows, and makes it the pending write.
    async fn begin(&self, inner: &mut Inner, write: &Transaction) -> Result<(), Error> {
        self.settle(inner).await?;

        let found = inner.known.as_ref().map(|known| known.rows.revision);
        let found = match found {
            Some(found) if found == write.expected => found,
            // Nothing was loaded yet, or the caller expects another revision than this store saw last.
            Some(_) | None => {
                let seen = self.wire.look().await?;
                if !seen.leads {
                    return Err(not_ours());
                }
                seen.revision()
            }
        };
        let Some(known) = inner.known.as_ref().filter(|known| known.rows.revision == write.expected) else {
            return Err(Error::Conflict { expected: write.expected, found });
        };

        inner.pending = Some(Pending {
            tag: write.tag,
            expected: write.expected,
            planned: known.rows.plan(&self.wire.keys, write, inner.limits),
            rows: write.rows(),
            bytes: write.bytes(),
            landed: 0,
            changed_at: known.changed_at,
            before: known.head.clone(),
            in_doubt: false,
        });
        Ok(())
    }
}

/// The error for a part that etcd refuses as too large although it has only one key beside the head.
fn indivisible(limit: Limit, why: &str, part: &Part) -> Error {
    let keys = part.ops.len() + 1;
    let bytes: usize = part.ops.iter().map(plan::Op::bytes).sum();
    Error::Incompatible(format!(
        "{why}: a write of {keys} keys and {bytes} bytes cannot be split further; raise etcd's {}",
        limit.flag()
    ))
}

impl Seen {
    fn revision(&self) -> Revision {
        self.head.as_ref().map_or(Revision(0), |head| head.revision)
    }
}

impl Pending {
    fn has_landed(&mut self, landed: usize, at: i64) {
        self.landed = landed;
        self.changed_at = at;
        self.in_doubt = false;
    }

    /// If the head shows that more parts of this write have landed than was known, records that and returns `true`.
    fn advances_to(&mut self, seen: &Seen) -> bool {
        let part = seen.head.as_ref().filter(|head| head.has(self.tag)).map_or(0, |head| head.part);
        let advances = part > self.landed;
        if advances {
            self.has_landed(part, seen.changed_at);
        }
        advances
    }

    /// Handles a part whose condition failed. That is an error, unless the part had landed already.
    fn on_condition_failed(&mut self, seen: Seen) -> Result<(), Error> {
        if self.advances_to(&seen) {
            return Ok(());
        }
        if !seen.leads {
            return Err(not_ours());
        }
        Err(Error::Conflict { expected: self.expected, found: seen.revision() })
    }
}

/// Refuses a store that has another cluster's name or shard count. A standby checks this when it starts, so it works
/// without the leadership.
///
/// # Errors
/// As [`StateStore::load`].
pub async fn check_stored(
    connection: &EtcdConnection,
    cluster: &ClusterName,
    shard_count: ShardCount,
) -> Result<(), Error> {
    let wire = Wire::new(connection.clone(), Keys::of(cluster), None);
    match wire.look().await?.head.filter(|head| head.revision > Revision(0)) {
        Some(head) => super::check_head(&head.head(), cluster, shard_count),
        None => Ok(()),
    }
}

#[async_trait]
impl StateStore for EtcdClusterStore {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        Counters::add(&self.counters.loads, 1);
        let mut inner = self.inner.lock().await;
        // Settle first, so that no earlier write can land after the state was read.
        self.settle(&mut inner).await?;
        if *cluster != self.cluster {
            return Err(Error::Incompatible(format!(
                "the store belongs to cluster {:?}, this process is configured for cluster {:?}",
                self.cluster.as_str(),
                cluster.as_str()
            )));
        }

        journal::recover(&self.wire, &mut inner.limits).await?;
        let (state, seen) = load::load(&self.wire, cluster, shard_count).await?;

        self.remember_commit(state.revision, seen.changed_at);
        let mut rows = Rows::of(&state);
        rows.excludes_older_managers = seen.head.as_ref().is_some_and(HeadValue::excludes_older_managers);
        inner.known = Some(Known { rows, head: seen.head, changed_at: seen.changed_at });
        Ok(state)
    }

    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        write.check()?;
        let mut inner = self.inner.lock().await;
        let begun = self.begin(&mut inner, write).await;
        let stuck = match begun {
            Ok(()) => match self.send_parts(&mut inner).await {
                Ok(()) => return Ok(()),
                Err(stuck) => stuck,
            },
            Err(error) => Stuck::Over(error),
        };

        Counters::add(&self.counters.refused, 1);
        let landed = inner.pending.as_ref().map_or(0, |pending| pending.landed);
        match stuck {
            Stuck::NotWritten(why) if landed == 0 => {
                inner.pending = None;
                Err(Error::Unavailable(why))
            }
            // The write may be partly stored. `outcome` will complete it or fence it.
            Stuck::NotWritten(why) | Stuck::Unknown(why) => {
                Err(Error::Unknown(format!("{why} ({landed} parts stored)")))
            }
            Stuck::Over(error) => {
                // An earlier write that could not be settled stays pending.
                if !matches!(error, Error::Unavailable(_)) {
                    inner.pending = None;
                }
                Err(error)
            }
        }
    }

    fn keeps_records(&self) -> bool {
        true
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        self.wire.history(after).await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        Counters::add(&self.counters.outcomes, 1);
        let mut inner = self.inner.lock().await;
        if inner.pending.as_ref().is_some_and(|pending| pending.tag == tag) {
            return self.settle(&mut inner).await;
        }
        let head = self.wire.look().await?.head;
        Ok(head.is_some_and(|head| head.has(tag) && head.is_complete()))
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        Counters::add(&self.counters.confirmations, 1);
        match self.wire.confirm().await? {
            LeaderCheck::Leads => Ok(()),
            LeaderCheck::Deposed => Err(not_ours()),
            LeaderCheck::Restored => Err(Error::NotOwner(format!(
                "{} in etcd is older than what this manager has seen: a backup was restored under it",
                self.wire.keys.head()
            ))),
        }
    }

    /// Compacts etcd's history. It keeps the etcd revision that committed `upto`, all later ones, and
    /// `compaction_retention_revisions` earlier ones.
    ///
    /// To spare etcd the work, this does nothing until at least a tenth of that number can be discarded.
    async fn compact(&self, upto: Revision) -> Result<(), Error> {
        let retention = self.wire.connection.options().compaction_retention_revisions;
        let Ok(retention @ 1..) = i64::try_from(retention) else { return Ok(()) };

        let committed_at = {
            let commits = self.recent_commits.lock().unwrap_or_else(abort_or_recover);
            commits.iter().rev().find(|(revision, _)| *revision <= upto).map(|(_, at)| *at)
        };
        let Some(committed_at) = committed_at else { return Ok(()) };
        let target = committed_at - retention;
        let before = self.compacted.load(Ordering::Relaxed);
        if target <= 0 || target - before < (retention / 10).max(1) {
            return Ok(());
        }

        let outcome = self.wire.compact(target).await;
        // A refusal counts as done too. Otherwise it would be repeated and logged after every write.
        if matches!(outcome, Ok(()) | Err(Error::Incompatible(_))) {
            self.compacted.fetch_max(target, Ordering::Relaxed);
        }
        outcome
    }
}
