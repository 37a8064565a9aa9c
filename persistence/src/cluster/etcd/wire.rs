//! The requests that the cluster store sends to etcd.
//!
//! Each write is conditional on the leader's key and on the head, and each read is linearizable.

use super::keys::Keys;
use super::plan::Part;
use super::values::{HeadValue, corrupt, decode_head};
use crate::cluster::{Error, history};
use crate::etcd::{EtcdConnection, Failure, LeaderKey};
use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse, TxnResponse};
use leasehold_model::Revision;
use leasehold_model::history::Entry;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// The largest answer that is accepted: far above the largest page.
const MAX_ANSWER: usize = 16 << 20;

/// The leader's key and the head, as a read or a transaction whose condition failed found them.
#[derive(Debug, Clone)]
pub(super) struct Seen {
    /// Whether the leader's key is the one that was created by our election.
    pub leads: bool,
    pub head: Option<HeadValue>,
    /// The etcd revision of the head's last change, or 0 if there is no head.
    pub changed_at: i64,
    /// etcd's revision when this was seen.
    pub at: i64,
}

/// How a transaction ended.
#[derive(Debug)]
pub(super) enum Sent {
    /// Stored, at this etcd revision.
    Landed(i64),
    /// Nothing was stored, because the leader's key or the head had changed.
    ConditionFailed(Seen),
    Failed(Failure),
}

/// What was sent to etcd to be stored, retries included.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub transactions: AtomicU64,
    pub bytes: AtomicU64,
}

/// One page of a listing, at one revision.
pub(super) enum Page {
    /// Keys in order, and whether there are more.
    Keys(Vec<(String, Vec<u8>)>, bool),
    /// etcd has compacted the revision, so the listing must start again.
    Compacted,
}

#[derive(Debug)]
pub(super) struct Wire {
    pub connection: EtcdConnection,
    pub keys: Keys,
    pub leader: Option<LeaderKey>,
    pub traffic: Traffic,
    /// The etcd revision of the newest change of the head that this process wrote or saw. If etcd later shows an older
    /// one, it was restored from a backup.
    newest: AtomicI64,
}

/// Whether a process leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderCheck {
    Leads,
    /// The election's key is gone, or another leader's.
    Deposed,
    /// The leader's key exists, but the head is older than one that this leadership has seen.
    Restored,
}

impl Wire {
    pub fn new(connection: EtcdConnection, keys: Keys, leader: Option<LeaderKey>) -> Self {
        Self { connection, keys, leader, traffic: Traffic::default(), newest: AtomicI64::new(0) }
    }

    /// The condition that the leader's key is the one that our election created. It is empty without a `leader`.
    fn leads(&self) -> Vec<Compare> {
        let is_unchanged =
            |leader: &LeaderKey| Compare::create_revision(leader.key.clone(), CompareOp::Equal, leader.create_revision);
        self.leader.iter().map(is_unchanged).collect()
    }

    /// Stores `part` if we lead and the head was last changed at `head_changed_at`.
    pub async fn send(&self, head_changed_at: i64, part: &Part) -> Sent {
        let answer = self.connection.call(|mut client| {
            // Build the transaction anew for each attempt. Retries are rare, and a part is too large to copy in
            // advance.
            let txn = self.storing(head_changed_at, part);
            async move { client.txn(txn).await }
        });
        match answer.await {
            Err(failed) => Sent::Failed(failed),
            Ok(answer) if answer.succeeded() => {
                self.newest.fetch_max(revision(&answer), Ordering::AcqRel);
                Sent::Landed(revision(&answer))
            }
            // Nothing was written, even if the head in the answer cannot be decoded.
            Ok(answer) => match self.seen(&answer) {
                Ok(seen) => Sent::ConditionFailed(seen),
                Err(error) => Sent::Failed(Failure::Refused(error.to_string())),
            },
        }
    }

