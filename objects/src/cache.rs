//! Keeps objects in memory, within limits.
//!
//! An object stays for as long as somebody uses it. Afterwards it is *idle*, and the least recently used idle objects
//! are evicted first. Objects are cached by shard and epoch, so a shard that returns to this process finds no stale
//! rows.

use crate::background::Background;
use crate::figures::Figures;
use crate::hangs::Polls;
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

/// The limits beyond which idle objects are evicted.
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
    /// The objects without users, each with the time of its last use. The oldest comes first.
    idle: LinkedHashMap<Place, Instant>,
    /// The objects with users, by their addresses. Only these can have a turn.
    used: HashMap<usize, Arc<Object>>,
    /// The total size of all states.
    bytes: usize,
}

impl Slots {
    fn remove(&mut self, place: &Place) {
        self.idle.remove(place);
        if let Some(slot) = self.all.remove(place) {
            self.bytes -= slot.bytes;
        }
    }
}

pub(crate) struct Cache {
    pub storage: Arc<Storage>,
    pub polls: Arc<Polls>,
    pub background: Arc<Background>,
    pub calls: Arc<Calls>,
    pub metrics: CacheMetrics,
    pub figures: Arc<Figures>,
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
            polls: Arc::new(Polls::new()),
            background: Background::new(),
            calls,
            metrics,
            figures: Arc::default(),
            pacer: Pacer::start(),
            bounds,
            slots: Mutex::default(),
        }
    }

    /// Finds or adds the object, and keeps it in the cache while the result lives. This does not load its row.
    pub fn object(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> InUse {
        let slots = &mut *lock(&self.slots);
        let place = (lease.shard(), lease.epoch(), id.clone());
        slots.idle.remove(&place);

        let new = || Slot { object: Arc::new(Object::new(&self.storage, &self.calls, lease, id)), users: 0, bytes: 0 };
        let slot = slots.all.entry(place).or_insert_with(new);
        slot.users += 1;
        if slot.users == 1 {
            slots.used.insert(Arc::as_ptr(&slot.object).addr(), Arc::clone(&slot.object));
        }
        InUse { cache: Arc::clone(self), object: Arc::clone(&slot.object) }
    }

    /// Drops the objects of a lease that is over. An object that is still in use is dropped when its last user is done.
    pub fn forget(&self, lease: &Lease) {
        let first = |epoch| (lease.shard(), epoch, ObjectId { kind: "".into(), key: "".into() });
        let mut slots = lock(&self.slots);
        let unused =
            slots.all.range(first(lease.epoch())..first(lease.epoch() + 1)).filter(|(_, slot)| slot.users == 0);
        let unused = Vec::from_iter(unused.map(|(place, _)| place.clone()));
        for place in &unused {
            slots.remove(place);
        }
        self.trim(&mut slots);
    }

    /// Drops every cached row, so that each is loaded again. Call it when the database has lost commits.
    pub fn drop_rows(&self) {
        let mut slots = lock(&self.slots);
        let idle = std::mem::take(&mut slots.idle);
        for place in idle.keys() {
            slots.remove(place);
        }
        for slot in slots.all.values() {
            slot.object.drop_row();
        }
        self.trim(&mut slots);
    }

    /// Drops the objects that have been idle for too long.
    pub fn expire(&self) {
        self.trim(&mut lock(&self.slots));
    }

    /// The turns that have been running for [`LONG_TURN`] or more, the longest first.
    pub fn long_turns(&self) -> Vec<LongTurn> {
        let Some(cutoff) = Instant::now().checked_sub(LONG_TURN) else { return Vec::new() };
        let used = Vec::from_iter(lock(&self.slots).used.values().cloned());
        let mut turns = Vec::from_iter(used.iter().filter_map(|object| object.long_turn(cutoff)));
        turns.sort_by_key(|it| Reverse(it.turn.ms));
        turns.truncate(MAX_LONG_TURNS);
        turns
    }

    /// Evicts idle objects until the cache is within its bounds, and updates the metrics.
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
    /// The object itself. Use it only while this `InUse` lives.
    pub fn shared(&self) -> Arc<Object> {
        Arc::clone(&self.object)
    }

    /// Ends this use. If it was the last, the object leaves the cache at once.
    pub fn evict(self) {
        let cache = Arc::clone(&self.cache);
        let place = (self.lease.shard(), self.lease.epoch(), self.id.clone());
        drop(self);

        let mut slots = lock(&cache.slots);
        if slots.idle.contains_key(&place) {
            slots.remove(&place);
            cache.trim(&mut slots);
        }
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
        let slots = &mut *lock(&self.cache.slots);
        let lease = &self.lease;
        let place = (lease.shard(), lease.epoch(), self.id.clone());
        let size = self.size();

        let slot = slots.all.get_mut(&place).expect("an object in use has its slot");
        slots.bytes = slots.bytes - slot.bytes + size.unwrap_or(0);
        slot.bytes = size.unwrap_or(0);
        slot.users -= 1;

        if slot.users == 0 {
            slots.used.remove(&Arc::as_ptr(&self.object).addr());
            // An object is not worth keeping if its row is not loaded, or its lease is over.
            if size.is_none() || lease.valid_for().is_zero() {
                slots.remove(&place);
            } else {
                slots.idle.insert(place, Instant::now());
            }
        }
        self.cache.trim(slots);
    }
}
