//! What one request has entered (F1). The layer opens a scope, and `Shards::enter` writes to it.

use crate::member::Member;
use crate::{Entry, lock};
use leasehold_model::ShardId;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

tokio::task_local! {
    /// `None` in callbacks and a lease's tasks, which belong to no request.
    pub(crate) static CURRENT: Option<Arc<Scope>>;
}

/// The address of a `Member`, and a shard. One process can be a member of several clusters.
type Place = (usize, ShardId);

#[derive(Default)]
pub(crate) struct Scope {
    /// The `Entry` that the request's entries of each shard share. A row stays when its entry is dropped.
    entered: Mutex<BTreeMap<Place, Weak<dyn Any + Send + Sync>>>,
    /// The shards of the keys that `new_key` has made.
    new_keys: Mutex<BTreeSet<ShardId>>,
    was_refused: AtomicBool,
    has_called: AtomicBool,
}

impl Scope {
    /// The scope of the running task. Where the task does not say, `inherited` if its request still runs.
    #[inline]
    pub(crate) fn current(inherited: &Weak<Self>) -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).unwrap_or_else(|_| inherited.upgrade())
    }

    /// Notes `entry`, and returns the one to give to the request.
    pub(crate) fn record<S: Send + Sync + 'static>(&self, entry: Entry<S>) -> Entry<S> {
        let (terms, mut entered) = (&entry.lease().0, lock(&self.entered));
        let row = entered.entry(place(&terms.member, terms.shard)).or_insert(Weak::<()>::new());
        let earlier = upgrade::<S>(row);
        let same = earlier.as_ref().filter(|earlier| Arc::ptr_eq(&earlier.lease().0, terms));
        let shared = same.cloned().unwrap_or_else(|| Arc::new(entry));
        *row = Arc::<Entry<S>>::downgrade(&shared);
        // Dropping `earlier` may run the destructor of the service's state.
        drop(entered);
        Entry::sharing(shared)
    }

    /// Another entry of a shard that the request holds, while its lease lasts.
    pub(crate) fn reenter<S: Send + Sync + 'static>(&self, member: &Arc<Member>, shard: ShardId) -> Option<Entry<S>> {
        let held = upgrade::<S>(lock(&self.entered).get(&place(member, shard))?)?;
        held.lease().is_valid().then(|| Entry::sharing(held))
    }

    pub(crate) fn has_entered(&self) -> bool {
        self.has_called.load(Ordering::SeqCst) || !lock(&self.entered).is_empty()
    }

    /// Notes that the request calls a method (M3). Returns whether it holds an entry now.
    pub(crate) fn record_call(&self) -> bool {
        self.has_called.store(true, Ordering::SeqCst);
        lock(&self.entered).values().any(|entry| entry.strong_count() > 0)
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
