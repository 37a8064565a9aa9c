//! Reads the whole state, page by page at one revision.

use super::keys::Keys;
use super::values::{corrupt, decode_chunk, decode_executor, decode_oplog_store};
use super::wire::{Page, Seen, Wire};
use crate::cluster::{Error, check_head};
use leasehold_model::state::{ClusterState, Head, StateRows};
use leasehold_model::{ClusterName, Revision, ShardCount, ShardId};

/// How often a load is tried if etcd keeps compacting the revision that it reads.
const MAX_LOAD_ATTEMPTS: usize = 8;

pub(super) type Pairs = Vec<(String, Vec<u8>)>;

/// A range of keys that is read page by page.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Chunks,
    Executors,
    Records,
    Journal,
}

/// Reads the state. Also returns the head as it was at that moment.
pub(super) async fn load(
    wire: &Wire,
    cluster: &ClusterName,
    shard_count: ShardCount,
) -> Result<(ClusterState, Seen), Error> {
    load_as_of(wire, cluster, shard_count, || wire.look()).await
}

/// As [`load`], at the etcd revision that `look` returns. If that is compacted meanwhile, `look` is called again.
async fn load_as_of<F: Future<Output = Result<Seen, Error>>>(
    wire: &Wire,
    cluster: &ClusterName,
    shard_count: ShardCount,
    look: impl Fn() -> F,
) -> Result<(ClusterState, Seen), Error> {
    for _ in 0..MAX_LOAD_ATTEMPTS {
        let seen = look().await?;
        if !seen.leads {
            return Err(not_ours());
        }
        let stored = seen.head.as_ref().filter(|head| head.revision > Revision(0));
        if let Some(head) = stored {
            check_head(&head.head(), cluster, shard_count)?;
            if !head.is_complete() {
                tracing::warn!(
                    revision = head.revision.0,
                    part = head.part,
                    parts = head.parts,
                    "the last writer ended between the parts of a write"
                );
            }
        }

        let Some(executors) = pages(wire, Kind::Executors, seen.at).await? else { continue };
        let Some(chunks) = pages(wire, Kind::Chunks, seen.at).await? else { continue };
        let Some(records) = pages(wire, Kind::Records, seen.at).await? else { continue };
        let Page::Keys(oplog_store, _) = wire.oplog_store(seen.at).await? else { continue };
        let oplog_store = oplog_store.first().map(|(key, value)| decode_oplog_store(key, value)).transpose()?;

        let is_stored = stored.is_some();
        let head = stored.map_or_else(
            || Head { cluster: cluster.clone(), shard_count, revision: Revision(0) },
            super::values::HeadValue::head,
        );
        if !is_stored && let Some((key, _)) = executors.iter().chain(&chunks).chain(&records).next() {
            return Err(corrupt(&wire.keys.head(), format!("there is none, beside {key}")));
        }
        let state = assemble(&wire.keys, head, executors, chunks)?.with_oplog_store(oplog_store);
        return Ok((with_records(&wire.keys, state, records)?, seen));
    }
    Err(Error::Unavailable(format!("etcd: compacted under {MAX_LOAD_ATTEMPTS} attempts to read the state")))
}

pub(super) fn not_ours() -> Error {
    Error::NotOwner("the election's key is gone, or another leader's".into())
}

/// Reads all keys of `kind` at the etcd revision `revision`, where 0 means now. Returns `None` if that revision was
/// compacted.
pub(super) async fn pages(wire: &Wire, kind: Kind, revision: i64) -> Result<Option<Pairs>, Error> {
    let mut all = Pairs::new();
    // A chunk is at most 100 KiB, a piece of the journal 16 KiB, an executor or a record about 1 KiB.
    let (prefix, keys_a_page) = match kind {
        Kind::Chunks => (wire.keys.chunks(), 16),
        Kind::Executors => (wire.keys.executors(), 512),
        Kind::Records => (wire.keys.records(), 1024),
        Kind::Journal => (wire.keys.journal(), 64),
    };

    let mut from = prefix.clone();
    loop {
        let page = wire.page(&prefix, from, revision, keys_a_page).await?;
        let Page::Keys(keys, more) = page else { return Ok(None) };
        all.extend(keys);
        match all.last() {
            // The smallest key after `last` is `last` with a zero byte appended. A page has at least one key, so the
            // loop ends.
            Some((last, _)) if more => from = format!("{last}\0"),
            _ => return Ok(Some(all)),
        }
    }
}

