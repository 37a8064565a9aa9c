//! Loads shards before they move to this process, so that callers need not wait for a load during the move.
//!
//! The leader names the shards that are coming. For each, a *job* runs `Handler::on_prepare`, without an epoch, and
//! keeps the state. If the shard is then assigned, the assignment takes that state. If the move is called off, the job
//! is dropped.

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

/// The limits on preparations. They are reported to the leader, which applies them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// How many shards are prepared at a time.
    pub(crate) slots: u32,
    /// How long a preparation may take. The leader allows more time after preparations have timed out.
    pub(crate) within: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { slots: 8, within: Duration::from_secs(60) }
    }
}

/// The channel on which an assignment receives the state that was prepared for it.
pub(crate) type Promised<S> = oneshot::Receiver<S>;

/// One preparation. Its task keeps the state, so that no destructor of the service runs on the lease thread. Dropping
/// the job ends the task.
struct Job<S> {
    /// Set when `on_prepare` has ended.
    outcome: Arc<OnceLock<Result<(), Refusal>>>,
    /// Asks the task for the state, by sending it the channel to answer on.
    wanted: oneshot::Sender<oneshot::Sender<S>>,
}

/// The preparations of this process, both running and finished.
pub(crate) struct Preparing<S> {
    /// See [`Limits::slots`]. It drops to 0 once the handler has turned out to have no `on_prepare`.
    slots: AtomicU32,
    within: Duration,
    jobs: Mutex<BTreeMap<ShardId, Job<S>>>,
}

impl<S> Preparing<S> {
    pub(crate) fn new(Limits { slots, within }: Limits) -> Self {
        Self { slots: AtomicU32::new(slots), within, jobs: Mutex::default() }
    }

    /// How the preparation of `shard` has ended. `None` if it is still running, or if there is none.
    pub(crate) fn outcome(&self, shard: ShardId) -> Option<Result<(), Refusal>> {
        lock(&self.jobs).get(&shard)?.outcome.get().cloned()
    }

    /// What a renewal tells the leader about the preparations.
    pub(crate) fn report(&self) -> Preparations {
        let jobs = lock(&self.jobs);
        let shards = jobs.iter().map(|(shard, job)| match job.outcome.get() {
            Some(Ok(())) => (*shard, Preparation::Done),
            None | Some(Err(Refusal(Objection::DoesNotPrepare))) => (*shard, Preparation::Running),
            Some(Err(refusal)) => (*shard, Preparation::failed(&refusal.to_string())),
        });
        let shards = shards.collect();
        let within_ms = u64::try_from(self.within.as_millis()).unwrap_or(u64::MAX);
        Preparations { slots: self.slots.load(Ordering::Relaxed), within_ms, shards }
    }

    /// Ends the preparations that are not `wanted`. Returns whether it has ended any.
    pub(crate) fn keep(&self, wanted: impl Fn(ShardId) -> bool) -> bool {
        lock(&self.jobs).extract_if(.., |shard, _| !wanted(*shard)).count() > 0
    }

    /// Takes the state of `shard`, if it is prepared (P4). A preparation that still runs is ended, because an
    /// assignment never waits for one.
    pub(crate) fn take(&self, shard: ShardId) -> Option<Promised<S>> {
        let job = lock(&self.jobs).remove(&shard).filter(|job| job.outcome.get().is_some_and(Result::is_ok))?;
        let (sender, promised) = oneshot::channel();
        job.wanted.send(sender).ok()?;
        Some(promised)
    }
}

impl<H: Handler> Host<H> {
    /// Begins to prepare `shard`, unless that has begun.
    pub(crate) fn prepare(self: &Arc<Self>, shard: ShardId) {
        let mut jobs = lock(&self.preparing.jobs);
        if jobs.contains_key(&shard) {
            return;
        }

        let (wanted, asked) = oneshot::channel();
        let outcome = Arc::new(OnceLock::new());
        jobs.insert(shard, Job { outcome: Arc::clone(&outcome), wanted });

        let span = tracing::warn_span!("preparation", executor = %self.member.identity.name, shard = shard.0);
        let job = Arc::clone(self).run_job(shard, Arc::clone(&outcome), asked);
        let ended = isolate::spawn(self, job.instrument(span.clone()));

        // A job that panics cannot record its own outcome.
        let host = Arc::downgrade(self);
        let supervise = async move {
            if let Err(error) = ended.await
                && let Some(host) = host.upgrade()
            {
                host.end_job(&outcome, Err(Refusal::elsewhere(format_args!("on_prepare failed: {error}"))));
            }
        };
        tokio::spawn(supervise.instrument(span));
    }

    /// Runs `on_prepare`, and keeps the state until an assignment asks for it or the [`Job`] is dropped.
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

        // The host owns this job, so the job must not keep the host alive while it waits.
        drop(self);
        let asked = asked.await;
        if let (Ok(state), Ok(assignment)) = (prepared, asked) {
            // The assignment may have ended meanwhile.
            drop(assignment.send(state));
        }
    }

    /// Records how a preparation has ended, and wakes the lease thread to report that to the leader.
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
