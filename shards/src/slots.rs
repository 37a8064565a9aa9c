//! The loaded state of each shard, and the entries that borrow it.
//!
//! Many calls share a shard's state, but `on_revoked` gets it by value once they have ended. So an assignment *lends*
//! the state to the shard's *slot*, in an `Arc`, and each [`Entry`] is a clone of that. A hand-over empties the slot.
//! Dropping the last entry then sends the state back to the assignment.

use crate::Lease;
use leasehold_model::{ShardCount, ShardId};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// One call's access to a shard. It dereferences to the shard's [`State`](crate::Handler::State).
///
/// A hand-over waits until every entry is dropped, for at most the grace. A loss does not wait. Several calls can hold
/// entries of the same shard at once. If they must take turns, put a lock in the state.
///
/// A connection that keeps its entry must drop it on [`Lease::ending`].
///
/// Behind a [`ShardLayer`](crate::ShardLayer) with a key, it is an axum extractor.
pub struct Entry<S>(Access<S>);

enum Access<S> {
    Direct(Arc<Loaded<S>>),
    /// All entries that one request has of a shard share one inner entry. The request's `Scope` has a weak pointer to
    /// the inner entry, and so knows whether the request still holds the shard.
    Shared(Arc<Entry<S>>),
}

/// A shard's state while it is lent.
struct Loaded<S> {
    lease: Lease,
    /// The state, and where it goes when the last entry is dropped.
    state: Option<(S, oneshot::Sender<S>)>,
}

impl<S> Drop for Loaded<S> {
    fn drop(&mut self) {
        if let Some((state, owner)) = self.state.take() {
            // After the grace nobody waits for the state, and it is dropped here.
            drop(owner.send(state));
        }
    }
}

impl<S> Entry<S> {
    /// The lease that this call was admitted under.
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &Self::loaded(self).lease
    }

    pub(crate) const fn sharing(entry: Arc<Self>) -> Self {
        Self(Access::Shared(entry))
    }

    fn loaded(entry: &Self) -> &Arc<Loaded<S>> {
        match &entry.0 {
            Access::Direct(loaded) => loaded,
            Access::Shared(shared) => Self::loaded(shared),
        }
    }

    /// How many entries of the shard exist besides `entry`. The slot's own reference is not counted.
    pub(crate) fn others(entry: &Self) -> usize {
        Arc::strong_count(Self::loaded(entry)).saturating_sub(2)
    }
}

impl<S> Deref for Entry<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &Self::loaded(self).state.as_ref().expect("the state is taken only when the last entry is dropped").0
    }
}

impl<S> fmt::Debug for Entry<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entry").field(self.lease()).finish()
    }
}

type Slot<S> = RwLock<Lent<S>>;

/// The content of a slot.
struct Lent<S> {
    /// The state that new calls get.
    current: Option<Arc<Loaded<S>>>,
    /// The state that was last taken out of `current`. It stays alive until its last entry is dropped.
    last: Weak<Loaded<S>>,
}

/// One slot per shard. No code of the service, not even a destructor, runs while a slot is locked.
pub(crate) struct Slots<S>(OnceLock<Box<[Slot<S>]>>);

impl<S> Slots<S> {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// An entry, if the shard is loaded and neither revoked nor lost.
    pub(crate) fn enter(&self, shard: ShardId) -> Option<Entry<S>> {
        let slot = self.0.get()?.get(shard.index())?.read().unwrap_or_else(PoisonError::into_inner);
        slot.current
            .as_ref()
            .filter(|loaded| loaded.lease.admits())
            .map(|loaded| Entry(Access::Direct(Arc::clone(loaded))))
    }

    /// Enters a shard that is being handed over. This succeeds only in the first half of the grace, and only until the
    /// last entry has returned the state to the assignment.
    pub(crate) fn enter_leaving(&self, shard: ShardId) -> Option<Entry<S>> {
        let slot = self.0.get()?.get(shard.index())?.read().unwrap_or_else(PoisonError::into_inner);
        let loaded = slot.current.clone().or_else(|| slot.last.upgrade());
        drop(slot);

        let is_early =
            |lease: &Lease| lease.0.revoked.get().is_some_and(|end| Instant::now() < *end - lease.0.grace / 2);
        loaded.filter(|it| it.lease.is_valid() && is_early(&it.lease)).map(|loaded| Entry(Access::Direct(loaded)))
    }

    /// Whether [`Self::enter`] would give an entry. This makes no entry, because dropping one could run the destructor
    /// of the service's state.
    pub(crate) fn is_loaded(&self, shard: ShardId) -> bool {
        let Some(slots) = self.0.get() else { return false };
        let Some(slot) = slots.get(shard.index()) else { return false };
        let lent = slot.read().unwrap_or_else(PoisonError::into_inner);
        lent.current.as_ref().is_some_and(|loaded| loaded.lease.admits())
    }

    /// Lends `state` to callers until the loan is dropped. The receiver gets it back after the last call.
    pub(crate) fn lend(&self, count: ShardCount, lease: &Lease, state: S) -> (Loan<'_, S>, oneshot::Receiver<S>) {
        let slots = self
            .0
            .get_or_init(|| count.shards().map(|_| RwLock::new(Lent { current: None, last: Weak::new() })).collect());
        let slot = &slots[lease.0.shard.index()];

        let (owner, returned) = oneshot::channel();
        let mut entry = Some(Arc::new(Loaded { lease: lease.clone(), state: Some((state, owner)) }));
        let mut lent = slot.write().unwrap_or_else(PoisonError::into_inner);
        // A load that returns late must not replace the state of a later assignment. Swap instead of assigning, so that
        // the replaced state is dropped only after the lock is released.
        if lease.admits() {
            std::mem::swap(&mut lent.current, &mut entry);
        }
        drop(lent);
        (Loan { slot, lease: lease.clone() }, returned)
    }
}

/// Empties the slot when dropped, unless a later assignment has filled it.
pub(crate) struct Loan<'a, S> {
    slot: &'a Slot<S>,
    lease: Lease,
}

impl<S> Drop for Loan<'_, S> {
    fn drop(&mut self) {
        let mut slot = self.slot.write().unwrap_or_else(PoisonError::into_inner);
        let entry = slot.current.take_if(|entry| Arc::ptr_eq(&entry.lease.0, &self.lease.0));
        if let Some(entry) = &entry {
            slot.last = Arc::downgrade(entry);
        }
        drop(slot);
        // This may run the destructor of the service's state, so it comes after the lock.
        drop(entry);
    }
}
