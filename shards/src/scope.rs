//! Records which shards one HTTP request has entered.
//!
//! A refusal (`NotMine`) promises that nothing has run, so the caller repeats the request. That promise is false once
//! the request has entered a shard. So the layer opens a [`Scope`] for each request, `Shards::enter` writes to it, and
//! the layer checks it before it lets a refusal out.
//!
//! The scope also lets a request that holds a shard enter it again during a hand-over.

use crate::member::Member;
use crate::{Entry, lock};
use leasehold_actors::extension::KeyedRequest;
use leasehold_model::ShardId;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

tokio::task_local! {
    /// The scope of the request that the running task serves. It is `None` in callbacks and in a lease's tasks, which
    /// belong to no request.
    pub(crate) static CURRENT: Option<Arc<Scope>>;
}

/// Identifies a shard by the memory address of its `Member` and its number, because one process can be a member of
/// several clusters.
type Place = (usize, ShardId);

/// What one request has done with shards.
#[derive(Default)]
pub(crate) struct Scope {
    /// For each shard that the request has entered, the one `Entry` that all its entries of that shard share. A shard
    /// stays in the map after its entry is dropped.
    entered: Mutex<BTreeMap<Place, Weak<dyn Any + Send + Sync>>>,
    /// The shards of the keys that `new_key` has made.
    new_keys: Mutex<BTreeSet<ShardId>>,
    was_refused: AtomicBool,
    /// Whether the request has called a method of an object. That counts as having entered a shard.
    has_called: AtomicBool,
    /// Whether a gateway has sent the request without a key.
    is_unrouted: AtomicBool,
    pub(crate) keyed: Option<Arc<KeyedRequest>>,
}

impl Scope {
    pub(crate) fn new(keyed: Option<KeyedRequest>) -> Self {
        Self { keyed: keyed.map(Arc::new), ..Self::default() }
    }

    /// The scope of the running task. A task or thread that the service has spawned has no [`CURRENT`]. It gets
    /// `inherited` instead, which is the scope of the request that cloned its `Shards` handle, if that request still
    /// runs.
    #[inline]
    pub(crate) fn current(inherited: &Weak<Self>) -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).unwrap_or_else(|_| inherited.upgrade())
    }

    /// Records that the request has entered the shard of `entry`, and returns the entry that the request should use.
    pub(crate) fn record<S: Send + Sync + 'static>(&self, entry: Entry<S>) -> Entry<S> {
        let terms = &entry.lease().0;
        let mut entered = lock(&self.entered);
        let no_entry = Weak::<()>::new();
        let row = entered.entry(place(&terms.member, terms.shard)).or_insert(no_entry);

        // Share the request's earlier entry, if it is of the same lease.
        let earlier = upgrade::<S>(row);
        let same = earlier.as_ref().filter(|earlier| Arc::ptr_eq(&earlier.lease().0, terms));
        let shared = same.cloned().unwrap_or_else(|| Arc::new(entry));
        *row = Arc::<Entry<S>>::downgrade(&shared);

        // Unlock before `earlier` is dropped, which may run the destructor of the service's state.
        drop(entered);
        Entry::sharing(shared)
    }

    /// Enters `shard` again, even during a hand-over. `None` unless the request still holds an entry of that shard and
    /// the lease is valid.
    pub(crate) fn reenter<S: Send + Sync + 'static>(&self, member: &Arc<Member>, shard: ShardId) -> Option<Entry<S>> {
        let held = upgrade::<S>(lock(&self.entered).get(&place(member, shard))?)?;
        if held.lease().is_valid() { Some(Entry::sharing(held)) } else { None }
    }

    pub(crate) fn has_entered(&self) -> bool {
        self.has_called.load(Ordering::SeqCst) || !lock(&self.entered).is_empty()
    }

    /// Notes that the request calls a method of an object. Returns whether the request holds an entry now.
    pub(crate) fn record_call(&self) -> bool {
        self.has_called.store(true, Ordering::SeqCst);
        lock(&self.entered).values().any(|entry| entry.strong_count() > 0)
    }

    pub(crate) fn record_unrouted(&self) {
        self.is_unrouted.store(true, Ordering::SeqCst);
    }

    /// A request that has made a new key needs no routing, because that key is served here.
    pub(crate) fn is_unrouted(&self) -> bool {
        self.is_unrouted.load(Ordering::SeqCst) && lock(&self.new_keys).is_empty()
    }

    pub(crate) fn record_refusal(&self) {
        self.was_refused.store(true, Ordering::SeqCst);
    }

    /// Whether a `NotMine` was made in this scope.
    pub(crate) fn was_refused(&self) -> bool {
        self.was_refused.load(Ordering::SeqCst)
    }

    pub(crate) fn record_new_key(&self, shard: ShardId) {
        lock(&self.new_keys).insert(shard);
    }

    pub(crate) fn has_new_key(&self, shard: ShardId) -> bool {
        lock(&self.new_keys).contains(&shard)
    }
}

fn place(member: &Arc<Member>, shard: ShardId) -> Place {
    (Arc::as_ptr(member).addr(), shard)
}

fn upgrade<S: Send + Sync + 'static>(row: &Weak<dyn Any + Send + Sync>) -> Option<Arc<Entry<S>>> {
    row.upgrade()?.downcast().ok()
}
