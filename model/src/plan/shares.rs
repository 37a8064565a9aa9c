//! Evens out the counts of shards: finds the executor that needs a shard most, and the one that can best spare it.
//!
//! A *taker* is an executor that may keep shards. Its *share* is its part of all shards, in proportion to its weight.
//! Shares are rarely whole numbers, so takers are compared by their [`Entitlement`] to one more shard, or to their last
//! one. A shard that is on its way counts at its target.

use crate::health::Takers;
use crate::ids::ExecutorId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy)]
struct Taker {
    weight: u32,
    /// How many shards it owns, without those that it refuses or is about to give away.
    owned: u32,
    /// How many shards are on their way to it.
    incoming: u32,
    availability: Availability,
}

/// Whether a taker can be given shards now, from the most available to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Availability {
    /// A move to it can begin.
    Open,
    /// It has as many moves under way as it may. More will follow.
    Busy,
    /// It has failed lately, or a load takes too long. It gets only shards that nobody serves, and only as a last
    /// resort.
    Held,
    /// The planner has found that it may not gain shards, for example because it is silent. Choices skip it until the
    /// planner reads it again.
    Waiting,
}

/// The takers of one availability and weight, sorted by their counts of shards.
type Class = BTreeSet<(u32, ExecutorId)>;

/// The takers and their counts.
///
/// A choice looks only at one end of each [`Class`], so its cost grows with the number of different weights, not of
/// executors.
#[derive(Debug, Clone, Default)]
pub(super) struct Shares {
    takers: BTreeMap<ExecutorId, Taker>,
    classes: BTreeMap<(Availability, u32), Class>,
    total_weight: i64,
    /// How many shards are shared out.
    pub pool: u32,
}

/// One taker's count of shards, compared with its share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub id: ExecutorId,
    count: u32,
    weight: u32,
    /// Whether it is unable to fill its share now.
    waiting: bool,
    /// Its count minus its share, multiplied by `one` to make it an integer. `None` while the shares are not known.
    surplus: Option<i64>,
    /// One shard, in the units of `surplus`.
    one: i64,
}

/// How strong a taker's entitlement to one shard is, from the weakest up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entitlement {
    /// It has its share without the shard, or the shares are not known.
    None,
    /// The shard rounds its share up.
    RoundsUp,
    /// The shard rounds its share up, and is the only one that it has.
    OnlyShard,
    /// The shard is within its share, rounded down.
    Due,
}

impl Load {
    /// Its shards per weight after gaining `change` shards, in fixed point. 32 fractional bits keep all different
    /// ratios apart.
    fn level_after(self, change: i32) -> u64 {
        (u64::from(self.count.saturating_add_signed(change)) << 32) / u64::from(self.weight)
    }

    /// How strongly the taker would be entitled to its last shard, if it had `change` more shards than now.
    fn entitlement_after(self, change: i32) -> Entitlement {
        match self.surplus.map(|surplus| surplus + i64::from(change) * self.one) {
            Some(..=0) => Entitlement::Due,
            Some(part) if part < self.one && self.count.saturating_add_signed(change) == 1 => Entitlement::OnlyShard,
            Some(part) if part < self.one => Entitlement::RoundsUp,
            _ => Entitlement::None,
        }
    }

    /// A sort key that is greatest for the taker that needs a shard most.
    fn need(self) -> impl Ord {
        let lacks = self.surplus.map(|surplus| -surplus).filter(|lacks| *lacks > 0);
        (self.entitlement_after(1), lacks, Reverse(self.level_after(1)), Reverse(self.id))
    }

    /// A sort key that is greatest for the taker that can best spare a shard.
    fn excess(self) -> impl Ord {
        (Reverse(self.entitlement_after(0)), self.level_after(-1), self.id)
    }

    /// Whether it must get its next shard before `other` does, because a shard could otherwise move twice.
    pub fn comes_before(self, other: Self) -> bool {
        match (self.entitlement_after(1), other.entitlement_after(1)) {
            (Entitlement::None, Entitlement::None) => self.level_after(1) < other.level_after(1),
            (here, there) => here > there,
        }
    }

    /// Whether one more shard would be within its share, rounded up.
    pub fn has_room(self) -> bool {
        self.entitlement_after(1) != Entitlement::None
    }

    /// Whether a shard can move from this taker to the taker `to` without making the counts less even.
    pub fn can_give(self, to: Self) -> bool {
        let here = self.entitlement_after(0);
        to.has_room() && here != Entitlement::Due && here <= to.entitlement_after(1)
    }

    /// Whether a shard should move from this taker to the taker `to` (L3).
    ///
    /// A shard moves if `to` is more strongly entitled to it. If neither is entitled to it, it moves if that evens out
    /// their counts. In both cases it never moves back. A taker that cannot gain shards now keeps every shard that it
    /// is entitled to.
    fn should_give(self, to: Self) -> bool {
        match (self.entitlement_after(0), to.entitlement_after(1)) {
            (Entitlement::None, Entitlement::None) => !self.waiting && self.level_after(-1) >= to.level_after(1),
            (Entitlement::None, _) => true,
            (here, there) => !self.waiting && here < there,
        }
    }
}

impl Shares {
    pub fn contains(&self, id: ExecutorId) -> bool {
        self.takers.contains_key(&id)
    }

    pub fn len(&self) -> usize {
        self.takers.len()
    }

    /// Every taker with its weight, ascending by id.
    pub fn weights(&self) -> impl Iterator<Item = (ExecutorId, u32)> {
        self.takers.iter().map(|(id, taker)| (*id, taker.weight))
    }

    /// The availability of `id`, or `None` if it is no taker.
    pub fn availability(&self, id: ExecutorId) -> Option<Availability> {
        self.takers.get(&id).map(|taker| taker.availability)
    }

