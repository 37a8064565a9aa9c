//! A cluster store in memory, with scripted faults, for tests and simulations of managers.
//!
//! Each [`MemoryClusterStore`] is one process's handle; [`MemoryClusterStore::another`] gives another process's handle
//! on the same data. A handle's load or [`MemoryClusterStore::take_over`] ends the ownership of every older handle.
//!
//! The calls of one handle are applied in order, as on a database connection. So the lookup of a write's outcome waits
//! for that write, even if it is delayed. A call is applied even if its future is dropped.

mod script;
mod stored;

pub use script::{Call, Fault, Op};
pub use stored::Snapshot;

use super::{Counters, Error, StateStore, Transaction, check_head};
use async_trait::async_trait;
use leasehold_model::history::Entry;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use script::{CallPlan, Script};
use std::sync::{Arc, Mutex, MutexGuard};
use stored::Stored;
use tokio::sync::oneshot;

/// One process's handle on a store in memory.
#[derive(Debug)]
pub struct MemoryClusterStore {
    shared: Arc<Shared>,
    /// The number of this handle, from 1. A newer handle has a higher one.
    token: u64,
    /// Closes when the latest queued call of this handle has been applied.
    latest: Mutex<Option<oneshot::Receiver<()>>>,
}

#[derive(Debug)]
struct Shared {
    inner: Mutex<Inner>,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct Inner {
    stored: Stored,
    /// The token of the handle that may write.
    owner: u64,
    /// How many handles were given out; the newest has this token.
    handles: u64,
    timeline: Option<u32>,
    script: Script,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // A test that panicked half-way must not hide its reason behind a poisoned lock.
        self.inner.lock().unwrap_or_else(abort_or_recover)
    }
}

impl Default for MemoryClusterStore {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryClusterStore {
    /// An empty store and its first handle, which owns it.
    #[must_use]
    pub fn new() -> Self {
        let inner =
            Inner { stored: Stored::default(), owner: 1, handles: 1, timeline: None, script: Script::default() };
        let shared = Shared { inner: Mutex::new(inner), counters: Arc::default() };
        Self { shared: Arc::new(shared), token: 1, latest: Mutex::new(None) }
    }

    /// Another process's handle on the same data. It owns nothing before it loads.
    #[must_use]
    pub fn another(&self) -> Self {
        let mut inner = self.shared.lock();
        inner.handles += 1;
        Self { shared: Arc::clone(&self.shared), token: inner.handles, latest: Mutex::new(None) }
    }

    /// Makes this handle the owner, unless a newer one is.
    ///
    /// # Errors
    /// [`Error::NotOwner`] when a newer one is.
    pub fn take_over(&self) -> Result<(), Error> {
        self.shared.lock().take_over(self.token)
    }

    /// Injects `faults` into the next call of `op` for which none are queued yet.
    pub fn inject(&self, op: Op, faults: impl IntoIterator<Item = Fault>) {
        self.shared.lock().script.queue(op, faults.into_iter().collect());
    }

    /// Lets `choose` pick the faults of each call that has no faults queued by `inject`. It replaces an earlier
    /// `choose`.
    pub fn inject_when(&self, choose: impl FnMut(&Call<'_>) -> Vec<Fault> + Send + 'static) {
        self.shared.lock().script.choose(Box::new(choose));
    }

    /// Forgets every fault that has not happened yet.
    pub fn heal(&self) {
        self.shared.lock().script.clear();
    }

    /// Puts the store on `timeline`, as a failover of PostgreSQL does. If the timeline changes after the store was
    /// first loaded, every existing handle loses the ownership. To simulate a failover that also loses commits, call
    /// [`Self::restore`] too.
    pub fn set_timeline(&self, timeline: Option<u32>) {
        let mut inner = self.shared.lock();
        let previous = std::mem::replace(&mut inner.timeline, timeline);
        if previous != timeline && self.shared.counters.read().loads > 0 {
            inner.apply_event(Fault::Depose);
        }
    }

    /// Empties the store, as if it had been wiped.
    pub fn wipe(&self) {
        self.shared.lock().stored = Stored::default();
    }

    /// A backup of the store.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.shared.lock().stored.clone())
    }

    /// Puts a backup back.
    pub fn restore(&self, snapshot: &Snapshot) {
        self.shared.lock().stored = snapshot.0.clone();
    }

    /// The stored state, or `None` if the store is empty. Unlike a load, this triggers no fault, is not counted, and
    /// does not change the owner.
    ///
    /// # Panics
    /// When what was committed breaks an invariant.
    #[must_use]
    pub fn peek(&self) -> Option<ClusterState> {
        let inner = self.shared.lock();
        let head = inner.stored.head()?.clone();
        Some(inner.stored.load(&head.cluster, head.shard_count).expect("what was committed is sound"))
    }

    /// The store's counts, over all its handles.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.shared.counters)
    }

    /// Queues a call behind this handle's earlier calls.
    ///
    /// The returned receiver, if any, closes when the previous call has been applied. Dropping the returned sender lets
    /// the next call go on.
    fn queue_up(&self) -> (Option<oneshot::Receiver<()>>, oneshot::Sender<()>) {
        let (done, latest) = oneshot::channel();
        let before = self.latest.lock().unwrap_or_else(abort_or_recover).replace(latest);
        (before, done)
    }

