//! Which shards an executor was told to hold, which it admits work for, and which it has not let go of yet.

use super::event::{Loss, WorkId};
use crate::ids::{ShardEpoch, ShardId};
use crate::set::Holdings;
use std::collections::BTreeMap;

/// A shard whose agents are being stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Draining {
    epoch: ShardEpoch,
    sweep: WorkId,
    /// Whether the sweep gives running invocations a grace.
    has_grace: bool,
}

/// Three views of the shards of one executor.
///
/// A shard is *open* only at the epoch at which it is assigned, and never while it drains. So a shard that was lost and
/// regained is admitted at its new epoch only after the last agent of the old epoch has stopped.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Shards {
    /// The last set that was applied.
    assigned: BTreeMap<ShardId, ShardEpoch>,
    /// The shards that are admitted. Each is recovered or being recovered.
    open: BTreeMap<ShardId, ShardEpoch>,
    /// The shards that are closed, but whose agents may still run.
    draining: BTreeMap<ShardId, Draining>,
}

impl Shards {
    /// The claim: every shard that is assigned or still draining. If a shard is both, it is claimed at its old epoch,
    /// the one whose agents are being stopped.
    pub(super) fn claimed(&self) -> Holdings {
        let mut all = self.assigned.clone();
        all.extend(self.draining.iter().map(|(shard, draining)| (*shard, draining.epoch)));
        holdings(all)
    }

    pub(super) fn open(&self) -> impl Iterator<Item = ShardId> {
        self.open.keys().copied()
    }

    pub(super) fn draining(&self) -> Holdings {
        holdings(self.draining.iter().map(|(shard, draining)| (*shard, draining.epoch)))
    }

    /// What the host was given and has not let go of.
    pub(super) fn at_host(&self) -> impl Iterator<Item = (ShardId, ShardEpoch)> {
        let draining = self.draining.iter().map(|(shard, draining)| (*shard, draining.epoch));
        self.open.iter().map(|(shard, epoch)| (*shard, *epoch)).chain(draining)
    }

    /// What is assigned and not open.
    pub(super) fn closed(&self) -> impl Iterator<Item = (ShardId, ShardEpoch)> {
        // Every open shard is assigned, so the difference of the two sizes is the number of closed shards. The scan
        // stops after that many.
        let closed = self.assigned.iter().filter(|(shard, _)| !self.open.contains_key(shard));
        closed.take(self.assigned.len().saturating_sub(self.open.len())).map(|(shard, epoch)| (*shard, *epoch))
    }

    /// Whether nothing is claimed.
    pub(super) fn is_empty(&self) -> bool {
        self.assigned.is_empty() && self.draining.is_empty()
    }

    pub(super) fn is_draining(&self) -> bool {
        !self.draining.is_empty()
    }

    /// The epoch at which `shard` is assigned.
    pub(super) fn assigned(&self, shard: ShardId) -> Option<ShardEpoch> {
        self.assigned.get(&shard).copied()
    }

    /// Replaces the assigned shards with `set`. The caller must first close the open shards that `set` lacks.
    pub(super) fn assign(&mut self, set: &Holdings) {
        self.assigned = set.iter().collect();
    }

    /// Moves the shards that drain with a grace to `sweep`, which gives none. Returns those shards.
    pub(super) fn hurry(&mut self, sweep: WorkId) -> Vec<(ShardId, ShardEpoch)> {
        let mut hurried = Vec::new();
        for (shard, draining) in &mut self.draining {
            if draining.has_grace {
                draining.sweep = sweep;
                draining.has_grace = false;
                hurried.push((*shard, draining.epoch));
            }
        }
        hurried
    }

    /// Moves every open shard for which `lost` returns a cause to `sweep`. Returns those shards with their causes.
    pub(super) fn close(
        &mut self,
        sweep: WorkId,
        has_grace: bool,
        lost: impl Fn(ShardId, ShardEpoch) -> Option<Loss>,
    ) -> Vec<(ShardId, ShardEpoch, Loss)> {
        let closed: Vec<_> =
            self.open.iter().filter_map(|(shard, epoch)| Some((*shard, *epoch, lost(*shard, *epoch)?))).collect();
        for (shard, epoch, _) in &closed {
            self.open.remove(shard);
            self.draining.insert(*shard, Draining { epoch: *epoch, sweep, has_grace });
        }
        closed
    }

