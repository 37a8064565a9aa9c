//! Reads *memos*: the rows that outlive an object, such as a [kept message](crate::kept) or the record of a
//! [deletion](crate::deletions). Commits write them.

use crate::batches::{Answers, Call};
use crate::messages::unavailable;
use crate::request::Request;
use crate::{Error, ObjectId, Storage, StoreError};
use futures::FutureExt;
use leasehold_persistence::objects::ObjectStore;
use leasehold_persistence::objects::memos::{Memo, MemoRead, Sort};
use leasehold_persistence::queue::KeyHash;
use leasehold_shards::Lease;
use ring::digest::{SHA256, digest};
use std::sync::Arc;
use tokio::time::Instant;

impl Call for MemoRead {
    type Answer = Vec<Memo>;

    /// The key is random, so that the deliveries to one object can share a batch.
    fn key(&self) -> KeyHash {
        rand::random()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.memos(namespace, calls)
    }
}

/// Stands for an object in the ids of memos, so that they do not show its key. It is stored, and must never change.
pub(crate) fn fingerprint(ObjectId { kind, key }: &ObjectId) -> String {
    let hash = digest(&SHA256, format!("{kind}\0{key}").as_bytes());
    let first_half = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    format!("{:032x}", u128::from_be_bytes(*first_half))
}

impl Storage {
    /// The first memo in the shard of `object` whose id begins with `prefix`. No delayed write can change it after this
    /// read, as for [`load`](Self::load). It makes one attempt.
    pub(crate) async fn memo(
        self: &Arc<Self>,
        lease: &Lease,
        object: &ObjectId,
        sort: Sort,
        prefix: &str,
    ) -> Result<Option<Memo>, Error> {
        let deadline = self.deadline();
        Request::new(self, lease, object, 0, deadline)?.fence().await?;

        let next = self.next_memo(lease.shard(), sort, prefix, deadline).await?;
        Ok(next.filter(|memo| memo.id.starts_with(prefix)))
    }

    /// The first memo in `shard` whose id is `from` or higher. It makes one attempt.
    pub(crate) async fn next_memo(
        &self,
        shard: u32,
        sort: Sort,
        from: &str,
        deadline: Instant,
    ) -> Result<Option<Memo>, Error> {
        let read = MemoRead { sort, shard, from: from.into(), limit: 1 };
        let mut found = self.memos.call(shard, read, None, deadline).await.map_err(unavailable)?;
        Ok(found.pop())
    }

    /// One memo of `sort` from each reachable shard that has any.
    pub(crate) async fn first_memos(&self, sort: Sort) -> Result<Vec<Memo>, StoreError> {
        let mut shards = self.reachable();
        shards.dedup();
        let reads = Vec::from_iter(shards.into_iter().map(|shard| MemoRead { sort, shard, from: "".into(), limit: 1 }));

        let found = self.read_partitions(
            &reads,
            |read| read.shard,
            |store, namespace, reads| async move { store.memos(namespace, &Vec::from_iter(reads)).await }.boxed(),
        );
        Ok(found.await?.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a5_the_fingerprint_of_an_object_is_the_stored_one() {
        assert_eq!(
            fingerprint(&ObjectId { kind: "cart".into(), key: "alice".into() }),
            "3c76b64b2ed7865ae9db50f9acf60861"
        );
    }
}