    /// Builds the transaction for [`Self::send`], and counts it as traffic.
    fn storing(&self, head_changed_at: i64, part: &Part) -> Txn {
        let mut compares = self.leads();
        compares.push(Compare::mod_revision(self.keys.head(), CompareOp::Equal, head_changed_at));
        let leadership = self.leader.as_ref().map_or(0, |leader| leader.create_revision);

        let mut bytes = 0;
        let mut ops = Vec::new();
        for op in part.with_head(&self.keys, leadership) {
            bytes += op.key.len() + op.value.as_ref().map_or(0, Vec::len);
            ops.push(match op.value {
                Some(value) => TxnOp::put(op.key, value, None),
                None => TxnOp::delete(op.key, None),
            });
        }

        self.traffic.transactions.fetch_add(1, Ordering::Relaxed);
        self.traffic.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Txn::new().when(compares).and_then(ops).or_else(self.look_ops())
    }

    /// Reads, linearizably and at one revision, whether we lead and what the head is.
    pub async fn look(&self) -> Result<Seen, Error> {
        let txn = Txn::new().when(self.leads()).and_then(self.look_ops()).or_else(self.look_ops());
        let answer = self.connection.read(|mut client| {
            let txn = txn.clone();
            async move { client.txn(txn).await }
        });
        self.seen(&answer.await?)
    }

    fn look_ops(&self) -> Vec<TxnOp> {
        let leader = self.leader.iter().map(|leader| TxnOp::get(leader.key.clone(), None));
        [TxnOp::get(self.keys.head(), None)].into_iter().chain(leader).collect()
    }

    fn seen(&self, answer: &TxnResponse) -> Result<Seen, Error> {
        let mut seen = Seen { leads: self.leader.is_none(), head: None, changed_at: 0, at: revision(answer) };
        for read in answer.op_responses() {
            let TxnOpResponse::Get(read) = read else { continue };
            for pair in read.kvs() {
                if pair.key() == self.keys.head().as_bytes() {
                    seen.head = Some(decode_head(&self.keys.head(), pair.value())?);
                    seen.changed_at = pair.mod_revision();
                    self.newest.fetch_max(seen.changed_at, Ordering::AcqRel);
                } else {
                    seen.leads |= self.is_ours(pair);
                }
            }
        }
        Ok(seen)
    }

    fn is_ours(&self, pair: &KeyValue) -> bool {
        let ours = |leader: &LeaderKey| leader.key == pair.key() && leader.create_revision == pair.create_revision();
        self.leader.as_ref().is_some_and(ours)
    }

    /// Checks whether this process leads, by a read that begins now.
    ///
    /// The transaction must read keys to be linearizable: with only a condition, any member of etcd would answer from
    /// its own data, however old. It reads the head as well as the leader's key, because restoring a backup under a
    /// running leader brings back the key together with an older state.
    pub async fn confirm(&self) -> Result<LeaderCheck, Error> {
        let Some(leader) = &self.leader else { return Ok(LeaderCheck::Deposed) };
        let newest = self.newest.load(Ordering::Acquire);

        let read = |key: &[u8]| TxnOp::get(key, Some(GetOptions::new().with_keys_only()));
        let reads = [read(&leader.key), read(self.keys.head().as_bytes())];
        let txn = Txn::new().when(self.leads()).and_then(reads.clone()).or_else(reads);
        let answer = self.connection.read(|mut client| {
            let txn = txn.clone();
            async move { client.txn(txn).await }
        });
        let answer = answer.await?;
        if !answer.succeeded() {
            return Ok(LeaderCheck::Deposed);
        }

        let gets = answer.op_responses();
        let pairs = gets.iter().flat_map(|read| match read {
            TxnOpResponse::Get(read) => read.kvs(),
            TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => &[],
        });
        let head_changed_at =
            pairs.filter(|pair| pair.key() == self.keys.head().as_bytes()).map(KeyValue::mod_revision).max();
        Ok(if head_changed_at.unwrap_or(0) >= newest { LeaderCheck::Leads } else { LeaderCheck::Restored })
    }

    /// The next entries of the history, as they are now.
    pub async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        let prefix = self.keys.history();
        let from = self.keys.history_entry(after.next());
        let Page::Keys(pairs, _) = self.page(&prefix, from, 0, history::PAGE).await? else {
            return Err(Error::Unavailable("etcd: compacted while the history was read".into()));
        };