pub(super) fn assemble(keys: &Keys, head: Head, executors: Pairs, chunks: Pairs) -> Result<ClusterState, Error> {
    let mut rows = StateRows::new(head);
    for (key, value) in executors {
        let id = keys.executor_of(&key).ok_or_else(|| corrupt(&key, "is no executor's key"))?;
        rows.executor(id, decode_executor(&key, &value)?);
    }

    for (key, value) in chunks {
        let chunk = keys.chunk_of(&key).ok_or_else(|| corrupt(&key, "is no chunk's key"))?;
        for (shard, row) in decode_chunk(&key, Keys::first_shard(chunk), &value)? {
            if Keys::first_shard(chunk) > shard || shard - Keys::first_shard(chunk) >= CHUNK {
                return Err(corrupt(&key, format!("shard {shard} belongs to another chunk")));
            }
            if let Some(executor) = row.state.executor().filter(|executor| !rows.has_executor(*executor)) {
                return Err(corrupt(&key, format!("shard {shard} is {executor}'s, which is not stored")));
            }
            rows.shard(ShardId(shard), row).map_err(|broken| corrupt(&key, broken))?;
        }
    }
    rows.finish().map_err(|broken| corrupt(&keys.head(), broken))
}

fn with_records(keys: &Keys, state: ClusterState, stored: Pairs) -> Result<ClusterState, Error> {
    let prefix = keys.records().len();
    let mut records = Vec::with_capacity(stored.len());
    for (key, value) in stored {
        let value = String::from_utf8(value).map_err(|why| corrupt(&key, why))?;
        records.push((key[prefix..].to_owned(), value));
    }
    state.with_records(records).map_err(|damaged| corrupt(&keys.record(&damaged.key), damaged.what))
}

const CHUNK: u32 = 1024;
const _: () = assert!(CHUNK as usize == leasehold_model::state::CHUNK);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::{EtcdConnection, EtcdOptions};
    use leasehold_harness::Etcd;
    use std::cell::RefCell;
    use std::future::ready;

    /// What the state is read at is compacted between the look at the head and the pages, once or for ever.
    #[tokio::test]
    async fn a_load_whose_revision_is_compacted_under_it_begins_anew_and_not_for_ever() {
        let etcd = Etcd::start();
        let options = EtcdOptions { endpoints: etcd.endpoints(), ..EtcdOptions::default() };
        let cluster = ClusterName::new("a").unwrap();
        let connection = EtcdConnection::open(options).await.unwrap();
        let wire = Wire::new(connection, Keys::of(&cluster), None);
        let count = ShardCount::new(8).unwrap();
        let stale = wire.look().await.unwrap();
        etcd.ctl(&["put", "/elsewhere", "1"]);
        wire.compact(wire.look().await.unwrap().at).await.unwrap();

        let looks = RefCell::new(vec![wire.look().await.unwrap(), stale.clone(), stale.clone()]);
        let look = || ready(Ok(looks.borrow_mut().pop().expect("no more than three looks")));
        let (state, seen) = load_as_of(&wire, &cluster, count, look).await.unwrap();
        assert_eq!(state, ClusterState::empty(cluster.clone(), count));
        assert!(looks.borrow().is_empty() && seen.at > stale.at, "{seen:?}");

        let told = load_as_of(&wire, &cluster, count, || ready(Ok(stale.clone()))).await.unwrap_err();
        assert!(matches!(&told, Error::Unavailable(why) if why.contains("compacted under 8 attempts")), "{told}");
    }
}