    /// Forgets those of `shards` that drain under `sweep`, and returns them. A shard that a later sweep has taken over
    /// waits for that sweep.
    pub(super) fn cleared(&mut self, sweep: WorkId, shards: &[ShardId]) -> Vec<(ShardId, ShardEpoch)> {
        let mut cleared = Vec::new();
        for &shard in shards {
            let Some(draining) = self.draining.get(&shard).copied() else { continue };
            if draining.sweep == sweep {
                self.draining.remove(&shard);
                cleared.push((shard, draining.epoch));
            }
        }
        cleared
    }

    /// Forgets all shards that drain under `sweep`, and returns them.
    pub(super) fn swept(&mut self, sweep: WorkId) -> Vec<(ShardId, ShardEpoch)> {
        self.draining
            .extract_if(.., |_, draining| draining.sweep == sweep)
            .map(|(shard, draining)| (shard, draining.epoch))
            .collect()
    }

    /// Opens every assigned shard that is not open, not draining and not `barred`.
    pub(super) fn open_waiting(&mut self, barred: impl Fn(ShardId, ShardEpoch) -> bool) -> Vec<(ShardId, ShardEpoch)> {
        let waiting = |(shard, epoch): &(&ShardId, &ShardEpoch)| {
            !self.open.contains_key(*shard) && !self.draining.contains_key(*shard) && !barred(**shard, **epoch)
        };
        let opened: Vec<_> = self.assigned.iter().filter(waiting).map(|(shard, epoch)| (*shard, *epoch)).collect();
        self.open.extend(opened.iter().copied());
        opened
    }

    /// Forgets all shards without sweeping them, because the host that would do so is gone.
    pub(super) fn abandon(&mut self) {
        *self = Self::default();
    }

    /// Panics when the three views contradict each other.
    pub(super) fn check(&self) {
        for (shard, epoch) in &self.open {
            let assigned = self.assigned.get(shard);
            assert!(assigned == Some(epoch), "shard {shard} is open at epoch {epoch}, assigned at {assigned:?}");
            let draining = self.draining.get(shard);
            assert!(draining.is_none(), "shard {shard} is open at epoch {epoch} and drains: {draining:?}");
        }
    }
}

fn holdings(shards: impl IntoIterator<Item = (ShardId, ShardEpoch)>) -> Holdings {
    Holdings::new(shards.into_iter().collect()).expect("a map has each shard once, and sets have no epoch 0")
}

#[cfg(test)]
mod tests {
    use super::{Draining, Shards};
    use crate::holder::WorkId;
    use crate::ids::{ShardEpoch, ShardId};
    use crate::set::Holdings;
    use std::panic::catch_unwind;

    const SHARD: ShardId = ShardId(3);

    /// S1, R29: a view that was broken is a bug, which stops the process before anything is admitted by it.
    #[test]
    fn views_that_contradict_each_other_stop_the_process() {
        let (older, epoch) = (ShardEpoch::new(6).unwrap(), ShardEpoch::new(7).unwrap());
        let mut sound = Shards::default();
        sound.assign(&Holdings::new(vec![(SHARD, epoch)]).unwrap());
        sound.open_waiting(|_, _| false);
        sound.check();
        let mut unassigned = sound.clone();
        unassigned.assign(&Holdings::default());
        let mut stale = sound.clone();
        stale.open.insert(SHARD, older);
        let mut drains = sound;
        drains.draining.insert(SHARD, Draining { epoch: older, sweep: WorkId(1), has_grace: true });
        for broken in [unassigned, stale, drains] {
            assert!(catch_unwind(|| broken.check()).is_err(), "{broken:?}");
        }
    }
}