        let mut entries = Vec::with_capacity(pairs.len());
        for (key, value) in pairs {
            let revision = key.strip_prefix(&prefix).and_then(|number| number.parse().ok()).map(Revision);
            let revision = revision.filter(|revision| self.keys.history_entry(*revision) == key);
            let revision = revision.ok_or_else(|| corrupt(&key, "is no key of the history"))?;
            entries.push(history::decode(revision, &value));
        }
        Ok(entries)
    }

    /// Reads up to `limit` keys under `prefix`, starting with `from`, at the etcd revision `revision`. 0 means now.
    pub async fn page(&self, prefix: &str, from: String, revision: i64, limit: i64) -> Result<Page, Error> {
        // Every prefix ends with '/', and '0' is the byte after it.
        let end = format!("{}0", prefix.trim_end_matches('/'));
        let options = GetOptions::new().with_range(end).with_limit(limit).with_revision(revision);
        self.get(from, options).await
    }

    /// The cluster's oplog store at `revision`: one key or none.
    pub async fn oplog_store(&self, revision: i64) -> Result<Page, Error> {
        self.get(self.keys.oplog_store(), GetOptions::new().with_revision(revision)).await
    }

    async fn get(&self, from: String, options: GetOptions) -> Result<Page, Error> {
        let answer = self.connection.call(|client| {
            let from = from.clone();
            let options = options.clone();
            let mut client = client.kv_client().max_decoding_message_size(MAX_ANSWER);
            async move { client.get(from, Some(options)).await }
        });
        let mut answer = match answer.await {
            Ok(answer) => answer,
            Err(Failure::Compacted(_)) => return Ok(Page::Compacted),
            Err(other) => return Err(Error::Unavailable(other.why().to_owned())),
        };

        let more = answer.more();
        let pair = |pair: KeyValue| {
            let (key, value) = pair.into_key_value();
            (String::from_utf8_lossy(&key).into_owned(), value)
        };
        Ok(Page::Keys(answer.take_kvs().into_iter().map(pair).collect(), more))
    }

    /// Makes etcd discard its old versions of all keys, up to `revision`.
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        let answer = self.connection.call(|mut client| async move { client.compact(revision, None).await });
        match answer.await {
            // `Compacted` means that etcd is already compacted beyond `revision`.
            Ok(_) | Err(Failure::Compacted(_)) => Ok(()),
            Err(Failure::Refused(why)) => Err(Error::Incompatible(format!(
                "{why}: etcd 3.4.42, 3.5.28, 3.6 and later let only root compact, and history grows until etcd is full; start \
                 etcd with --auto-compaction-mode=revision --auto-compaction-retention=1000 and set \
                 store.compaction_retention_revisions = 0"
            ))),
            Err(other) => Err(Error::Unavailable(other.why().to_owned())),
        }
    }
}

fn revision(answer: &TxnResponse) -> i64 {
    answer.header().map_or(0, etcd_client::ResponseHeader::revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::EtcdOptions;
    use leasehold_harness::Etcd;
    use leasehold_model::ClusterName;

    /// What makes a load begin anew instead of failing.
    #[tokio::test]
    async fn a_page_of_a_compacted_revision_is_told_from_a_failure() {
        let etcd = Etcd::start();
        for round in ["1", "2", "3"] {
            etcd.ctl(&["put", "/leasehold/a/shards/00", round]);
        }
        let options = EtcdOptions { endpoints: etcd.endpoints(), ..EtcdOptions::default() };
        let connection = EtcdConnection::open(options).await.unwrap();
        let now = connection.revision().await.unwrap();
        let keys = Keys::of(&ClusterName::new("a").unwrap());
        let from = keys.chunks();
        let wire = Wire::new(connection, keys, None);
        let page = wire.page(&from, from.clone(), now - 1, 16).await.unwrap();
        assert!(matches!(page, Page::Keys(pairs, false) if pairs[0].1 == b"2"));
        wire.compact(now).await.unwrap();
        wire.compact(now).await.expect("compacted already");
        assert!(matches!(wire.page(&from, from.clone(), now - 1, 16).await.unwrap(), Page::Compacted));
    }
}
