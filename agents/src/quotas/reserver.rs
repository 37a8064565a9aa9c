//! Reserves several quotas for one call, and keeps a waiting call's place between the router's attempts.
//!
//! An attempt lasts about two seconds. A call that still waits is refused just before that, so that its outcome is
//! known, and the router repeats it at once. Meanwhile its place in the quota's queue is kept here.

use super::{Costs, Held};
use crate::agent_core::TIME_TO_ANSWER;
use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_actors::clock::SharedClock;
use leasehold_actors::quotas::{QuotaError, Quotas, QuotasExt};
use leasehold_model::error::Refusal;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::quota::account::invalid_field;
use leasehold_model::quota::{Kind, Limit};
use leasehold_model::refusal::QuotaExhausted;
use leasehold_model::uses::Cost;
use leasehold_model::{ExecutorName, Tick};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long a place is kept for the next attempt.
const KEEP_PLACE: Duration = Duration::from_millis(500);

/// Why nothing was reserved.
#[derive(Debug, Clone)]
pub(crate) struct NotReserved {
    pub(super) error: QuotaError,
    /// The deadline ended the wait.
    waited: bool,
    kind: Option<Kind>,
    /// The budget is spent and does not renew.
    spent: bool,
}

impl NotReserved {
    /// What the caller is told.
    pub(crate) fn refusal(self, executor: &ExecutorName) -> Refusal {
        if let QuotaError::Exhausted { resource, used, limit, retry_after, .. } = self.error {
            let retry_after = if self.spent { None } else { Some(retry_after) };
            QuotaExhausted::new(resource, (used, limit), retry_after, self.waited).into()
        } else if let QuotaError::NoLease { .. } = self.error {
            Refusal::ShardingNotReady { executor: executor.to_string() }
        } else if let QuotaError::QueueFull { resource, waiting, .. } = self.error {
            let limit = waiting as u64;
            Refusal::Overloaded { resource: format!("calls waiting for quota {resource}"), used: limit, limit }
        } else {
            Refusal::InvalidField(invalid_field(&self.error, self.kind))
        }
    }
}

/// One call's reservations while they are being made.
struct Waiter {
    reserving: BoxFuture<'static, Result<Held, QuotaError>>,
    /// The index of the cost that it waits for.
    waits_for: Arc<AtomicUsize>,
}

/// The name of the waiting caller, and the costs that it waits for.
type PlaceKey = (String, Costs);
/// A waiter that is kept between two attempts. It is `None` once the next attempt has taken it.
type Place = Arc<Mutex<Option<Waiter>>>;

/// Reserves for the calls of one executor. Clones share everything.
#[derive(Clone)]
pub struct Reserver {
    quotas: Quotas,
    pub(super) clock: SharedClock,
    /// The kept places. Each is a waiter in a quota's queue, so those queues bound their number.
    places: Arc<Mutex<BTreeMap<PlaceKey, Place>>>,
}

impl Reserver {
    /// Reserves from `quotas`. Deadlines are on `clock`.
    #[must_use]
    pub fn new(quotas: Quotas, clock: SharedClock) -> Self {
        Self { quotas, clock, places: Arc::default() }
    }

    /// A reserver without a `LeaseHolder`, for hosts whose agents use no quota.
    #[must_use]
    pub fn detached(clock: SharedClock) -> Self {
        Self::new(Quotas::new(Arc::clone(&clock)), clock)
    }

    /// What the quota `name` limits, if this process knows that quota.
    pub(crate) fn kind(&self, name: &str) -> Option<Kind> {
        self.quotas.limit(name).map(Limit::kind)
    }

    /// Reserves all of `costs` or nothing, and returns in time to answer by `deadline`. Dropping the future, or the
    /// deadline's sender, gives the place up at once.
    pub(crate) async fn reserve(
        &self,
        who: String,
        costs: Costs,
        mut deadline: watch::Receiver<Tick>,
    ) -> Result<Held, NotReserved> {
        let key = (who, costs);
        let place = lock(&self.places).remove(&key);
        let mut waiter = place.and_then(|place| lock(&place).take()).unwrap_or_else(|| self.waiter(&key.1));

        // The wait can fail in three ways: the quota returns an error, the deadline's sender is dropped, or the
        // deadline comes. Only after the deadline is the caller expected to try again, so only then is its place kept.
        let (error, waited, may_return) = loop {
            let left = deadline.borrow_and_update().since(self.clock.now());
            tokio::select! {
                biased;
                reserved = &mut waiter.reserving => match reserved {
                    Ok(held) => return Ok(held),
                    Err(error) => break (Some(error), false, false),
                },
                changed = deadline.changed() => if changed.is_err() { break (None, true, false) },
                () = sleep(left - TIME_TO_ANSWER.min(left / 2)) => break (None, true, true),
            }
        };

        let Cost { resource, amount } = &key.1[waiter.waits_for.load(Ordering::Relaxed)];
        let error = error.unwrap_or_else(|| self.quotas.exhausted(resource, *amount));
        let kind = self.kind(resource);
        let spent = self.quotas.is_spent(resource, *amount);
        if may_return {
            self.keep_place(key, waiter);
        }
        Err(NotReserved { error, waited, kind, spent })
    }

    /// Begins to reserve `costs`. All calls reserve in the same order, so that no two wait for each other.
    ///
    /// Capacities come first, so that no slot is held while a budget is empty. Rates come last, so that the work starts when
    /// its token is due.
    fn waiter(&self, costs: &Costs) -> Waiter {
        let quotas = self.quotas.clone();
        let costs = Arc::clone(costs);
        let waits_for = Arc::new(AtomicUsize::new(0));

        let mut order: Vec<usize> = (0..costs.len()).collect();
        order.sort_by_cached_key(|at| {
            let resource = &costs[*at].resource;
            let rank = match self.kind(resource) {
                None => 0,
                Some(Kind::Capacity) => 1,
                Some(Kind::Concurrency) => 2,
                Some(Kind::Rate) => 3,
            };
            (rank, resource)
        });

        let progress = Arc::clone(&waits_for);
        let reserving = async move {
            loop {
                let mut held = Held::default();
                for &at in &order {
                    progress.store(at, Ordering::Relaxed);
                    held.push(quotas.reserve(&costs[at].resource, costs[at].amount).await?);
                }
                // A budget's period may have ended during the wait for a later quota.
                if order.len() == 1 || held.is_current() {
                    return Ok(held);
                }
            }
        };
        Waiter { reserving: reserving.boxed(), waits_for }
    }

    /// Keeps a waiter in its queue until the next attempt. If it is served before that, its reservations are given back at once.
    fn keep_place(&self, key: PlaceKey, waiter: Waiter) {
        let place = Arc::new(Mutex::new(Some(waiter)));
        let places = Arc::clone(&self.places);
        lock(&places).insert(key.clone(), Arc::clone(&place));

        tokio::spawn(async move {
            let taken_or_served = poll_fn(|cx| {
                let mut place = lock(&place);
                place.take_if(|waiter| waiter.reserving.poll_unpin(cx).is_ready());
                if place.is_none() { Poll::Ready(()) } else { Poll::Pending }
            });
            // The place is given up either way.
            let _ = timeout(KEEP_PLACE, taken_or_served).await;
            let mut places = lock(&places);
            if places.get(&key).is_some_and(|kept| Arc::ptr_eq(kept, &place)) {
                places.remove(&key);
            }
        });
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(abort_or_recover)
}
