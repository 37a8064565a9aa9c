//! The executors that take shards, in the order of their counts, and the rule that compares two of them.

use crate::health::Takers;
use crate::ids::ExecutorId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy)]
struct Taker {
    weight: u32,
    /// The shards that it owns and has not refused.
    owned: u32,
    /// The shards that are on their way to it.
    incoming: u32,
    availability: Availability,
}

/// Whether a taker can be given shards now, from the most able down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Availability {
    /// A move to it can begin.
    Open,
    /// It has as many moves under way as it may. More will follow.
    Busy,
    /// It has failed lately, or a load takes too long. It gets only shards that nobody serves, and only as a last resort.
    Held,
    /// It was found unable to gain shards, and has not been woken since.
    Waiting,
}

/// The takers of one availability and weight, by count.
type Class = BTreeSet<(u32, ExecutorId)>;

/// A choice looks at one end of each class, so its cost grows with the number of different weights and not of executors.
#[derive(Debug, Clone, Default)]
pub(super) struct Shares {
    takers: BTreeMap<ExecutorId, Taker>,
    classes: BTreeMap<(Availability, u32), Class>,
    total_weight: i64,
    /// The shards that are shared out.
    pub pool: u32,
}

/// One taker against its share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub id: ExecutorId,
    count: u32,
    weight: u32,
    /// It cannot fill its share now.
    waiting: bool,
    /// Its count less its share, in units of which `one` make a shard. `None` while the shares are not known.
    surplus: Option<i64>,
    one: i64,
}

/// How strong a taker's entitlement to one shard is, from the weakest up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entitlement {
    /// It has its share without the shard, or the shares are not known.
    None,
    /// The shard rounds its share up.
    RoundsUp,
    /// The same, and it would have none without.
    OnlyShard,
    /// The shard is within its share, rounded down.
    Due,
}

impl Load {
    /// Shards per weight after `change`, in fixed point. 32 bits tell any two fractions of weights apart.
    fn level_after(self, change: i32) -> u64 {
        (u64::from(self.count.saturating_add_signed(change)) << 32) / u64::from(self.weight)
    }

    /// Its entitlement to the last shard that it has after `change`.
    fn entitlement_after(self, change: i32) -> Entitlement {
        match self.surplus.map(|surplus| surplus + i64::from(change) * self.one) {
            Some(..=0) => Entitlement::Due,
            Some(part) if part < self.one && self.count.saturating_add_signed(change) == 1 => Entitlement::OnlyShard,
            Some(part) if part < self.one => Entitlement::RoundsUp,
            _ => Entitlement::None,
        }
    }

    /// Greatest for the taker that needs a shard most.
    fn need(self) -> impl Ord {
        let lacks = self.surplus.map(|surplus| -surplus).filter(|lacks| *lacks > 0);
        (self.entitlement_after(1), lacks, Reverse(self.level_after(1)), Reverse(self.id))
    }

    /// Greatest for the taker that can best spare a shard.
    fn excess(self) -> impl Ord {
        (Reverse(self.entitlement_after(0)), self.level_after(-1), self.id)
    }

    /// Whether it must get its next shard before `other` does. Otherwise a shard could move twice (L3).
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

    /// Whether a shard can move from here `to` another without making the counts less even.
    pub fn can_give(self, to: Self) -> bool {
        let here = self.entitlement_after(0);
        to.has_room() && here != Entitlement::Due && here <= to.entitlement_after(1)
    }

    /// L3: whether a shard should move from here `to` another. It moves to a stronger entitlement, or evens out two takers that have
    /// none. So nothing moves back and forth. A taker that waits keeps all that it is entitled to.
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

    /// Every taker with its weight, ascending.
    pub fn weights(&self) -> impl Iterator<Item = (ExecutorId, u32)> {
        self.takers.iter().map(|(id, taker)| (*id, taker.weight))
    }

    /// `None` if it is no taker.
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

