//! The shards of one process, together with the service's handler.
//!
//! The lease holder, or a testkit in its place, tells the [`Host`] which shards come and go. The host starts an
//! [`Assignment`] for each, admits calls to those that have loaded, and gathers what renewals report about them.

use crate::assignment::Assignment;
use crate::member::{Failed, Member};
use crate::preparing::{Limits, Preparing};
use crate::slots::Slots;
use crate::{Entry, Handler, Lease, Lost, Over, lock};
use leasehold_model::progress::{Advice, Progress};
use leasehold_model::set::Holdings;
use leasehold_model::{ShardEpoch, ShardId};
use std::any::TypeId;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tracing::Instrument;

/// The service's handler, and the assignments, loaded states and preparations of its shards.
pub(crate) struct Host<H: Handler> {
    pub(crate) handler: H,
    pub(crate) member: Arc<Member>,
    pub(crate) slots: Slots<H::State>,
    pub(crate) preparing: Preparing<H::State>,
    /// The service's runtime.
    pub(crate) runtime: Handle,
    pub(crate) grace: Duration,
    /// The latest assignment of each shard, finished or not.
    assignments: Mutex<BTreeMap<ShardId, Arc<Assignment>>>,
}

impl<H: Handler> Host<H> {
    /// A host whose callbacks run on the current runtime.
    pub(crate) fn new(handler: H, member: Member, grace: Duration, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            handler,
            member: Arc::new(member),
            slots: Slots::new(),
            preparing: Preparing::new(limits),
            runtime: Handle::current(),
            grace,
            assignments: Mutex::default(),
        })
    }

    /// Whether the service has a handler of its own. A service without one passes `()`, or tells its holder.
    pub(crate) fn service_has_handler(&self) -> bool {
        TypeId::of::<H>() != TypeId::of::<()>() && self.member.delegates_to_handler
    }

    pub(crate) fn assignment(&self, shard: ShardId) -> Option<Arc<Assignment>> {
        lock(&self.assignments).get(&shard).cloned()
    }

    /// Starts an assignment. The shard's previous one must have finished.
    pub(crate) fn assign(self: &Arc<Self>, shard: ShardId, epoch: ShardEpoch) {
        let assignment = Arc::new(Assignment::new(Lease::new(self, shard, epoch)));
        lock(&self.assignments).insert(shard, Arc::clone(&assignment));
        let span = tracing::warn_span!("assignment", executor = %self.member.identity.name, shard = shard.0, epoch = epoch.get());
        tokio::spawn(assignment.supervise(Arc::clone(self), self.preparing.take(shard)).instrument(span));
    }

    /// Begins a hand-over at once, unless the shard is lost. The future is ready when the shard may be released.
    pub(crate) fn revoke(&self, shard: ShardId) -> impl Future<Output = ()> + use<H> {
        let assignment = self.assignment(shard);
        if let Some(assignment) = &assignment {
            assignment.lease.revoke();
        }
        async move {
            if let Some(assignment) = assignment {
                assignment.finished.wait().await;
            }
        }
    }

    pub(crate) fn lose(&self, shard: ShardId, why: Lost) {
        if let Some(assignment) = self.assignment(shard) {
            assignment.lease.end(Over::Lost(why));
        }
    }

    /// The process's lease has ended: every shard is lost, including those being handed over.
    pub(crate) fn lose_all(&self) {
        for assignment in lock(&self.assignments).values() {
            assignment.lease.end(Over::Lost(Lost::LeaseEnded));
        }
    }

    /// Hands over whatever is not lost, and waits until every assignment has finished.
    pub(crate) async fn finish_all(&self) {
        self.preparing.keep(|_| false);
        let shards: Vec<_> = lock(&self.assignments).keys().copied().collect();
        futures::future::join_all(shards.into_iter().map(|shard| self.revoke(shard))).await;
    }

    /// Admits one call to `shard`. `None` unless the lease is live and the shard is loaded.
    pub(crate) fn enter(&self, shard: ShardId) -> Option<Entry<H::State>> {
        let admitted = self.member.fence.admit(self.member.clock.now(), shard).ok()?;
        self.slots.enter(shard).filter(|entry| entry.lease().0.epoch == admitted.epoch)
    }

    /// Fills in the `progress` that a renewal reports. `claimed` are the shards that the renewal lists as held.
    ///
    /// The report says which shards are still loading, whether this process has failed, how far its preparations are,
    /// and how much load each shard has had.
    pub(crate) fn add_progress(&self, claimed: &Holdings, progress: &mut Progress) {
        let assignments = lock(&self.assignments);
        for (shard, _) in claimed.iter().filter(|(shard, _)| !self.slots.is_loaded(*shard)) {
            let age = assignments.get(&shard).map_or(0, |assignment| assignment.began.elapsed().as_millis());
            progress.loading.entry(shard).or_insert(u64::try_from(age).unwrap_or(u64::MAX));
        }

        if let Some(Failed(details)) = &*lock(&self.member.failed) {
            progress.failed = true;
            if let Some(failure) = details {
                progress.interrupted = Some(failure.loading.clone());
                progress.failed_ms = u64::try_from(failure.since.elapsed().as_millis()).unwrap_or(u64::MAX);
            }
        }

        progress.awaits_settling = !self.member.settled.initialized();
        progress.preparations = self.preparing.report();
        progress.totals = claimed.iter().map(|(shard, _)| self.member.meter.total(shard)).collect();
    }

    /// Follows the leader's advice: notes whether this process has settled, and prepares the shards that are coming.
    ///
    /// A process has *settled* once it has loaded its share of the shards. The
    /// process then counts as settled once it has loaded all that it holds.
    pub(crate) fn advise(self: &Arc<Self>, advice: Option<&Advice>) {
        let has_settled = match advice {
            Some(advice) => advice.settled,
            None => self.has_loaded_all(),
        };
        if has_settled {
            self.member.settled.set(()).ok();
        }

        let is_coming = |shard| advice.is_some_and(|advice| advice.prepare.contains(&shard));
        let has_called_off_any = self.preparing.keep(is_coming);
        if has_called_off_any {
            self.member.progressed();
        }

        let Some(advice) = advice else { return };
        for &shard in &advice.prepare {
            let is_held = self.assignment(shard).is_some_and(|assignment| assignment.lease.admits());
            if !is_held {
                self.prepare(shard);
            }
        }
    }

    /// Whether this process holds shards that cannot move now, because it reaches no leader. A process that has failed
    /// does not count as keeping any.
    pub(crate) fn keeps_shards(&self) -> bool {
        let has_failed = lock(&self.member.failed).is_some();
        let can_move = has_failed || self.member.has_leader.load(Ordering::Relaxed);
        !can_move && lock(&self.assignments).values().any(|it| it.lease.admits())
    }

    /// Whether no shard is still loading.
    fn has_loaded_all(&self) -> bool {
        lock(&self.assignments).iter().all(|(shard, it)| !it.lease.admits() || self.slots.is_loaded(*shard))
    }

    /// Yields one entry for each loaded shard. The iterator is lazy: it enters each shard only when that item is
    /// requested.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<H::State>> {
        let assignments = lock(&self.assignments);
        let held: Vec<_> = assignments.iter().filter(|(_, it)| it.lease.admits()).map(|(shard, _)| *shard).collect();
        held.into_iter().filter_map(|shard| self.enter(shard))
    }

    /// Counts load and running calls for the next renewal. Runs the service's code.
    pub(crate) fn sample(&self) {
        let mut load = 0_u32;
        let mut calls = 0;
        for entry in self.entries() {
            calls += Entry::others(&entry);
            match catch_unwind(AssertUnwindSafe(|| self.handler.load(&entry))) {
                Ok(more) => load = load.saturating_add(more),
                Err(_) => tracing::error!(shard = entry.lease().shard(), "Handler::load panicked"),
            }
        }

        self.member.load.store(load, Ordering::Relaxed);
        self.member.calls.store(u32::try_from(calls).unwrap_or(u32::MAX), Ordering::Relaxed);
    }
}
