//! A cache of decoded chunks, so that reading a few entries does not decompress their whole chunk each time.
//!
//! Indexes are never reused, so a cached chunk stays correct. The exception is a store that lost entries in a failover
//! or a restore. A writer must then claim the oplog again, and a claim drops the agent's cached chunks. The cache does
//! not bypass the fence: each read still asks the store first.

use crate::oplog::{Entry, EntryIndex};
use hashlink::LruCache;
use leasehold_model::AgentId;
use leasehold_model::poison::abort_or_recover;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};

/// The most bytes of entries in the cache.
const MAX_BYTES: usize = 32 << 20;
/// The most chunks in the cache.
const MAX_CHUNKS: usize = 256;

/// The entries of a chunk, ascending.
pub(super) type Entries = Arc<[Entry]>;

/// An agent and the indexes of one of its chunks.
type Key = (AgentId, RangeInclusive<EntryIndex>);

#[derive(Debug)]
struct Kept {
    entries: Entries,
    bytes: usize,
}

/// The recently used chunks of all agents.
#[derive(Debug)]
pub(super) struct Cache(Mutex<LruCache<Key, Kept>>);

impl Default for Cache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CHUNKS)))
    }
}

impl Cache {
    /// The chunk of `agent` that holds entry `at`.
    pub fn find(&self, agent: &AgentId, at: EntryIndex) -> Option<Entries> {
        let mut chunks = self.lock();
        let key = chunks
            .iter()
            .map(|(key, _)| key)
            .rfind(|(owner, indexes)| owner == agent && indexes.contains(&at))?
            .clone();
        chunks.get(&key).map(|kept| Arc::clone(&kept.entries))
    }

    pub fn forget(&self, agent: &AgentId) {
        self.lock().retain(|(owner, _), _| owner != agent);
    }

    pub fn keep(&self, agent: &AgentId, entries: &Entries) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        let size = |entry: &Entry| {
            size_of::<Entry>() + entry.entry.body.len() + entry.entry.key.as_ref().map_or(0, String::len)
        };
        let bytes = entries.iter().map(size).sum();
        if bytes > MAX_BYTES {
            return;
        }

        let mut chunks = self.lock();
        chunks.insert((agent.clone(), first.index..=last.index), Kept { entries: Arc::clone(entries), bytes });
        let mut total: usize = chunks.iter().map(|(_, kept)| kept.bytes).sum();
        while total > MAX_BYTES
            && let Some((_, oldest)) = chunks.remove_lru()
        {
            total -= oldest.bytes;
        }
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<Key, Kept>> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oplog::{EntryKind, NewEntry, Writer};
    use leasehold_model::{ExecutorId, ShardEpoch};

    fn agent(key: &str) -> AgentId {
        AgentId::new(format!("counter/{key}")).unwrap()
    }

    fn chunk(indexes: RangeInclusive<u64>, body_bytes: usize) -> Entries {
        let writer = Writer { epoch: ShardEpoch::owned(1).unwrap(), executor: ExecutorId::from_u128(1) };
        let entry = NewEntry { kind: EntryKind::Invocation, key: None, body: vec![0; body_bytes] };
        indexes.map(|index| Entry { index: EntryIndex(index), writer, entry: entry.clone() }).collect()
    }

    fn has(cache: &Cache, key: &str, at: u64) -> bool {
        cache.find(&agent(key), EntryIndex(at)).is_some()
    }

    #[test]
    fn a_chunk_is_found_by_each_of_its_indexes_until_its_agent_is_forgotten() {
        let cache = Cache::default();
        cache.keep(&agent("a"), &chunk(2..=4, 0));
        cache.keep(&agent("b"), &chunk(4..=5, 0));
        assert_eq!([1, 2, 3, 4, 5].map(|at| has(&cache, "a", at)), [false, true, true, true, false]);
        cache.forget(&agent("a"));
        assert!(!has(&cache, "a", 4) && has(&cache, "b", 4));
    }

    #[test]
    fn beyond_either_limit_the_least_recently_used_chunk_goes() {
        for (fitting, body_bytes) in [(MAX_CHUNKS as u64, 0), (3, MAX_BYTES / 4)] {
            let cache = Cache::default();
            let keep = |at, body_bytes| cache.keep(&agent("a"), &chunk(at..=at, body_bytes));
            (1..=fitting).for_each(|at| keep(at, body_bytes));
            assert!(has(&cache, "a", 1));
            keep(fitting + 1, body_bytes);
            // Too large to keep, so it evicts nothing.
            keep(fitting + 2, MAX_BYTES);
            let missing: Vec<_> = (1..=fitting + 2).filter(|at| !has(&cache, "a", *at)).collect();
            assert_eq!(missing, [2, fitting + 2]);
        }
    }
}
