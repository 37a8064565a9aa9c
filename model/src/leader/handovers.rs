//! Remembers slow hand-overs, so that `explain` can say which executor a shard has waited for.
//!
//! A hand-over is timed from the commit that tells the owner to release the shard, to the commit that ends the release.

use crate::command::Move;
use crate::ids::{ExecutorName, ShardId};
use crate::state::{ClusterState, ShardState};
use crate::time::Tick;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// A quicker hand-over is not remembered.
const SLOW: Duration = Duration::from_millis(250);

/// Hand-overs that began under this leader: at most one entry for each shard.
#[derive(Debug, Clone, Default)]
pub(super) struct Handovers {
    /// When each running hand-over began.
    began: BTreeMap<ShardId, Tick>,
    /// For each shard whose last hand-over was slow: its former owner, and the time that it took.
    slow: BTreeMap<ShardId, (ExecutorName, Duration)>,
}

/// No decision depends on this history, so the model checker must not tell states apart by it.
impl Hash for Handovers {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Handovers {
    /// Records the `moves` that were committed on top of `before`.
    pub fn record(&mut self, now: Tick, before: &ClusterState, moves: &[Move]) {
        for Move { shard, from, to, .. } in moves.iter().filter(|step| step.from.state != step.to.state) {
            match from.state {
                ShardState::Owned(_) => {
                    self.slow.remove(shard);
                    if to.state != ShardState::Unassigned {
                        self.began.insert(*shard, now);
                    }
                }
                ShardState::Releasing { from, .. } => {
                    let Some(began) = self.began.remove(shard) else { continue };
                    let took = now.since(began);
                    if took >= SLOW
                        && let Some(row) = before.executor(from)
                    {
                        self.slow.insert(*shard, (row.name.clone(), took));
                    }
                }
                ShardState::Unassigned => {}
            }
        }
    }

    /// A sentence about the last hand-over of `shard`, if it was slow.
    pub fn explain(&self, shard: ShardId) -> Option<String> {
        let (name, took) = self.slow.get(&shard)?;
        Some(format!("its last hand-over waited {} ms for {name} to let go", took.as_millis()))
    }
}
