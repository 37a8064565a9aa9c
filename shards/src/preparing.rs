//! The shards that this process loads ahead of a move, without an epoch (P4).

use crate::handler::Objection;
use crate::host::Host;
use crate::{Handler, Refusal, isolate, lock};
use leasehold_model::ShardId;
use leasehold_model::progress::{Preparation, Preparations};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;
use tracing::Instrument;

/// How many shards are prepared at a time, and for how long at first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) slots: u32,
    pub(crate) within: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { slots: 8, within: Duration::from_secs(60) }
    }
}

/// Where a prepared state arrives.
pub(crate) type Promised<S> = oneshot::Receiver<S>;

/// One preparation. Its task keeps the state, so that no destructor of the service runs on the lease thread. Dropping this ends
/// the task.
struct Job<S> {
    outcome: Arc<OnceLock<Result<(), Refusal>>>,
    wanted: oneshot::Sender<oneshot::Sender<S>>,
}

pub(crate) struct Preparing<S> {
    /// 0 once the handler has turned out not to prepare.
    slots: AtomicU32,
    within: Duration,
    jobs: Mutex<BTreeMap<ShardId, Job<S>>>,
}

impl<S> Preparing<S> {
    pub(crate) fn new(Limits { slots, within }: Limits) -> Self {
        Self { slots: AtomicU32::new(slots), within, jobs: Mutex::default() }
    }

    /// `None` while `shard` is being prepared, or if it is not.
    pub(crate) fn outcome(&self, shard: ShardId) -> Option<Result<(), Refusal>> {
        lock(&self.jobs).get(&shard)?.outcome.get().cloned()
    }

    pub(crate) fn report(&self) -> Preparations {
        let jobs = lock(&self.jobs);
        let shards = jobs.iter().map(|(shard, job)| match job.outcome.get() {
            Some(Ok(())) => (*shard, Preparation::Done),
            None | Some(Err(Refusal(Objection::DoesNotPrepare))) => (*shard, Preparation::Running),
            Some(Err(refusal)) => (*shard, Preparation::failed(&refusal.to_string())),
        });
        let (shards, within_ms) = (shards.collect(), u64::try_from(self.within.as_millis()).unwrap_or(u64::MAX));
        Preparations { slots: self.slots.load(Ordering::Relaxed), within_ms, shards }
    }

    /// Ends the preparations that are not `wanted`. Returns whether there were any.
    pub(crate) fn keep(&self, wanted: impl Fn(ShardId) -> bool) -> bool {
        lock(&self.jobs).extract_if(.., |shard, _| !wanted(*shard)).count() > 0
    }

    /// The state of `shard`, if it is prepared. A preparation that still runs is ended: nothing waits for one.
    pub(crate) fn take(&self, shard: ShardId) -> Option<Promised<S>> {
        let job = lock(&self.jobs).remove(&shard).filter(|job| job.outcome.get().is_some_and(Result::is_ok))?;
        let (sender, promised) = oneshot::channel();
        job.wanted.send(sender).ok().map(|()| promised)
    }
}

impl<H: Handler> Host<H> {
    /// Begins to prepare `shard`, unless that has begun.
    pub(crate) fn prepare(self: &Arc<Self>, shard: ShardId) {
        let mut jobs = lock(&self.preparing.jobs);
        if jobs.contains_key(&shard) {
            return;
        }
        let ((wanted, asked), outcome) = (oneshot::channel(), Arc::<OnceLock<_>>::default());
        jobs.insert(shard, Job { outcome: Arc::clone(&outcome), wanted });
        let span = tracing::warn_span!("preparation", executor = %self.member.identity.name, shard = shard.0);
        let job = Arc::clone(self).run_job(shard, Arc::clone(&outcome), asked);
        let (ended, host) = (isolate::spawn(&self.runtime, job.instrument(span.clone())), Arc::downgrade(self));
        let supervise = async move {
            if let (Err(error), Some(host)) = (ended.await, host.upgrade()) {
                host.end_job(&outcome, Err(Refusal::elsewhere(format_args!("on_prepare failed: {error}"))));
            }
        };
        tokio::spawn(supervise.instrument(span));
    }

    async fn run_job(
        self: Arc<Self>,
        shard: ShardId,
        outcome: Arc<OnceLock<Result<(), Refusal>>>,
        mut asked: oneshot::Receiver<oneshot::Sender<H::State>>,
    ) {
        let prepared = tokio::select! {
            biased;
            _ = &mut asked => return,
            prepared = self.handler.on_prepare(shard.0) => prepared,
        };
        self.end_job(&outcome, prepared.as_ref().map(drop).map_err(Refusal::clone));
        // A job that waits must not keep its own host alive.
        drop(self);
        if let (Ok(state), Ok(assignment)) = (prepared, asked.await) {
            // The assignment may have ended meanwhile.
            drop(assignment.send(state));
        }
    }

    fn end_job(&self, outcome: &OnceLock<Result<(), Refusal>>, result: Result<(), Refusal>) {
        match &result {
            Ok(()) => tracing::debug!("shard prepared"),
            Err(Refusal(Objection::DoesNotPrepare)) => self.preparing.slots.store(0, Ordering::Relaxed),
            Err(why) => tracing::warn!(%why, "a shard could not be prepared; its owner serves on"),
        }
        outcome.set(result).ok();
        self.member.progressed();
    }
}
