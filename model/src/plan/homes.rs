//! Remembers where shards were before their owner left, so that a restarted executor gets the same shards back.
//!
//! A shard's *home* is the name of the last executor that lost it by leaving. This module also knows how long each
//! shard has been with its owner, since balancing moves the longest-staying shard first.

use crate::deadlines::Deadlines;
use crate::ids::{ExecutorName, Revision, ShardCount, ShardId};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A name that returns within this time gets its shards back.
const AWAITED: Duration = Duration::from_secs(600);

/// The home of each shard that has one, and the age of each grant.
#[derive(Debug, Clone, Default)]
pub(super) struct Homes {
    of_shard: BTreeMap<ShardId, ExecutorName>,
    by_name: BTreeMap<ExecutorName, BTreeSet<ShardId>>,
    awaited_until: Deadlines<ExecutorName>,
    /// When a name last lost a shard by leaving.
    last_departure: Tick,
    /// For each shard, the low 32 bits of the revision that granted it. Empty until this leader has granted a shard.
    granted: Vec<u32>,
}

impl Homes {
    pub fn of(&self, shard: ShardId) -> Option<&ExecutorName> {
        self.of_shard.get(&shard)
    }

    /// Whether some shard has `name` as its home.
    pub fn awaits(&self, name: &ExecutorName) -> bool {
        self.by_name.contains_key(name)
    }

    /// The first shard above `after` whose home is `name`.
    pub fn next(&self, name: &ExecutorName, after: Option<ShardId>) -> Option<ShardId> {
        self.by_name.get(name)?.range(ShardId(after.map_or(0, |shard| shard.0 + 1))..).next().copied()
    }

    /// Whether a name that is not back yet has left within `span`.
    pub fn expects_return(&self, now: Tick, span: Duration) -> bool {
        !self.by_name.is_empty() && now.since(self.last_departure) < span
    }

    /// Makes `name` the home of `shard`.
    pub fn remember(&mut self, now: Tick, shard: ShardId, name: &ExecutorName) {
        self.forget(shard);
        self.of_shard.insert(shard, name.clone());
        self.by_name.entry(name.clone()).or_default().insert(shard);
        self.awaited_until.extend(name.clone(), now.plus(AWAITED));
        self.last_departure = now;
    }

    pub fn forget(&mut self, shard: ShardId) {
        let Some(name) = self.of_shard.remove(&shard) else { return };
        let Some(shards) = self.by_name.get_mut(&name) else { return };
        if shards.remove(&shard) && shards.is_empty() {
            self.by_name.remove(&name);
            self.awaited_until.remove(&name);
        }
    }

    /// Forgets the homes whose names have not returned in time.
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

    /// A sort key that is least for the shard that has been with its owner longest.
    pub fn seniority(&self, shard: ShardId) -> impl Ord + use<> {
        (self.granted.get(shard.index()).copied().unwrap_or(0), shard)
    }
}
