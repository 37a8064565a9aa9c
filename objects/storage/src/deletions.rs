//! Remembers deletions, so that neither an older message nor a client's copy of a document undoes one (A5).
//!
//! A deleting commit stores a memo under the object's fingerprint. Its value is the database's time, and each message
//! has such a time too. So no clock of an executor decides which of the two came first.
//!
//! | Memo | Is stored for | Is removed |
//! | --- | --- | --- |
//! | `Deletion` | every object, if the database has messages at all | by the sweep, once no older message waits for the object |
//! | `DeletedDocument` | a document | by the commit that creates the document again |
//!
//! No index finds messages by their receiver, because every message would pay for it. So the sweep collects the
//! deletions of this process's shards, and reads all messages once for them together.

use crate::batches::{Answers, Call};
use crate::memos::fingerprint;
use crate::messages::unavailable;
use crate::request::Request;
use crate::sweeps::{SWEEP_EVERY, SWEPT_AT_ONCE};
use crate::{Change, Commit, Error, ObjectId, Storage, StoreError, lock};
use leasehold_persistence::objects::ObjectStore;
use leasehold_persistence::objects::memos::{Action, Memo, MemoChange, MemoRead, Sort};
use leasehold_persistence::objects::messages::{Envelope, EnvelopeRead, MessageId, StoreTime};
use leasehold_persistence::queue::KeyHash;
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once};
use tokio::time::{Instant, sleep};

/// The most deletions for which the messages are read at one time.
const MAX_COLLECTED: usize = 200_000;
/// The sweep pauses at least this many times as long as it has taken.
const PAUSE_FACTOR: u32 = 10;

/// The memos of deletions, by the fingerprints of their objects.
type Deletions = HashMap<Arc<str>, Memo>;

/// The fingerprints of a shard that are known to have no memo of a deletion, so that a new message needs no read.
///
/// A read finds the next memo from a fingerprint on. If it finds none, no higher fingerprint has one either. So in a shard
/// without deletions, a few reads cover nearly all objects. Of all commits, only the owner's add memos, so
/// that knowledge holds for the rest of its [`Period`].
#[derive(Default)]
pub(super) struct Undeleted {
    /// How many deleting commits have ended.
    deletions: AtomicU64,
    /// A fingerprint from which on there is no memo, and the period in which that was read.
    from: Mutex<Option<(Period, String)>>,
}

/// A time in which a shard keeps its fence, and no deleting commit ends.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Period {
    generation: u64,
    deletions: u64,
}

impl Undeleted {
    /// Call it when a deleting commit has ended, with any outcome.
    pub fn note_deletion(&self) {
        self.deletions.fetch_add(1, Ordering::AcqRel);
    }

    fn period(&self, generation: u64) -> Period {
        Period { generation, deletions: self.deletions.load(Ordering::Acquire) }
    }

    fn contains(&self, now: Period, fingerprint: &str) -> bool {
        lock(&self.from).as_ref().is_some_and(|(period, from)| *period == now && from.as_str() <= fingerprint)
    }

    fn note_none_from(&self, period: Period, fingerprint: String) {
        *lock(&self.from) = Some((period, fingerprint));
    }
}

impl Call for EnvelopeRead {
    type Answer = Vec<Envelope>;

    fn key(&self) -> KeyHash {
        self.from.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, _: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.envelopes(calls)
    }
}

/// When the deletion in `memo` was stored. A damaged memo counts as later than every message, which loses none.
fn time_of(memo: &Memo) -> StoreTime {
    memo.json.parse().unwrap_or(StoreTime::MAX)
}

/// Whether a message was stored before a deletion, or in the same commit.
const fn precedes(message: &Envelope, deleted_at: StoreTime) -> bool {
    message.stored_at <= deleted_at
}

impl Storage {
    /// Says that the objects of `kind` are documents. Call it before a commit that creates or deletes one.
    pub fn declare_documents(&self, kind: &Arc<str>) {
        lock(&self.document_kinds).insert(Arc::clone(kind));
    }

    /// Whether the objects of `kind` were declared to be documents.
    pub fn is_document(&self, kind: &str) -> bool {
        lock(&self.document_kinds).contains(kind)
    }

    /// The changes of memos that `commit` needs because it deletes or creates its object.
    pub(crate) fn deletion_memos(&self, commit: &Commit) -> Vec<MemoChange> {
        let change = |sort, action| MemoChange { sort, id: fingerprint(&commit.id).into(), action };
        let is_document = || self.is_document(&commit.id.kind);

        let mut changes = Vec::new();
        match commit.change {
            Change::Delete if is_document() => {
                changes.push(change(Sort::Deletion, Action::PutTime));
                changes.push(change(Sort::DeletedDocument, Action::PutTime));
            }
            // A database without the tables of effects has no messages, and must not get those tables for a deletion.
            Change::Delete if self.store.has_effects() => changes.push(change(Sort::Deletion, Action::PutTime)),
            Change::Save { .. } | Change::Replace { .. } if commit.version == 0 && is_document() => {
                changes.push(change(Sort::DeletedDocument, Action::Remove));
            }
            Change::Delete
            | Change::Save { .. }
            | Change::Replace { .. }
            | Change::Keep
            | Change::Output
            | Change::Postpone { .. } => {}
        }
        changes
    }

