//! Which objects are in memory (K8). An object belongs to one assignment, and stays for as long as somebody uses it.

use crate::background::Background;
use crate::lock;
use crate::metrics::CacheMetrics;
use crate::object::Object;
use crate::watch::Pacer;
use hashlink::LinkedHashMap;
use leasehold_objects_calls::{Calls, LONG_TURN, LongTurn, MAX_LONG_TURNS};
use leasehold_objects_storage::{ObjectId, Storage};
use leasehold_shards::Lease;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// When objects that nobody uses leave, the least recently used first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub objects: usize,
    pub bytes: usize,
    pub idle: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { objects: 100_000, bytes: 256 << 20, idle: Duration::from_secs(300) }
    }
}

/// Shard, epoch and object.
type Place = (u32, u64, ObjectId);

struct Slot {
    object: Arc<Object>,
    users: usize,
    /// Its size when somebody last stopped using it.
    bytes: usize,
}

#[derive(Default)]
struct Slots {
    all: BTreeMap<Place, Slot>,
    /// Those without users, and since when.
    idle: LinkedHashMap<Place, Instant>,
    /// The others, by their addresses. Only these can have a turn.
    used: HashMap<usize, Arc<Object>>,
    bytes: usize,
}

impl Slots {
    fn remove(&mut self, place: &Place) {
        self.idle.remove(place);
        self.bytes -= self.all.remove(place).map_or(0, |slot| slot.bytes);
    }
}

pub(crate) struct Cache {
    pub storage: Arc<Storage>,
    pub background: Arc<Background>,
    pub calls: Arc<Calls>,
    pub metrics: CacheMetrics,
    pacer: Pacer,
    bounds: Bounds,
    slots: Mutex<Slots>,
}

/// Keeps an object in the cache.
pub(crate) struct InUse {
    cache: Arc<Cache>,
    object: Arc<Object>,
}

impl Cache {
    pub fn new(storage: Arc<Storage>, calls: Arc<Calls>, metrics: CacheMetrics, bounds: Bounds) -> Self {
        Self {
            storage,
            background: Background::new(),
            calls,
            metrics,
            pacer: Pacer::start(),
            bounds,
            slots: Mutex::default(),
        }
    }

    /// The object, loaded or not.
    pub fn object(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> InUse {
        let (slots, place) = (&mut *lock(&self.slots), (lease.shard(), lease.epoch(), id.clone()));
        slots.idle.remove(&place);
        let new = || Slot { object: Arc::new(Object::new(&self.storage, &self.calls, lease, id)), users: 0, bytes: 0 };
        let slot = slots.all.entry(place).or_insert_with(new);
        slot.users += 1;
        if slot.users == 1 {
            slots.used.insert(Arc::as_ptr(&slot.object).addr(), Arc::clone(&slot.object));
        }
        InUse { cache: Arc::clone(self), object: Arc::clone(&slot.object) }
    }

    /// Drops the objects of a lease that is over. Those in use follow when their users leave.
    pub fn forget(&self, lease: &Lease) {
        let first = |epoch| (lease.shard(), epoch, ObjectId { kind: "".into(), key: "".into() });
        let mut slots = lock(&self.slots);
        let unused =
            slots.all.range(first(lease.epoch())..first(lease.epoch() + 1)).filter(|(_, slot)| slot.users == 0);
        Vec::from_iter(unused.map(|(place, _)| place.clone())).iter().for_each(|place| slots.remove(place));
        self.trim(&mut slots);
    }

    /// K12: has every object loaded again.
    pub fn drop_rows(&self) {
        let mut slots = lock(&self.slots);
        std::mem::take(&mut slots.idle).keys().for_each(|place| slots.remove(place));
        slots.all.values().for_each(|slot| slot.object.drop_row());
        self.trim(&mut slots);
    }

    /// Drops the objects that have been idle for too long.
    pub fn expire(&self) {
        self.trim(&mut lock(&self.slots));
    }

    /// The longest of the turns that have run for long.
    pub fn long_turns(&self) -> Vec<LongTurn> {
        let Some(cutoff) = Instant::now().checked_sub(LONG_TURN) else { return Vec::new() };
        let used = Vec::from_iter(lock(&self.slots).used.values().cloned());
        let mut turns = Vec::from_iter(used.iter().filter_map(|object| object.long_turn(cutoff)));
        turns.sort_by_key(|it| Reverse(it.turn.ms));
        turns.truncate(MAX_LONG_TURNS);
        turns
    }

    fn trim(&self, slots: &mut Slots) {
        let Bounds { objects, bytes, idle } = self.bounds;
        while let Some((place, since)) = slots.idle.front()
            && (slots.all.len() > objects || slots.bytes > bytes || since.elapsed() >= idle)
        {
            slots.remove(&place.clone());
            self.metrics.evictions.inc();
        }
        self.metrics.objects.set(slots.all.len().try_into().unwrap_or(i64::MAX));
        self.metrics.bytes.set(slots.bytes.try_into().unwrap_or(i64::MAX));
    }
}

impl InUse {
    /// The object, for use while this keeps it in the cache.
    pub fn shared(&self) -> Arc<Object> {
        Arc::clone(&self.object)
    }

    pub fn pacer(&self) -> &Pacer {
        &self.cache.pacer
    }
}

impl Deref for InUse {
    type Target = Object;

    fn deref(&self) -> &Object {
        &self.object
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let (slots, lease) = (&mut *lock(&self.cache.slots), &self.lease);
        let (place, size) = ((lease.shard(), lease.epoch(), self.id.clone()), self.size());
        let slot = slots.all.get_mut(&place).expect("an object in use has its slot");
        slots.bytes = slots.bytes - slot.bytes + size.unwrap_or(0);
        (slot.users, slot.bytes) = (slot.users - 1, size.unwrap_or(0));
        if slot.users == 0 {
            slots.used.remove(&Arc::as_ptr(&self.object).addr());
        }
        match slot.users {
            0 if size.is_none() || lease.valid_for().is_zero() => slots.remove(&place),
            0 => drop(slots.idle.insert(place, Instant::now())),
            _ => {}
        }
        self.cache.trim(slots);
    }
}
