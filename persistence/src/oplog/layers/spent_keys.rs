//! Finds the idempotency keys that a move to the archive may drop.
//!
//! Each archived key keeps a row in the store, and a gateway generates a key for every call that has none. Such a key is
//! *spent* once a later key of its series has been seen (see [`leasehold_model::generated_key`]), at any agent. What a
//! process has seen is only in its memory. A key that it cannot prove spent stays, which costs a row and nothing else.

use crate::oplog::{Entry, EntryIndex, NewEntry};
use hashlink::LruCache;
use leasehold_model::AgentId;
use leasehold_model::generated_key::{GeneratedKey, SeriesId};
use leasehold_model::poison::abort_or_recover;
use std::sync::Mutex;

/// The most series that are remembered. A gateway has one for each call that it runs at the same time.
const MAX_SERIES: usize = 65_536;

/// An idempotency key that nobody will send again.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpentKey {
    /// The entry that has the key.
    pub index: EntryIndex,
    /// The key.
    pub key: String,
}

/// The highest number that was seen of each series.
#[derive(Debug)]
pub(super) struct SeenSeries(Mutex<LruCache<SeriesId, u16>>);

impl Default for SeenSeries {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_SERIES)))
    }
}

impl SeenSeries {
    /// Notes the generated keys among these entries of `agent`.
    pub fn note<'a>(&self, agent: &AgentId, entries: impl IntoIterator<Item = &'a NewEntry>) {
        for key in entries.into_iter().filter_map(|entry| generated_key(agent, entry)) {
            let mut seen = self.0.lock().unwrap_or_else(abort_or_recover);
            let highest = seen.get(&key.series()).copied().unwrap_or(0);
            seen.insert(key.series(), highest.max(key.number()));
        }
    }

    /// Takes the spent keys out of these entries of `agent`, and returns them.
    pub fn take_spent_keys(&self, agent: &AgentId, entries: &mut [Entry]) -> Vec<SpentKey> {
        // An earlier owner may have appended these entries.
        self.note(agent, entries.iter().map(|entry| &entry.entry));

        let mut spent = Vec::new();
        for Entry { index, entry, .. } in entries {
            if generated_key(agent, entry).is_some_and(|key| self.is_spent(key)) {
                spent.extend(entry.key.take().map(|key| SpentKey { index: *index, key }));
            }
        }
        spent
    }

    fn is_spent(&self, key: GeneratedKey) -> bool {
        let seen = self.0.lock().unwrap_or_else(abort_or_recover);
        seen.peek(&key.series()).is_some_and(|highest| *highest > key.number())
    }
}

fn generated_key(agent: &AgentId, entry: &NewEntry) -> Option<GeneratedKey> {
    GeneratedKey::parse(entry.key.as_deref()?, agent)
}
