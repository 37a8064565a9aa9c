//! One assignment of one shard, as the service sees it.
//!
//! The process has one lease from the manager, for all its shards. A [`Lease`] is the part of it for one shard under
//! one epoch. It *admits* new calls until a hand-over begins (it is then *revoked*), and stays *valid* for running work
//! until it is *over*.

use crate::host::Host;
use crate::member::Member;
use crate::tasks::{self, Tasks};
use crate::{Delegation, Handler, Lost, Quotas, Refusal, Shards};
use leasehold_model::{ShardEpoch, ShardId};
use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

/// The lease's deadline can pass before the lease thread has ended or renewed the lease. In that gap, [`Lease::guard`]
/// checks again at this interval.
const RECHECK: Duration = Duration::from_millis(5);

/// The right to serve one shard under one epoch. Once it is over, it stays over.
///
/// A clone does not delay a hand-over. An [`Entry`](crate::Entry) does, and so does a task started by [`spawn`](Self::spawn).
#[derive(Clone)]
pub struct Lease(pub(crate) Arc<Terms>);

/// What all clones of a [`Lease`] share.
pub(crate) struct Terms {
    pub(crate) shard: ShardId,
    pub(crate) epoch: ShardEpoch,
    /// See [`Lease::writer`].
    writer: String,
    pub(crate) member: Arc<Member>,
    /// The `Host<H>`. Weak, because it owns its leases.
    host: Weak<dyn Any + Send + Sync>,
    /// The service's runtime.
    pub(crate) runtime: Handle,
    pub(crate) grace: Duration,
    /// The tasks started by [`Lease::spawn`].
    pub(crate) tasks: Tasks,
    /// The [`Delegation`]s that exist.
    pub(crate) delegations: Tasks,
    /// Writes that have asked, through `LeaseExt::delay_release`, to finish before the shard is released. Only an
    /// orderly hand-over waits for them.
    pub(crate) last_writes: Tasks,
    /// When the grace ends. Set when a hand-over begins.
    pub(crate) revoked: SetOnce<Instant>,
    /// How the lease ended. Set once it has.
    pub(crate) over: SetOnce<Over>,
}

/// How a [`Lease`] ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Over {
    /// `on_revoked` returned in time.
    #[error("the shard was handed over")]
    HandedOver,
    /// `on_assigned` refused the shard.
    #[error("the shard was refused: {0}")]
    Refused(Refusal),
    /// The shard was lost.
    #[error("the shard was lost: {0}")]
    Lost(Lost),
}

/// Why [`Lease::write`] did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError<E> {
    /// The lease ended first. A write that had begun may or may not have been applied.
    #[error(transparent)]
    Over(Over),
    /// The write returned this error.
    #[error(transparent)]
    Failed(E),
}

impl Lease {
    pub(crate) fn new<H: Handler>(host: &Arc<Host<H>>, shard: ShardId, epoch: ShardEpoch) -> Self {
        Self(Arc::new(Terms {
            shard,
            epoch,
            writer: host.member.life.read().to_string(),
            member: Arc::clone(&host.member),
            host: Arc::<Host<H>>::downgrade(host),
            runtime: host.runtime.clone(),
            grace: host.grace,
            tasks: Tasks::new(),
            delegations: Tasks::new(),
            last_writes: Tasks::new(),
            revoked: SetOnce::new(),
            over: SetOnce::new(),
        }))
    }

    /// The shard's number, below the cluster's shard count (at most 65,536).
    #[must_use]
    pub fn shard(&self) -> u32 {
        self.0.shard.0
    }

