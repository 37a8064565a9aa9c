//! The bound on calls under way. Calls that wait for a silent owner or an unserved shard cannot take all places.
//!
//! The *backlog* of an owner or a shard is the number of its open calls that came after its last answer. Any call may take
//! one of the shared places. The others go only to calls whose backlog is smaller than the number of free places. A healthy
//! owner keeps its backlog small by answering, and each further silent one takes half of what is left at most.

use leasehold_model::error::Refusal;
use leasehold_model::message::Owner;
use leasehold_model::{ExecutorId, ShardId};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Whom a call waits for.
#[derive(Debug, Default)]
pub struct Target {
    /// The shard of its key.
    pub shard: Option<ShardId>,
    /// That shard's owner.
    pub owner: Option<Owner>,
    /// Whether the backlog counts only once an attempt has failed. That suits calls whose attempts are short, and
    /// an owner that has no other beside it.
    pub may_burst: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// `None` for all shards without an owner.
    Owner(Option<ExecutorId>),
    Shard(ShardId),
    /// The calls for one owner that have no shard.
    Keyless(Option<ExecutorId>),
}

impl Target {
    /// The owner's group comes first.
    fn groups(&self) -> [Group; 2] {
        let owner = self.owner.as_ref().map(|owner| owner.executor);
        [Group::Owner(owner), self.shard.map_or(Group::Keyless(owner), Group::Shard)]
    }
}

#[derive(Debug, Default, Clone, Copy)]
struct Load {
    open: usize,
    /// How many of them are being repeated.
    waiting: usize,
    trials: usize,
    backlog: usize,
    /// Whether an attempt has failed since the last answer.
    failing: bool,
}

#[derive(Default)]
struct Loads {
    open: usize,
    waiting: usize,
    /// Only groups with open calls.
    groups: BTreeMap<Group, Load>,
}

impl Loads {
    fn of(&self, group: Group) -> Load {
        self.groups.get(&group).copied().unwrap_or_default()
    }

    fn add(&mut self, place: &Place<'_>) {
        let waiting = usize::from(place.waits);
        (self.open, self.waiting) = (self.open + 1, self.waiting + waiting);
        for group in place.groups {
            let load = self.groups.entry(group).or_default();
            *load = Load { open: load.open + 1, waiting: load.waiting + waiting, backlog: load.backlog + 1, ..*load };
            load.trials += usize::from(place.is_trial);
        }
    }

    fn remove(&mut self, place: &Place<'_>) {
        let waiting = usize::from(place.waits);
        (self.open, self.waiting) = (self.open - 1, self.waiting - waiting);
        for group in place.groups {
            let Entry::Occupied(mut entry) = self.groups.entry(group) else { unreachable!("a place is in its groups") };
            let load = entry.get_mut();
            (load.open, load.waiting) = (load.open - 1, load.waiting - waiting);
            load.trials -= usize::from(place.is_trial);
            load.backlog = if place.answered { 0 } else { load.backlog.min(load.open) };
            load.failing &= !place.answered;
            if load.open == 0 {
                entry.remove();
            }
        }
    }
}

pub(crate) struct Places {
    resource: &'static str,
    limit: usize,
    shared: usize,
    loads: Mutex<Loads>,
}

impl Places {
    pub(super) fn new(resource: &'static str, limit: usize, shared: usize) -> Self {
        Self { resource, limit: limit.max(1), shared: shared.max(1), loads: Mutex::default() }
    }

    /// A place for a new call, or `OVERLOADED`.
    pub(crate) fn take(&self, target: &Target) -> Result<Place<'_>, Refusal> {
        let (groups, mut loads) = (target.groups(), self.lock());
        let free = self.limit - loads.open;
        if free == 0 {
            return Err(overloaded(self.resource, self.limit));
        }
        let is_stuck = |load: Load| load.backlog >= free && (load.failing || !target.may_burst);
        let ([owner, shard], is_crowded) = (groups.map(|group| loads.of(group)), loads.open >= self.shared);
        let is_trial = is_crowded && is_stuck(owner);
        if (is_crowded && is_stuck(shard)) || (is_trial && owner.trials > 0) {
            return Err(self.too_many_waiting());
        }
        let place = Place { places: self, groups, is_trial, waits: false, answered: false };
        loads.add(&place);
        Ok(place)
    }

    pub(crate) fn backlog(&self, owner: ExecutorId) -> usize {
        self.lock().of(Group::Owner(Some(owner))).backlog
    }

    fn too_many_waiting(&self) -> Refusal {
        overloaded("calls waiting in the router", self.shared)
    }

    fn lock(&self) -> MutexGuard<'_, Loads> {
        self.loads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn overloaded(resource: &str, limit: usize) -> Refusal {
    Refusal::Overloaded { resource: resource.to_owned(), used: limit as u64, limit: limit as u64 }
}

/// One call's place, until it is dropped.
pub(crate) struct Place<'a> {
    places: &'a Places,
    groups: [Group; 2],
    /// One call may pass its owner's backlog, to find out whether only another shard hangs.
    is_trial: bool,
    waits: bool,
    answered: bool,
}

impl Place<'_> {
    pub(crate) fn answered(mut self) {
        self.answered = true;
    }

    /// Notes a failed attempt that is to be repeated. Fails if waiting calls fill the shared places, unless few of them
    /// wait for this owner: its hand-overs must not fail because another owner is dead.
    pub(super) fn wait(&mut self) -> Result<(), Refusal> {
        let mut loads = self.places.lock();
        let are_few = loads.of(self.groups[0]).waiting <= (self.places.limit - loads.open) / 4;
        let begins = !self.waits && (loads.waiting < self.places.shared || are_few);
        self.waits |= begins;
        loads.waiting += usize::from(begins);
        for group in &self.groups {
            let load = loads.groups.get_mut(group).expect("a place is in its groups");
            (load.waiting, load.failing) = (load.waiting + usize::from(begins), true);
        }
        if self.waits { Ok(()) } else { Err(self.places.too_many_waiting()) }
    }

    pub(super) fn move_to(&mut self, target: &Target) {
        if self.groups != target.groups() {
            let mut loads = self.places.lock();
            loads.remove(self);
            self.groups = target.groups();
            loads.add(self);
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.places.lock().remove(self);
    }
}