    /// Runs `apply` after this handle's earlier calls, with the faults that the script has for this call.
    async fn call<T: Send + 'static>(
        &self,
        op: Op,
        write: Option<&Transaction>,
        apply: impl FnOnce(&mut Inner) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let plan = self.shared.lock().script.plan_call(op, self.token, write);

        // A confirmation does not wait for writes, so it is not queued.
        let mut unfinished_previous = None;
        let mut done = None;
        if op != Op::Confirm {
            let (previous, sender) = self.queue_up();
            done = Some(sender);
            if let Some(mut previous) = previous
                && previous.try_recv() == Err(oneshot::error::TryRecvError::Empty)
            {
                unfinished_previous = Some(previous);
            }
        }

        let shared = Arc::clone(&self.shared);
        if unfinished_previous.is_none() && !plan.takes_time() {
            return apply_with_faults(&shared, op, plan, apply);
        }

        // The call gets a task of its own, so that it is applied even if its caller stops waiting.
        let task = tokio::spawn(async move {
            if let Some(previous) = unfinished_previous {
                let _ = previous.await;
            }
            pause(plan.before).await;
            let after = plan.after;
            let answer = apply_with_faults(&shared, op, plan, apply);
            drop(done);
            pause(after).await;
            answer
        });
        task.await.unwrap_or_else(|lost| Err(op.unknown(format!("the call was lost: {lost}"))))
    }
}

async fn pause(span: std::time::Duration) {
    if !span.is_zero() {
        tokio::time::sleep(span).await;
    }
}

/// Runs `apply` with all faults of `plan` except the delays. The caller applies those.
fn apply_with_faults<T>(
    shared: &Shared,
    op: Op,
    plan: CallPlan,
    apply: impl FnOnce(&mut Inner) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut inner = shared.lock();
    for event in plan.events {
        inner.apply_event(event);
    }

    let answer = if let Some(why) = plan.refuse {
        Err(Error::Unavailable(why))
    } else if plan.lose_request {
        Err(op.unknown("the request was lost".into()))
    } else {
        let answer = apply(&mut inner);
        if plan.lose_answer { Err(op.unknown("the answer was lost".into())) } else { answer }
    };

    if op == Op::Commit && answer.is_err() {
        Counters::add(&shared.counters.refused, 1);
    }
    answer
}

impl Inner {
    fn take_over(&mut self, token: u64) -> Result<(), Error> {
        if token < self.owner {
            return Err(Error::NotOwner(format!("manager {} took the store over from manager {token}", self.owner)));
        }
        self.owner = token;
        Ok(())
    }

    fn owned_by(&self, token: u64) -> Result<(), Error> {
        if token == self.owner {
            Ok(())
        } else {
            Err(Error::NotOwner(format!("manager {} owns the store, manager {token} does not", self.owner)))
        }
    }

    /// Applies a fault that changes the store itself, as another process or an operator would.
    fn apply_event(&mut self, event: Fault) {
        match event {
            Fault::ForeignWrite => self.stored.write_foreign(),
            Fault::Wipe => self.stored = Stored::default(),
            Fault::Restore(snapshot) => self.stored = snapshot.0,
            Fault::Depose => {
                self.handles += 1;
                self.owner = self.handles;
            }
            Fault::DelayBefore(_)
            | Fault::DelayAfter(_)
            | Fault::Refuse(_)
            | Fault::LoseRequest
            | Fault::LoseAnswer => unreachable!("{event:?} happens to the call, not to the store"),
        }
    }
}

#[async_trait]
impl StateStore for MemoryClusterStore {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        Counters::add(&self.shared.counters.loads, 1);
        let token = self.token;
        let cluster = cluster.clone();
        self.call(Op::Load, None, move |inner| {
            if let Some(head) = inner.stored.head() {
                check_head(head, &cluster, shard_count)?;
            }
            inner.take_over(token)?;
            inner.stored.load(&cluster, shard_count)
        })
        .await
    }

    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        write.check()?;
        let token = self.token;
        let counters = self.counters();
        let owned = write.clone();
        self.call(Op::Commit, Some(write), move |inner| {
            inner.owned_by(token)?;
            let bytes = owned.bytes();
            let rows = inner.stored.apply(&owned)?;
            counters.committed(rows, bytes);
            Ok(())
        })
        .await
    }

    fn keeps_records(&self) -> bool {
        true
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        Ok(self.shared.lock().stored.history(after))
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        Counters::add(&self.shared.counters.outcomes, 1);
        self.call(Op::Outcome, None, move |inner| Ok(inner.stored.tag() == Some(tag))).await
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        Counters::add(&self.shared.counters.confirmations, 1);
        let token = self.token;
        self.call(Op::Confirm, None, move |inner| inner.owned_by(token)).await
    }

    async fn timeline(&self) -> Result<Option<u32>, Error> {
        Ok(self.shared.lock().timeline)
    }

    async fn compact(&self, _upto: Revision) -> Result<(), Error> {
        self.call(Op::Compact, None, |_| Ok(())).await
    }
}

#[cfg(test)]
mod tests;
