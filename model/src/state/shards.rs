//! The rows of all shards, with an index by executor, so that finding one executor's shards needs no scan.

use super::shard_list::ShardList;
use super::{CHUNK, Shard, ShardState};
use crate::ids::{ExecutorId, ShardCount, ShardId};
use crate::message::ShardTotals;
use imbl::OrdMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The shards that one executor may be using.
#[derive(Debug, Clone, Default)]
pub(crate) struct Held {
    pub owned: ShardList,
    pub releasing: ShardList,
}

static NOTHING: Held = Held { owned: ShardList::EMPTY, releasing: ShardList::EMPTY };

impl Held {
    pub fn is_empty(&self) -> bool {
        self.owned.is_empty() && self.releasing.is_empty()
    }
}

/// All shards in copy-on-write chunks: a copy of the state shares what did not change.
#[derive(Debug, Clone)]
pub struct Shards {
    chunks: Vec<Arc<Vec<Shard>>>,
    /// The index by executor. An executor that holds nothing has no entry.
    by_holder: OrdMap<ExecutorId, Arc<Held>>,
    totals: ShardTotals,
}

/// Compares only the rows, since the index and the totals follow from them.
impl PartialEq for Shards {
    fn eq(&self, other: &Self) -> bool {
        self.chunks == other.chunks
    }
}

impl Eq for Shards {}

impl Hash for Shards {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.chunks.hash(state);
    }
}

impl Shards {
    pub(super) fn new(count: ShardCount) -> Self {
        let totals = ShardTotals { unassigned: count.get(), ..ShardTotals::default() };
        let count = count.get() as usize;

        // At first, all full chunks share one allocation.
        let full = Arc::new(vec![Shard::NEW; CHUNK.min(count)]);
        let chunk = |at: usize| {
            let len = CHUNK.min(count - at * CHUNK);
            if len == full.len() { Arc::clone(&full) } else { Arc::new(vec![Shard::NEW; len]) }
        };
        Self { chunks: (0..count.div_ceil(CHUNK)).map(chunk).collect(), by_holder: OrdMap::new(), totals }
    }

    /// The row of `shard`, if there is such a shard.
    #[must_use]
    pub fn at(&self, shard: ShardId) -> Option<&Shard> {
        self.chunks.get(shard.index() / CHUNK)?.get(shard.index() % CHUNK)
    }

    /// Every shard, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        (0u32..).map(ShardId).zip(self.chunks.iter().flat_map(|chunk| chunk.iter()))
    }

    pub(super) const fn totals(&self) -> ShardTotals {
        self.totals
    }

    pub(super) fn held_by(&self, executor: ExecutorId) -> &Held {
        self.by_holder.get(&executor).map_or(&NOTHING, |held| held)
    }

    /// Replaces the row of `shard`. Returns the former one, or `None` if there is no such shard.
    pub(crate) fn replace(&mut self, shard: ShardId, row: Shard) -> Option<Shard> {
        let chunk = Arc::make_mut(self.chunks.get_mut(shard.index() / CHUNK)?);
        let before = std::mem::replace(chunk.get_mut(shard.index() % CHUNK)?, row);
        if before.state != row.state {
            *self.total_of(before.state) -= 1;
            *self.total_of(row.state) += 1;
            self.change_index(before.state, |shards| shards.remove(shard));
            self.change_index(row.state, |shards| shards.insert(shard));
        }
        Some(before)
    }

    const fn total_of(&mut self, state: ShardState) -> &mut u32 {
        match state {
            ShardState::Owned(_) => &mut self.totals.owned,
            ShardState::Releasing { .. } => &mut self.totals.releasing,
            ShardState::Unassigned => &mut self.totals.unassigned,
        }
    }

    /// Applies `change` to one list of the executor that `state` names: its owned shards or its releasing shards,
    /// according to `state`. `change` must return `true`, which means that it has changed the list.
    fn change_index(&mut self, state: ShardState, change: impl FnOnce(&mut ShardList) -> bool) {
        let Some(executor) = state.executor() else { return };
        let held = Arc::make_mut(self.by_holder.entry(executor).or_default());
        let changed = change(if state.owner().is_some() { &mut held.owned } else { &mut held.releasing });
        assert!(changed, "the index of executor {executor} does not match its rows");
        if held.is_empty() {
            self.by_holder.remove(&executor);
        }
    }

    /// The shards whose rows differ from those of `before`, ascending. Shared chunks are skipped.
    pub(super) fn changed_since(&self, before: &Self) -> impl Iterator<Item = ShardId> {
        let chunks = (0u32..).step_by(CHUNK).zip(self.chunks.iter().zip(&before.chunks));
        chunks.filter(|(_, (new, old))| !Arc::ptr_eq(new, old)).flat_map(|(first, (new, old))| {
            let rows = (first..).zip(new.iter().zip(old.iter()));
            rows.filter(|(_, (new, old))| new != old).map(|(shard, _)| ShardId(shard))
        })
    }
}
