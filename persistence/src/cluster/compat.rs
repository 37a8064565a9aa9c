//! The released trait of the manager's store, whose write comes in two parts. Every [`StateStore`] is a [`ClusterStore`], and
//! [`adapt`] goes the other way.

use super::{Error, StateStore, Transaction};
use async_trait::async_trait;
use leasehold_model::command::Changes;
use leasehold_model::history::{Entry, HistoryWrite};
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::records::RecordChanges;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use std::sync::Arc;

/// One compare-and-swap: `changes` take the store from revision `expected` to `next`.
///
/// Kept for released programs. Its successor is [`Transaction`].
#[derive(Debug, Clone)]
pub struct Write {
    /// Unique to this write: how an unknown outcome is looked up.
    pub tag: u128,
    /// The revision the writer believes is stored; 0 on an empty store.
    pub expected: Revision,
    /// The revision after it.
    pub next: Revision,
    /// What changes.
    pub changes: Changes,
}

/// What is stored in the same transaction as a [`Write`].
///
/// Kept for released programs. Its successor is [`Transaction`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct WriteExtras {
    /// The cluster's oplog store, if it changes. [`ClusterStore::load`] gives it back by [`ClusterState::with_oplog_store`].
    pub oplog_store: Option<OplogStoreRef>,
    /// Changes of the history. [`ClusterStore::history`] gives it back.
    pub history: HistoryWrite,
    /// Changes of the records of quotas and gateways. [`ClusterStore::load`] gives them back by [`ClusterState::with_records`].
    pub records: RecordChanges,
}

/// Where the committed [`ClusterState`] lives. Every method is one round trip; callers bound the time.
///
/// Kept for released programs. Its successor is [`StateStore`].
///
/// Dropping a returned future must be safe: the write then has an unknown outcome.
#[async_trait]
pub trait ClusterStore: Send + Sync + 'static {
    /// Reads the state linearizably; on an empty store, the empty state of `cluster` with `shard_count` shards at revision 0.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the store has another cluster name or shard count; [`Error::Corrupt`] with the place.
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error>;

    /// Writes all of `write` or nothing, only if the store is at `write.expected` and this process owns it.
    ///
    /// # Errors
    /// Three kinds: refused (nothing written), unavailable (nothing written), unknown.
    async fn commit(&self, write: &Write) -> Result<(), Error>;

    /// As [`ClusterStore::commit`], and stores the extras in the same write. The default drops them: then a cluster
    /// remembers them for one leadership only.
    ///
    /// # Errors
    /// As [`ClusterStore::commit`].
    async fn commit_with(&self, write: &Write, _: &WriteExtras) -> Result<(), Error> {
        self.commit(write).await
    }

    /// Whether [`WriteExtras::records`] are stored, all or none with their write, and loaded again. If not, a manager refuses
    /// quotas, pins, the pause and gateways with tunnels.
    fn keeps_records(&self) -> bool {
        false
    }

    /// The next few entries of the history after this revision, oldest first. Empty when there are no more.
    ///
    /// # Errors
    /// Whatever the store said.
    async fn history(&self, _after: Revision) -> Result<Vec<Entry>, Error> {
        Ok(Vec::new())
    }

    /// Whether the write tagged `tag` is the last one stored. Asked only by its writer, before it writes anything else.
    ///
    /// `false` is a promise: the write is not stored and never will be, whatever of it is still under way. A store that cannot see that by itself
    /// (an answer that was lost, a transaction that its server still holds) fences the write off before it answers, or fails with
    /// [`Error::Unavailable`] and is asked again.
    ///
    /// # Errors
    /// As [`ClusterStore::load`]; `Unknown` is not an answer to this question.
    async fn outcome(&self, tag: u128) -> Result<bool, Error>;

    /// R7: confirms, by a linearizable check that begins now, that this process still owns the store.
    ///
    /// # Errors
    /// [`Error::NotOwner`] when it provably does not; anything else when it could not be confirmed.
    async fn confirm_leadership(&self) -> Result<(), Error>;

    /// As [`StateStore::timeline`].
    ///
    /// # Errors
    /// Whatever the store said.
    async fn timeline(&self) -> Result<Option<u32>, Error> {
        Ok(None)
    }

    /// Forgets history that nothing needs, up to and including `upto`. A failure delays nothing.
    ///
    /// # Errors
    /// Whatever the store said.
    async fn compact(&self, upto: Revision) -> Result<(), Error>;
}

impl From<Write> for Transaction {
    fn from(Write { tag, expected, next, changes }: Write) -> Self {
        Self::new(tag, expected, next, changes)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<S: StateStore + ?Sized> ClusterStore for S {
    async fn commit(&self, write: &Write) -> Result<(), Error> {
        StateStore::commit(self, &write.clone().into()).await
    }

    async fn commit_with(&self, write: &Write, extras: &WriteExtras) -> Result<(), Error> {
        let WriteExtras { oplog_store, history, records } = extras.clone();
        StateStore::commit(self, &Transaction { oplog_store, history, records, ..write.clone().into() }).await
    }

    fn keeps_records(&self) -> bool {
        StateStore::keeps_records(self)
    }

    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        StateStore::load(self, cluster, shard_count).await
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        StateStore::history(self, after).await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        StateStore::outcome(self, tag).await
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        StateStore::confirm_leadership(self).await
    }

    async fn timeline(&self) -> Result<Option<u32>, Error> {
        StateStore::timeline(self).await
    }

    async fn compact(&self, upto: Revision) -> Result<(), Error> {
        StateStore::compact(self, upto).await
    }
}

/// Lets a manager run on `store`.
#[must_use]
pub fn adapt(store: Arc<dyn ClusterStore>) -> Arc<dyn StateStore> {
    Arc::new(Released(store))
}

struct Released(Arc<dyn ClusterStore>);

#[async_trait]
impl StateStore for Released {
    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        let Transaction { tag, expected, next, changes, oplog_store, history, records } = write.clone();
        self.0
            .commit_with(&Write { tag, expected, next, changes }, &WriteExtras { oplog_store, history, records })
            .await
    }

    fn keeps_records(&self) -> bool {
        self.0.keeps_records()
    }

    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        self.0.load(cluster, shard_count).await
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        self.0.history(after).await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        self.0.outcome(tag).await
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.0.confirm_leadership().await
    }

    async fn timeline(&self) -> Result<Option<u32>, Error> {
        self.0.timeline().await
    }

    async fn compact(&self, upto: Revision) -> Result<(), Error> {
        self.0.compact(upto).await
    }
}
