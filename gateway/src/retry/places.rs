//! Limits the calls under way, so that those for a silent owner or an unserved shard cannot crowd out the others.
//!
//! Each open call holds a *place*. Up to a threshold the places are *shared*: any call may take one. Beyond it, a call
//! gets a place only if the backlogs of its owner and its shard are smaller than the number of free places. A *backlog*
//! is the number of open calls that began after the last answer of that owner or shard. So a healthy owner keeps its
//! backlog small by answering, and each further silent owner takes at most half of the places that are left.
//!
//! An owner's backlog may come from a single shard that hangs. So one call at a time for its other shards is admitted
//! anyway, as a *trial*.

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
    /// If set, a large backlog alone does not cause this call to be refused. An attempt for the same owner or shard
    /// must also have failed since its last answer. Set it for calls whose attempts are short, and in a cluster with a
    /// single owner.
    pub may_burst: bool,
}

/// Calls that are counted together. Each call is in two groups: that of its owner, and that of its shard. For a call
/// without a shard, the second group is `Keyless`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// `None` for all shards without an owner.
    Owner(Option<ExecutorId>),
    Shard(ShardId),
    /// The calls for one owner that have no shard.
    Keyless(Option<ExecutorId>),
}

impl Target {
    /// The two groups of a call for this target. The owner's group comes first.
    fn groups(&self) -> [Group; 2] {
        let owner = self.owner.as_ref().map(|owner| owner.executor);
        [Group::Owner(owner), self.shard.map_or(Group::Keyless(owner), Group::Shard)]
    }
}

/// The calls of one group.
#[derive(Debug, Default, Clone, Copy)]
struct Load {
    open: usize,
    /// How many of the open calls are being repeated.
    waiting: usize,
    trials: usize,
    backlog: usize,
    /// Whether an attempt has failed since the last answer.
    failing: bool,
}

/// The counts of all calls, in total and by group.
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
        self.open += 1;
        self.waiting += waiting;

        for group in place.groups {
            let load = self.groups.entry(group).or_default();
            load.open += 1;
            load.waiting += waiting;
            load.backlog += 1;
            load.trials += usize::from(place.is_trial);
        }
    }

    fn remove(&mut self, place: &Place<'_>) {
        let waiting = usize::from(place.waits);
        self.open -= 1;
        self.waiting -= waiting;

        for group in place.groups {
            let Entry::Occupied(mut entry) = self.groups.entry(group) else { unreachable!("a place is in its groups") };
            let load = entry.get_mut();
            load.open -= 1;
            load.waiting -= waiting;
            load.trials -= usize::from(place.is_trial);

            if place.answered {
                load.backlog = 0;
                load.failing = false;
            } else {
                load.backlog = load.backlog.min(load.open);
            }

            if load.open == 0 {
                entry.remove();
            }
        }
    }
}

/// The places of one kind of call.
pub(crate) struct Places {
    resource: &'static str,
    limit: usize,
    /// How many of the `limit` places any call may take, whatever its backlog.
    shared: usize,
    loads: Mutex<Loads>,
}

impl Places {
    pub(super) fn new(resource: &'static str, limit: usize, shared: usize) -> Self {
        Self { resource, limit: limit.max(1), shared: shared.max(1), loads: Mutex::default() }
    }

    /// Takes a place for a new call, or refuses the call as `OVERLOADED`.
    pub(crate) fn take(&self, target: &Target) -> Result<Place<'_>, Refusal> {
        let groups = target.groups();
        let mut loads = self.lock();
        let free = self.limit - loads.open;
        if free == 0 {
            return Err(overloaded(self.resource, self.limit));
        }

        let is_stuck = |load: Load| load.backlog >= free && (load.failing || !target.may_burst);
        let [owner, shard] = groups.map(|group| loads.of(group));
        let is_crowded = loads.open >= self.shared;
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
    /// Whether the call was admitted despite its owner's backlog, to find out whether only another shard hangs.
    is_trial: bool,
    /// Whether the call is counted among those that are being repeated.
    waits: bool,
    answered: bool,
}

impl Place<'_> {
    /// Frees the place, and resets the backlogs of the call's owner and shard.
    pub(crate) fn answered(mut self) {
        self.answered = true;
    }

    /// Notes a failed attempt that is to be repeated, and counts the call as waiting.
    ///
    /// Fails if waiting calls fill the shared places, unless few of them wait for this call's owner. The exception
    /// keeps calls from failing during a healthy owner's hand-over just because another owner is dead.
    pub(super) fn wait(&mut self) -> Result<(), Refusal> {
        let mut loads = self.places.lock();
        let free = self.places.limit - loads.open;
        let few_wait_for_owner = loads.of(self.groups[0]).waiting <= free / 4;
        let begins_to_wait = !self.waits && (loads.waiting < self.places.shared || few_wait_for_owner);
        if begins_to_wait {
            self.waits = true;
            loads.waiting += 1;
        }

        for group in &self.groups {
            let load = loads.groups.get_mut(group).expect("a place is in its groups");
            load.waiting += usize::from(begins_to_wait);
            load.failing = true;
        }

        if self.waits { Ok(()) } else { Err(self.places.too_many_waiting()) }
    }

    /// Counts the call under the groups of `target` from now on.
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