    /// Asked for each renewal. Usually nobody waits, which is quicker to see.
    pub fn is_waiting(&self, id: ExecutorId) -> bool {
        self.waiting().next().is_some() && self.availability(id) == Some(Availability::Waiting)
    }

    pub fn waiting(&self) -> impl Iterator<Item = ExecutorId> {
        self.classes.range((Availability::Waiting, 0)..).flat_map(|(_, class)| class).map(|(_, id)| *id)
    }

    /// Adds or updates a taker, and ends its waiting.
    pub fn set(&mut self, id: ExecutorId, weight: u32, owned: u32) {
        let incoming = self.remove(id).unwrap_or(0);
        self.insert(id, Taker { weight, owned, incoming, availability: Availability::Open });
    }

    /// Returns how many shards were on their way to it, if it was a taker.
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

    fn change(&mut self, id: ExecutorId, change: impl FnOnce(&mut Taker)) {
        if let Some(mut taker) = self.takers.get(&id).copied() {
            self.remove(id);
            change(&mut taker);
            self.insert(id, taker);
        }
    }

    /// A shard more, or one less, is on its way to `id`.
    pub fn add_incoming(&mut self, id: ExecutorId, change: i32) {
        self.change(id, |taker| taker.incoming = taker.incoming.saturating_add_signed(change));
    }

    /// A shard more, or one less, stays with `id`.
    pub fn add_owned(&mut self, id: ExecutorId, change: i32) {
        self.change(id, |taker| taker.owned = taker.owned.saturating_add_signed(change));
    }

    /// Whether `id` may be given shards. If not, it waits and no later choice asks about it again.
    pub fn may_gain(&mut self, hosts: Takers<'_>, id: ExecutorId) -> bool {
        let may_gain = self.contains(id) && hosts.may_gain(id);
        if !may_gain {
            self.set_availability(id, Availability::Waiting);
        }
        may_gain
    }

    fn load(
        &self,
        hosts: Takers<'_>,
        (availability, weight): (Availability, u32),
        (count, id): (u32, ExecutorId),
    ) -> Load {
        let waiting = availability >= Availability::Held;
        let surplus = i64::from(count) * self.total_weight - i64::from(self.pool) * i64::from(weight);
        Load { id, count, weight, waiting, surplus: hosts.all_reported().then_some(surplus), one: self.total_weight }
    }

    /// `None` if it is no taker.
    pub fn load_of(&self, hosts: Takers<'_>, id: ExecutorId) -> Option<Load> {
        let taker = self.takers.get(&id)?;
        Some(self.load(hosts, (taker.availability, taker.weight), (taker.owned + taker.incoming, id)))
    }

    /// The `willing` taker that needs a shard most, of those whose availability is `worst` or better.
    pub fn receiver(
        &mut self,
        hosts: Takers<'_>,
        worst: Availability,
        willing: impl Fn(ExecutorId) -> bool,
    ) -> Option<Load> {
        loop {
            let lightest = self.classes.range(..=(worst, u32::MAX)).filter_map(|(key, class)| {
                class.iter().find(|(_, id)| willing(*id)).map(|entry| self.load(hosts, *key, *entry))
            });
            let best = lightest.max_by_key(|load| load.need())?;
            if self.may_gain(hosts, best.id) {
                return Some(best);
            }
        }
    }

    /// The taker that can best spare a shard for `to`, of those that should give one and are `able` to.
    pub fn giver(&mut self, hosts: Takers<'_>, to: Load, able: impl Fn(ExecutorId) -> bool) -> Option<ExecutorId> {
        loop {
            let heaviest = self.classes.iter().filter_map(|(key, class)| {
                let loads = class.iter().rev().map(|entry| self.load(hosts, *key, *entry));
                loads.take_while(|load| load.should_give(to)).find(|load| able(load.id))
            });
            let best = heaviest.max_by_key(|load| load.excess())?;
            if best.waiting || self.may_gain(hosts, best.id) {
                return Some(best.id);
            }
        }
    }
}
