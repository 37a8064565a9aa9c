//! Finds the shard whose load crashes processes.
//!
//! A shard that was loading in two crashes is a *suspect*, and the planner then has it loaded alone. The shard is
//! *parked*, so that no host loads it, once two executors have crashed while loading it alone. An executor counts only
//! if it has loaded another shard since the first crash.

use crate::ids::{ExecutorName, ShardId};
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};

/// The crashes in which one shard was loading, since it was last served.
#[derive(Debug, Clone)]
pub(crate) struct Crashes {
    /// The time of the first crash. A process that has loaded a shard since then has shown that it can load others.
    pub first_at: Tick,
    /// Whether a process has ended while it loaded only this suspect.
    pub alone: bool,
    /// The first executor that crashed while it loaded only this suspect, although it had shown that it can load
    /// others.
    pub victim: Option<ExecutorName>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Suspects {
    crashes: OrdMap<ShardId, Crashes>,
    /// The suspects: the shards that were loading in two crashes.
    pub shards: OrdSet<ShardId>,
    /// The shards that are parked but not yet stored as parked, each with the reason.
    pub to_park: OrdMap<ShardId, String>,
}

impl Suspects {
    pub fn get(&self, shard: ShardId) -> Option<&Crashes> {
        if !self.shards.contains(&shard) {
            return None;
        }
        self.crashes.get(&shard)
    }

    /// Records that a process has ended while it was loading the shards in `loading`. It last finished a load at
    /// `loaded_at`. Returns the shard to park, if any.
    pub fn crashed(
        &mut self,
        now: Tick,
        name: &ExecutorName,
        loaded_at: Option<Tick>,
        loading: &[ShardId],
    ) -> Option<ShardId> {
        if let [shard] = *loading
            && self.shards.contains(&shard)
        {
            let crashes = &mut self.crashes[&shard];
            crashes.alone = true;

            // Without a successful load since the first crash, every load may be crashing, as when storage is down.
            if loaded_at.is_none_or(|at| at < crashes.first_at) {
                return None;
            }

            let other = &*crashes.victim.get_or_insert_with(|| name.clone());
            if other == name {
                return None;
            }
            self.to_park.insert(shard, format!("the leader (loading it ended {other} and {name})"));
            return Some(shard);
        }

        for &shard in loading {
            if self.crashes.contains_key(&shard) {
                self.shards.insert(shard);
            } else {
                self.crashes.insert(shard, Crashes { first_at: now, alone: false, victim: None });
            }
        }
        None
    }

    pub fn forget(&mut self, shard: ShardId) {
        self.crashes.remove(&shard);
        self.shards.remove(&shard);
    }
}
