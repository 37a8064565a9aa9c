//! The quotas of one call of a `Decider`, which reaches them through its [`Admission`].

use super::reserver::lock;
use super::{Held, NotReserved, Reserver};
use crate::agent_type::{Admission, Decision, Undecided};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use leasehold_actors::quotas::{QuotaError, Reservation};
use leasehold_model::uses::Cost;
use leasehold_model::{AgentId, InvalidValue, Tick};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use tokio::sync::watch;

/// The quotas of one call of a decider. The agent and its decider share it.
pub(crate) struct Attempt {
    reserver: Reserver,
    agent: AgentId,
    deadline: watch::Receiver<Tick>,
    /// What `agents.uses` reserved. `None` once it is settled.
    held: Mutex<Option<Held>>,
    /// What was used of it, once it is settled.
    used: Mutex<BTreeMap<String, u64>>,
    /// One future for each concurrency quota from which the decider has reserved slots. It resolves when those slots
    /// are lost.
    losses: Mutex<BTreeMap<String, BoxFuture<'static, ()>>>,
    losses_changed: AtomicWaker,
    /// The decider's last reservation that failed.
    failed: Mutex<Option<NotReserved>>,
}

/// Settles when the attempt ends, even if the decider keeps a clone of its admission.
struct SettleOnDrop<'a>(&'a Attempt);

impl Drop for SettleOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(held) = lock(&self.0.held).take_if(|held| !held.is_empty()) {
            *lock(&self.0.used) = held.used();
        }
    }
}

impl Attempt {
    pub(crate) fn new(reserver: Reserver, agent: AgentId, deadline: watch::Receiver<Tick>, held: Held) -> Arc<Self> {
        Arc::new(Self {
            reserver,
            agent,
            deadline,
            held: Mutex::new(Some(held)),
            used: Mutex::default(),
            losses: Mutex::default(),
            losses_changed: AtomicWaker::new(),
            failed: Mutex::default(),
        })
    }

    /// Whether what was reserved for it may still be used.
    pub(crate) fn stands(&self) -> bool {
        lock(&self.held).as_ref().is_some_and(|held| !held.is_lost())
    }

    /// After [`Self::run`]: what it used of the quotas that `agents.uses` reserved.
    pub(crate) fn take_used(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut lock(&self.used))
    }

    /// Runs the decider, and stops it when a slot is lost with the lease.
    ///
    /// The outer error is a failed reservation that the decider has passed on with `?`.
    pub(crate) async fn run(
        &self,
        deciding: impl Future<Output = Result<Decision, Undecided>>,
    ) -> Result<Result<Decision, Undecided>, NotReserved> {
        let _settle = SettleOnDrop(self);

        let configured_slot_lost = {
            let mut held = lock(&self.held);
            let held = held.as_mut().expect("an attempt runs once");
            held.set_spent(true);
            held.lost()
        };
        let own_slot_lost = poll_fn(|cx| {
            self.losses_changed.register(cx.waker());
            let lost = lock(&self.losses).values_mut().any(|loss| loss.poll_unpin(cx).is_ready());
            if lost { Poll::Ready(()) } else { Poll::Pending }
        });

        let stopped = || Err(Undecided::Away("its slot was lost with the executor's lease".to_owned()));
        let decided = tokio::select! {
            biased;
            () = configured_slot_lost => stopped(),
            () = own_slot_lost => stopped(),
            decided = deciding => decided,
        };

        let failed = lock(&self.failed).take();
        match failed {
            Some(failed) if decided == Err(failed.error.clone().into()) => Err(failed),
            Some(_) | None => Ok(decided),
        }
    }
}

/// Lets a decider use `?` on [`Admission::reserve`]. The agent's caller then gets the quota's own error, such as
/// `QUOTA_EXHAUSTED`.
impl From<QuotaError> for Undecided {
    fn from(error: QuotaError) -> Self {
        if error.retry_after().is_some() { Self::Away(error.to_string()) } else { Self::Unusable(error.to_string()) }
    }
}

impl Admission {
    /// Reserves `amount` of a quota. If the decider reserves a slot of a concurrency quota, its future is dropped when
    /// that slot is lost with the executor's lease.
    ///
    /// Reserve before any side effect, and pass errors on with `?`. The wait ends with the caller's attempt, after
    /// about two seconds. The router then repeats the call, which keeps its place in the queue.
    ///
    /// # Errors
    /// The quota is exhausted, unknown or smaller than `amount`, or the lease has ended.
    pub async fn reserve(&self, resource: &str, amount: u64) -> Result<Reservation, QuotaError> {
        let resource = resource.to_owned();
        let Some(attempt) = &self.attempt else { return Err(QuotaError::NoQuotas { resource }) };

        let costs = [Cost { resource: resource.clone(), amount }].into();
        let reserved = attempt.reserver.reserve(attempt.agent.to_string(), costs, attempt.deadline.clone()).await;
        let reservation = reserved.map_err(|failed| lock(&attempt.failed).insert(failed).error.clone())?.into_single();

        if reservation.holds_slots() {
            lock(&attempt.losses).entry(resource).or_insert_with(|| reservation.lost().boxed());
            attempt.losses_changed.wake();
        }
        Ok(reservation)
    }

    /// What `agents.uses` has reserved for this call, by quota.
    #[must_use]
    pub fn reserved(&self) -> BTreeMap<String, u64> {
        self.with_held(|held| held.amounts()).unwrap_or_default()
    }

    /// Says how much of a quota in [`Self::reserved`] was used. Without this, all of it counts as used, also when the
    /// decider fails. An invocation fails for good once three of its attempts have used some of a capacity.
    ///
    /// # Errors
    /// That quota is not reserved for this call.
    pub fn used(&self, resource: &str, amount: u64) -> Result<(), InvalidValue> {
        if self.with_held(|held| held.set_used(resource, amount)) == Some(true) {
            return Ok(());
        }
        let reserved: Vec<_> = self.reserved().into_keys().collect();
        let accepted = format!("the quotas that agents.uses reserves for this method: [{}]", reserved.join(", "));
        Err(InvalidValue::new("used", resource, accepted))
    }

    /// Counts everything in [`Self::reserved`] as used, or nothing.
    pub(crate) fn set_spent(&self, spent: bool) {
        self.with_held(|held| held.set_spent(spent));
    }

    fn with_held<T>(&self, action: impl FnOnce(&mut Held) -> T) -> Option<T> {
        lock(&self.attempt.as_ref()?.held).as_mut().map(action)
    }
}