    /// The fencing token: every new owner gets a higher one. It is in `1..=i64::MAX`, so it fits a signed column.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.epoch.get()
    }

    /// The UUID of this process's registration. Store it with the epoch. A manager that has lost its data grants the
    /// same epochs again, and then only this id tells two writers apart.
    #[must_use]
    pub fn writer(&self) -> &str {
        &self.0.writer
    }

    /// How long the shard stays yours without another renewal. During a hand-over, at most the rest of the grace.
    #[must_use]
    pub fn valid_for(&self) -> Duration {
        // The order of these two reads matters. If the process registers again, it marks this lease as over first, and
        // sets the new deadline afterwards. So if the deadline read here is the new one, `over` is already set.
        let left = self.0.member.lease_left();
        if self.0.over.initialized() {
            return Duration::ZERO;
        }
        match self.0.revoked.get() {
            Some(grace_ends) => left.min(grace_ends.saturating_duration_since(Instant::now())),
            None => left,
        }
    }

    /// Waits until the lease is over.
    pub async fn over(&self) -> Over {
        self.0.over.wait().await.clone()
    }

    /// Waits until a hand-over begins or the lease is over. Cancel safe.
    ///
    /// A connection or a loop that keeps an [`Entry`](crate::Entry) must wait for this too, and then drop the entry.
    /// Otherwise the hand-over runs out of time and [`on_revoked`](Handler::on_revoked) is never called.
    pub async fn ending(&self) {
        tokio::select! {
            _ = self.0.revoked.wait() => {}
            _ = self.0.over.wait() => {}
        }
    }

    /// Starts a task that belongs to this assignment, on the runtime that called [`start`](crate::Builder::start).
    ///
    /// The task should return soon after [`ending`](Self::ending). It is aborted at half the grace, and it has ended before
    /// [`on_revoked`](Handler::on_revoked) is called. A loss aborts it at once. If it panics, the shard is
    /// [given back](Self::give_back).
    ///
    /// Once `on_revoked` has been called or the lease is over, `task` is dropped without running.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn(self, task);
    }

    /// Begins an orderly hand-over of this shard, and returns at once. Does nothing if the lease is [`ending`](Self::ending).
    ///
    /// The manager treats it like [`Refusal::elsewhere`]: it offers the shard to others, and `shard-manager explain` quotes
    /// `why`. The shard comes back, under a higher epoch, if nobody else takes it.
    pub fn give_back(&self, why: impl fmt::Display) {
        if self.admits() {
            self.0.member.refuse(self.0.shard, self.0.epoch, Refusal::elsewhere(why));
            self.revoke();
        }
    }

    /// Lets another process work on the shard, as `shard-executor hold` does. The shard is not released while the
    /// returned [`Delegation`] exists, even after the grace. Drop the delegation once that process has stopped working
    /// on the shard, or its deadline has passed.
    ///
    /// `None` if the shard is released already.
    #[must_use]
    pub fn delegate(&self) -> Option<Delegation> {
        Some(Delegation { lease: self.clone(), _token: self.0.delegations.token()? })
    }

    /// Adds to the load of this shard, for `rebalance.by = "load"`. Each admitted call adds 1 automatically.
    pub fn add_cost(&self, cost: u32) {
        let member = &self.0.member;
        if let Some(count) = member.fence.shard_count() {
            member.meter.add(count, self.0.shard, cost);
        }
    }

    /// The cluster's quotas, as [`Shards::quotas`] returns them.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.0.member.quotas
    }

    /// The shards of this process. In a callback, write `lease.shards::<Self>()`.
    ///
    /// The handle does not keep the process in the cluster. Do not await [`Shards::leave`] in a callback or a spawned
    /// task: the hand-over would wait for its own caller.
    ///
    /// `None` if `H` is not the handler that was started, or if the process has left and every handle is dropped.
    #[must_use]
    pub fn shards<H: Handler>(&self) -> Option<Shards<H>> {
        Some(Shards::weak(self.0.host.upgrade()?.downcast().ok()?))
    }

    /// Runs `work` while the lease is valid, which includes a hand-over. The clock is read before each poll, so work does
    /// not resume after a pause that outlasted the lease.
    ///
    /// # Errors
    /// The lease ended first, and `work` was dropped.
    pub async fn guard<T>(&self, work: impl Future<Output = T>) -> Result<T, Over> {
        let mut work = pin!(work);
        let guarded = async {
            loop {
                let output_if_valid = poll_fn(|cx| {
                    if self.valid_for().is_zero() { Poll::Ready(None) } else { work.as_mut().poll(cx).map(Some) }
                });
                match output_if_valid.await {
                    Some(output) => return output,
                    // The deadline has passed. The lease thread is about to end the lease, or to apply a renewal.
                    None => sleep(RECHECK).await,
                }
            }
        };
        tokio::select! {
            biased;
            over = self.over() => Err(over),
            output = guarded => Ok(output),
        }
    }

    /// Like [`guard`](Self::guard), for a write to your storage. After three failed writes in a row,
    /// `shard-manager status` reports that this process's writes fail. The report ends when a write succeeds, or after
    /// a minute without a failure.
    ///
    /// # Errors
    /// The write failed, or the lease ended first.
    pub async fn write<T, E>(&self, write: impl Future<Output = Result<T, E>>) -> Result<T, WriteError<E>> {
        let result = self.guard(write).await.map_err(WriteError::Over)?;
        self.0.member.count_write(result.is_ok());
        result.map_err(WriteError::Failed)
    }

    /// Reports that storage refused a write because it has recorded the epoch `recorded`. The shard is lost at once.
    /// If the manager still counts this process as the owner, it assigns the shard again above that epoch.
    pub fn fenced(&self, recorded: u64) {
        if self.end(Over::Lost(Lost::Fenced)) {
            self.0.member.refuse(self.0.shard, self.0.epoch, Refusal::fenced(recorded));
        }
    }

    /// Begins a hand-over, unless the lease is over. Asking again does not extend the grace.
    pub(crate) fn revoke(&self) {
        if self.admits() {
            self.0.revoked.set(Instant::now() + self.0.grace).ok();
        }
    }

    /// Ends the lease. Returns `false` if it was over already: the first cause counts.
    pub(crate) fn end(&self, over: Over) -> bool {
        self.0.over.set(over).is_ok()
    }

    /// Whether calls that have started may go on. It reads the clock.
    pub(crate) fn is_valid(&self) -> bool {
        !self.valid_for().is_zero()
    }

    /// Whether new calls may start, as far as this assignment knows.
    pub(crate) fn admits(&self) -> bool {
        !self.0.revoked.initialized() && !self.0.over.initialized()
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} at epoch {}", self.shard(), self.epoch())
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("shard", &self.shard())
            .field("epoch", &self.epoch())
            .field("over", &self.0.over.get())
            .finish_non_exhaustive()
    }
}
