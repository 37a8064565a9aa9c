//! C2: finding the shard whose load ends processes.

use crate::ids::{ExecutorName, ShardId};
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};

/// The crashes in which one shard was loading, since it was last served.
#[derive(Debug, Clone)]
pub(crate) struct Crashes {
    /// A process that has loaded another shard since then can load others.
    pub first_at: Tick,
    /// Whether a process has ended while it loaded only this suspect.
    pub alone: bool,
    /// The name of the first such process that could load others.
    pub victim: Option<ExecutorName>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Suspects {
    crashes: OrdMap<ShardId, Crashes>,
    /// Those that were loading in two crashes.
    pub shards: OrdSet<ShardId>,
    /// Those whose parking is not stored yet, each with the reason.
    pub to_park: OrdMap<ShardId, String>,
}

impl Suspects {
    pub fn get(&self, shard: ShardId) -> Option<&Crashes> {
        self.crashes.get(&shard).filter(|_| self.shards.contains(&shard))
    }

    /// A process has ended while it was `loading` these. It last loaded a shard at `loaded_at`. Returns the shard to park.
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
            // Otherwise every load may end its process, as when storage is down.
            loaded_at.filter(|at| *at >= crashes.first_at)?;
            let other = Some(&*crashes.victim.get_or_insert_with(|| name.clone())).filter(|it| *it != name)?;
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
