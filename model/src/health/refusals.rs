//! Remembers which hosts have refused which shards, and paces the offers of a shard that nobody will take.

use crate::backoff::doubled;
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, ShardEpoch, ShardId};
use crate::time::Tick;
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest that a refusal holds back a move.
const LONGEST_REFUSAL: Duration = Duration::from_secs(3600);

/// One host's refusal of one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refused {
    pub epoch: ShardEpoch,
    /// Until when it holds back a move of the shard.
    pub until: Tick,
    /// How many earlier offers it has refused.
    repeats: u32,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Refusals {
    by_shard: OrdMap<ShardId, BTreeMap<ExecutorId, Refused>>,
    by_host: OrdMap<ExecutorId, Vec<ShardId>>,
}

impl Refusals {
    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.by_shard.keys().copied()
    }

    pub fn contains(&self, shard: ShardId) -> bool {
        self.by_shard.contains_key(&shard)
    }

    /// The refusal of `shard` by `id`, however long ago.
    pub fn get(&self, id: ExecutorId, shard: ShardId) -> Option<Refused> {
        self.by_shard.get(&shard)?.get(&id).copied()
    }

    /// Whether a refusal of `id` still holds back a move of `shard`.
    pub fn holds(&self, now: Tick, id: ExecutorId, shard: ShardId) -> bool {
        self.get(id, shard).is_some_and(|refused| now < refused.until)
    }

    pub fn of(&self, shard: ShardId) -> impl Iterator<Item = (ExecutorId, Refused)> {
        self.by_shard.get(&shard).into_iter().flatten().map(|(id, refused)| (*id, *refused))
    }

    pub fn by(&self, id: ExecutorId) -> impl Iterator<Item = (ShardId, Refused)> {
        self.by_host.get(&id).into_iter().flatten().map(move |shard| (*shard, self.by_shard[shard][&id]))
    }

    /// Replaces the refusals of `id` with those in `report`. Returns whether it refuses other shards than before.
    ///
    /// A first refusal holds back moves for `first`, or forever if that is `None`. Each repeated one lasts twice as
    /// long.
    pub(super) fn read(
        &mut self,
        now: Tick,
        id: ExecutorId,
        report: Option<&HostReport>,
        first: Option<Duration>,
    ) -> bool {
        let before = self.by_host.remove(&id).unwrap_or_default();
        let mut shards = Vec::new();
        for (&shard, refusal) in report.iter().flat_map(|report| &report.refusals) {
            shards.push(shard);
            let earlier = self.get(id, shard);
            if earlier.is_none_or(|it| it.epoch != refusal.epoch) {
                let repeats = earlier.map_or(0, |it| it.repeats.saturating_add(1));
                let until = match first {
                    Some(first) => now.plus(doubled(first, repeats, LONGEST_REFUSAL.max(first))),
                    None => Tick::NEVER,
                };
                self.by_shard.entry(shard).or_default().insert(id, Refused { epoch: refusal.epoch, until, repeats });
            }
        }

        for shard in before.iter().filter(|shard| shards.binary_search(shard).is_err()) {
            let Some(refusers) = self.by_shard.get_mut(shard) else { continue };
            let was_listed = refusers.remove(&id).is_some();
            if was_listed && refusers.is_empty() {
                self.by_shard.remove(shard);
            }
        }

        let changed = before != shards;
        if !shards.is_empty() {
            self.by_host.insert(id, shards);
        }
        changed
    }
}

#[derive(Debug, Clone, Copy, Hash)]
struct Offer {
    pause: Duration,
    /// When the next offer is due. `None` after an offer was made, until the shard needs another.
    due: Option<Tick>,
}

/// The backoff of each shard that is expected to fail again.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Offers(OrdMap<ShardId, Offer>);

impl Offers {
    pub fn next(&self, shard: ShardId) -> Option<Tick> {
        self.0.get(&shard)?.due
    }

    pub fn next_after(&self, now: Tick) -> Option<Tick> {
        self.0.values().filter_map(|offer| offer.due).filter(|due| now < *due).min()
    }

    /// Returns whether the next offer of `shard` is due, and if so, records that it is made. The pause between offers
    /// starts at a sixth of a lease, and doubles up to two leases.
    pub fn take(&mut self, now: Tick, lease: Duration, shard: ShardId) -> bool {
        let offer = self.0.entry(shard).or_insert(Offer { pause: lease / 6, due: None });
        let due = *offer.due.get_or_insert(now.plus(offer.pause));
        let is_due = due <= now;
        if is_due {
            *offer = Offer { pause: doubled(offer.pause, 1, lease * 2), due: None };
        }
        is_due
    }

    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.0.keys().copied()
    }

    /// Makes the next offer of `shard` due at once.
    pub fn hurry(&mut self, lease: Duration, shard: ShardId) {
        self.0.insert(shard, Offer { pause: lease / 12, due: Some(Tick::ZERO) });
    }

    pub fn forget(&mut self, shard: ShardId) {
        self.0.remove(&shard);
    }
}
