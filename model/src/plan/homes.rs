//! Where shards were before their owner left, and how long each has been where it is (P6).

use crate::deadlines::Deadlines;
use crate::ids::{ExecutorName, Revision, ShardCount, ShardId};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A name that returns within this time gets its shards back.
const AWAITED: Duration = Duration::from_secs(600);

/// A shard has one home at most: the last name that left it.
#[derive(Debug, Clone, Default)]
pub(super) struct Homes {
    of_shard: BTreeMap<ShardId, ExecutorName>,
    by_name: BTreeMap<ExecutorName, BTreeSet<ShardId>>,
    awaited_until: Deadlines<ExecutorName>,
    /// When a name last lost a shard by leaving.
    last_departure: Tick,
    /// For each shard, the low bits of the revision that granted it. Empty until this leader has granted one.
    granted: Vec<u32>,
}

impl Homes {
    pub fn of(&self, shard: ShardId) -> Option<&ExecutorName> {
        self.of_shard.get(&shard)
    }

    pub fn awaits(&self, name: &ExecutorName) -> bool {
        self.by_name.contains_key(name)
    }

    /// The first shard of `name` above `after`.
    pub fn next(&self, name: &ExecutorName, after: Option<ShardId>) -> Option<ShardId> {
        self.by_name.get(name)?.range(ShardId(after.map_or(0, |shard| shard.0 + 1))..).next().copied()
    }

    /// Whether a name that is not back yet has left within `span`.
    pub fn expects_return(&self, now: Tick, span: Duration) -> bool {
        !self.by_name.is_empty() && now.since(self.last_departure) < span
    }

    pub fn remember(&mut self, now: Tick, shard: ShardId, name: &ExecutorName) {
        self.forget(shard);
        self.of_shard.insert(shard, name.clone());
        self.by_name.entry(name.clone()).or_default().insert(shard);
        self.awaited_until.extend(name.clone(), now.plus(AWAITED));
        self.last_departure = now;
    }

    pub fn forget(&mut self, shard: ShardId) {
        let Some(name) = self.of_shard.remove(&shard) else { return };
        if self.by_name.get_mut(&name).is_some_and(|shards| shards.remove(&shard) && shards.is_empty()) {
            self.by_name.remove(&name);
            self.awaited_until.remove(&name);
        }
    }

    pub fn forget_old(&mut self, now: Tick) {
        let shards = self.awaited_until.due(now).flat_map(|name| &self.by_name[name]);
        for shard in Vec::from_iter(shards.copied()) {
            self.forget(shard);
        }
    }

    pub fn note_grant(&mut self, count: ShardCount, shard: ShardId, revision: Revision) {
        self.granted.resize(count.get() as usize, 0);
        self.granted[shard.index()] = revision.0 as u32;
    }

    /// Least for the shard that has stayed longest.
    pub fn seniority(&self, shard: ShardId) -> impl Ord + use<> {
        (self.granted.get(shard.index()).copied().unwrap_or(0), shard)
    }
}