    /// Whether a document that has no row was deleted. Call it in the document's turn.
    ///
    /// # Errors
    /// This and the next two methods make one attempt, and fail if the database is away.
    pub async fn is_deleted_document(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> Result<bool, Error> {
        Ok(self.memo(lease, id, Sort::DeletedDocument, &fingerprint(id)).await?.is_some())
    }

    /// When the object was last deleted, if a message from before that may still wait.
    pub async fn deleted_at(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> Result<Option<StoreTime>, Error> {
        let deadline = self.deadline();
        let fence = Request::new(self, lease, id, 0, deadline)?.fence().await?;

        let shard = self.shard(lease);
        let period = shard.undeleted.period(fence.generation);
        let wanted = fingerprint(id);
        let next = self.next_memo(lease.shard(), Sort::Deletion, &wanted, deadline).await?;
        let Some(next) = next else {
            shard.undeleted.note_none_from(period, wanted);
            return Ok(None);
        };
        Ok((*next.id == wanted).then(|| time_of(&next)))
    }

    /// Whether the message `id` is from before a deletion. That also holds for one that is gone, so that it runs nothing.
    pub async fn is_stored_before(
        &self,
        sender_shard: u32,
        id: MessageId,
        deleted_at: StoreTime,
    ) -> Result<bool, Error> {
        let read = EnvelopeRead { from: id, limit: 1 };
        let found = self.envelopes.call(sender_shard, read, None, self.deadline()).await.map_err(unavailable)?;
        Ok(found.iter().all(|it| it.id != id || precedes(it, deleted_at)))
    }

    /// Whether earlier reads have shown that the object has no memo of a deletion.
    ///
    /// Rely on it only for a message that has just been sent. A restore that this owner has not noticed yet may have
    /// brought back a memo, together with the messages from before that deletion.
    pub fn is_known_undeleted(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> bool {
        let shard = self.shard(lease);
        let Some(fence) = shard.fence() else { return false };
        shard.undeleted.contains(shard.undeleted.period(fence.generation), &fingerprint(id))
    }

    /// Keeps removing the memos of deletions that no message needs. It does not return.
    pub(crate) async fn sweep_deletions(&self) {
        static WARNING: Once = Once::new();
        loop {
            match self.store.record_store_times().await {
                Ok(()) => {}
                Err(StoreError::Invalid(why)) => WARNING.call_once(|| {
                    tracing::warn!(why, "a timer that is set for a deleted object may be kept instead of creating it");
                }),
                Err(error) => tracing::debug!(%error, "the columns of messages cannot be checked; trying again"),
            }

            let began = Instant::now();
            if let Err(error) = self.remove_all_unneeded().await {
                tracing::warn!(%error, "records of deletions stay for now");
            }
            sleep(SWEEP_EVERY.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    }

    async fn remove_all_unneeded(&self) -> Result<(), StoreError> {
        let mut collected = Deletions::new();
        for Memo { shard, id, .. } in self.first_memos(Sort::Deletion).await? {
            let mut next = Some(id);
            while let Some(from) = next {
                let read = MemoRead { sort: Sort::Deletion, shard, from, limit: SWEPT_AT_ONCE + 1 };
                let mut page = self.partition(shard).store.memos(&self.namespace, &[&read]).await?.concat();
                next = page.get(SWEPT_AT_ONCE as usize).map(|first_of_next| first_of_next.id.clone());
                page.truncate(SWEPT_AT_ONCE as usize);

                collected.extend(page.into_iter().map(|memo| (memo.id.clone(), memo)));
                if collected.len() >= MAX_COLLECTED {
                    self.remove_unneeded(std::mem::take(&mut collected)).await?;
                }
            }
        }
        self.remove_unneeded(collected).await
    }

    /// Removes those `deletions` for whose objects no older message waits in any partition.
    async fn remove_unneeded(&self, mut deletions: Deletions) -> Result<(), StoreError> {
        for partition in &self.partitions {
            self.spare_needed(&*partition.store, &mut deletions).await?;
        }

        let mut unneeded = Vec::from_iter(deletions.into_values());
        unneeded.sort_by_key(|memo| self.partition_of(memo.shard));
        for of_partition in
            unneeded.chunk_by(|one, other| self.partition_of(one.shard) == self.partition_of(other.shard))
        {
            let store = &self.partition(of_partition[0].shard).store;
            for memos in of_partition.chunks(SWEPT_AT_ONCE as usize) {
                store.remove_memos(&self.namespace, Sort::Deletion, memos).await?;
            }
        }
        Ok(())
    }

    /// Takes out of `deletions` those that a message in `store` precedes.
    async fn spare_needed(&self, store: &dyn ObjectStore, deletions: &mut Deletions) -> Result<(), StoreError> {
        let mut next = Some(MessageId::MIN);
        while let Some(from) = next
            && !deletions.is_empty()
        {
            let page = store.envelopes(&[&EnvelopeRead { from, limit: SWEPT_AT_ONCE }]).await?.concat();
            next = page.get(SWEPT_AT_ONCE as usize - 1).and_then(|last| last.id.checked_add(1));

            for message in page.iter().filter(|it| *it.namespace == *self.namespace) {
                let receiver = fingerprint(&message.to);
                if deletions.get(&*receiver).is_some_and(|memo| precedes(message, time_of(memo))) {
                    deletions.remove(&*receiver);
                }
            }
        }
        Ok(())
    }
}