    pub fn set_availability(&mut self, id: ExecutorId, availability: Availability) {
        if self.availability(id) != Some(availability) {
            self.change(id, |taker| taker.availability = availability);
        }
    }

    pub fn incoming(&self, id: ExecutorId) -> usize {
        self.takers.get(&id).map_or(0, |taker| taker.incoming as usize)
    }

    /// Whether `id` is [`Availability::Waiting`].
    pub fn is_waiting(&self, id: ExecutorId) -> bool {
        // Each renewal asks this. Usually nobody waits, which is quicker to check than looking `id` up.
        self.waiting().next().is_some() && self.availability(id) == Some(Availability::Waiting)
    }

    pub fn waiting(&self) -> impl Iterator<Item = ExecutorId> {
        self.classes.range((Availability::Waiting, 0)..).flat_map(|(_, class)| class).map(|(_, id)| *id)
    }

    /// Adds or updates a taker, and makes it [`Availability::Open`].
    pub fn set(&mut self, id: ExecutorId, weight: u32, owned: u32) {
        let incoming = self.remove(id).unwrap_or(0);
        self.insert(id, Taker { weight, owned, incoming, availability: Availability::Open });
    }

    /// Removes a taker, and returns how many shards were on their way to it.
    pub fn remove(&mut self, id: ExecutorId) -> Option<u32> {
        let taker = self.takers.remove(&id)?;
        let key = (taker.availability, taker.weight);
        let class = self.classes.get_mut(&key).expect("a taker is in its class");
        class.remove(&(taker.owned + taker.incoming, id));
        if class.is_empty() {
            self.classes.remove(&key);
        }
        self.total_weight -= i64::from(taker.weight);
        Some(taker.incoming)
    }

    fn insert(&mut self, id: ExecutorId, taker: Taker) {
        self.classes.entry((taker.availability, taker.weight)).or_default().insert((taker.owned + taker.incoming, id));
        self.total_weight += i64::from(taker.weight);
        self.takers.insert(id, taker);
    }

    /// Changes a taker, and moves it to its new place in the classes.
    fn change(&mut self, id: ExecutorId, change: impl FnOnce(&mut Taker)) {
        if let Some(mut taker) = self.takers.get(&id).copied() {
            self.remove(id);
            change(&mut taker);
            self.insert(id, taker);
        }
    }

    /// Adds `change` to the count of shards that are on their way to `id`.
    pub fn add_incoming(&mut self, id: ExecutorId, change: i32) {
        self.change(id, |taker| taker.incoming = taker.incoming.saturating_add_signed(change));
    }

    /// Adds `change` to the count of shards that stay with `id`.
    pub fn add_owned(&mut self, id: ExecutorId, change: i32) {
        self.change(id, |taker| taker.owned = taker.owned.saturating_add_signed(change));
    }

    /// Whether `id` may be given shards. If not, it becomes [`Availability::Waiting`], so that later choices skip it.
    pub fn may_gain(&mut self, hosts: Takers<'_>, id: ExecutorId) -> bool {
        let may_gain = self.contains(id) && hosts.may_gain(id);
        if !may_gain {
            self.set_availability(id, Availability::Waiting);
        }
        may_gain
    }

    fn load(&self, hosts: Takers<'_>, id: ExecutorId, availability: Availability, weight: u32, count: u32) -> Load {
        let waiting = availability >= Availability::Held;
        let surplus = i64::from(count) * self.total_weight - i64::from(self.pool) * i64::from(weight);
        let surplus = if hosts.all_reported() { Some(surplus) } else { None };
        Load { id, count, weight, waiting, surplus, one: self.total_weight }
    }

    /// How `id` compares with its share, or `None` if it is no taker.
    pub fn load_of(&self, hosts: Takers<'_>, id: ExecutorId) -> Option<Load> {
        let taker = self.takers.get(&id)?;
        Some(self.load(hosts, id, taker.availability, taker.weight, taker.owned + taker.incoming))
    }

    /// The `willing` taker that needs a shard most, of those whose availability is `worst` or better.
    pub fn receiver(
        &mut self,
        hosts: Takers<'_>,
        worst: Availability,
        willing: impl Fn(ExecutorId) -> bool,
    ) -> Option<Load> {
        // A candidate that may not gain becomes `Waiting`, so the next pass of the loop finds another.
        loop {
            let lightest = self.classes.range(..=(worst, u32::MAX)).filter_map(|(&(availability, weight), class)| {
                let &(count, id) = class.iter().find(|(_, id)| willing(*id))?;
                Some(self.load(hosts, id, availability, weight, count))
            });
            let best = lightest.max_by_key(|load| load.need())?;
            if self.may_gain(hosts, best.id) {
                return Some(best);
            }
        }
    }

    /// The taker that can best spare a shard for `to`, of those that should give one and are `able` to.
    pub fn giver(&mut self, hosts: Takers<'_>, to: Load, able: impl Fn(ExecutorId) -> bool) -> Option<ExecutorId> {
        // If the best candidate may not gain shards, `may_gain` marks it as `Waiting`. A waiting taker keeps the shards
        // that it is entitled to, so the choice must be made again.
        loop {
            let heaviest = self.classes.iter().filter_map(|(&(availability, weight), class)| {
                let loads = class.iter().rev().map(|&(count, id)| self.load(hosts, id, availability, weight, count));
                loads.take_while(|load| load.should_give(to)).find(|load| able(load.id))
            });
            let best = heaviest.max_by_key(|load| load.excess())?;
            if best.waiting || self.may_gain(hosts, best.id) {
                return Some(best.id);
            }
        }
    }
}
