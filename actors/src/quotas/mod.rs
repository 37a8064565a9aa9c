//! Reserving from quotas in a process that holds a lease.
//!
//! The rules are in [`leasehold_model::quota::account`]. This module adds the lock around them, a fast path that needs
//! no lock, and the waking of callers. The `LeaseHolder` carries reports and grants in its renewals.
//!
//! A resource limits a rate, a capacity (a *budget* that is used up), or concurrency. A *slot* is one unit of a
//! concurrency limit.

mod extension;
mod in_task;
mod keeper;
mod lane;
mod metrics;
mod reservation;
mod state;
mod test_manager;
#[cfg(test)]
mod tests;

pub use extension::QuotasExt;
pub(crate) use keeper::QuotaKeeper;
pub use leasehold_model::quota::account::QuotaError;
pub use reservation::Reservation;
pub use test_manager::TestManager;

use crate::clock::SharedClock;
use crate::stopwatch::Stopwatch;
use lane::{Lane, Lanes};
use leasehold_model::Tick;
use leasehold_model::quota::account::{Account, Reserved, WaitId};
use state::{Outcome, Shared, Users};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// This process's access to the cluster's quotas. Cheap to clone.
#[derive(Clone)]
pub struct Quotas {
    /// A copy of the clock in `shared`. The fast path reads this one, because taking the lock writes to the cache line
    /// of `shared`.
    clock: SharedClock,
    lanes: Arc<Lanes>,
    shared: Arc<Shared>,
}

impl Quotas {
    /// Reserves `amount` of the resource `name`. If this process has too little, it asks the manager. If the cluster has too
    /// little, it waits in line or is refused, as the resource's `when_exhausted` says. An amount of 0 never waits.
    ///
    /// In a task of an object, it also waits through an outage, and is refused if a budget is spent. The task's timeout
    /// pauses meanwhile, unless the task holds another reservation.
    ///
    /// Cancel safe: dropping the future leaves the line.
    ///
    /// # Errors
    /// See [`QuotaError`]. Outside a task, a wait ends with the lease at the latest.
    #[inline]
    pub fn reserve(&self, name: &str, amount: u64) -> impl Future<Output = Result<Reservation, QuotaError>> + Send {
        self.reserve_within(name, amount, Duration::MAX)
    }

    /// Like [`reserve`](Self::reserve), but waits for at most `patience`.
    ///
    /// # Errors
    /// [`QuotaError::Exhausted`] also when the time runs out.
    #[inline]
    pub async fn reserve_within(&self, name: &str, amount: u64, patience: Duration) -> Result<Reservation, QuotaError> {
        if patience.is_zero() {
            return self.try_reserve(name, amount);
        }

        let now = self.clock.now();
        if let Some((lane, ticket)) = self.lanes.reserve(now, name, amount) {
            return Ok(Reservation::new(lane, ticket));
        }

        let reserved = match Stopwatch::current() {
            Some(stopwatch) => Box::pin(self.reserve_in_task(&stopwatch, name, amount, now.plus(patience))).await,
            None => self.reserve_in_line(name, amount, now.plus(patience)).await,
        };
        reserved.inspect_err(|error| self.count(error))
    }

    /// Reserves only from what this process holds now. After a refusal, the process asks the manager for more, so that
    /// later calls can succeed.
    ///
    /// This can be refused although the cluster has enough. A process holds nothing of a resource before it first asks
    /// for it. It also never holds a part of a rate whose burst is too small to split between processes. To be refused
    /// only at the cluster's limit, use [`reserve`](Self::reserve) with `when_exhausted = "reject"`.
    ///
    /// # Errors
    /// See [`QuotaError`].
    #[inline]
    pub fn try_reserve(&self, name: &str, amount: u64) -> Result<Reservation, QuotaError> {
        let (lane, ticket) = match self.lanes.reserve(self.clock.now(), name, amount) {
            Some(reserved) => reserved,
            None => self
                .under_lock(name, amount, |account, _, now| account.try_reserve(now, amount))
                .inspect_err(|error| self.count(error))?,
        };
        Ok(Reservation::new(lane, ticket))
    }

    /// Reserves under the lock, and waits in the account's queue until `until` if it has too little.
    async fn reserve_in_line(&self, name: &str, amount: u64, until: Tick) -> Result<Reservation, QuotaError> {
        loop {
            let (lane, served) = self.under_lock(name, amount, |account, users, now| {
                Ok(match account.reserve(now, amount)? {
                    Reserved::Now(ticket) => Ok(ticket),
                    Reserved::Waiting(id) => {
                        let (sender, outcome) = oneshot::channel();
                        users.waiting.insert(id, sender);
                        Err((id, outcome))
                    }
                })
            })?;

            let reservation = match served {
                Ok(ticket) => return Ok(Reservation::new(lane, ticket)),
                // Boxed, so that the future of the fast path stays small.
                Err((id, outcome)) => Box::pin(Waiting { lane, id, outcome }.wait(until)).await?,
            };

            // The lease may have ended between the decision and this poll.
            if reservation.is_current() {
                return Ok(reservation);
            }
            reservation.cancel();
        }
    }

    /// Runs `reserve` on the account of `name`. If the account has less than `amount`, it first takes all loans back.
    fn under_lock<T>(
        &self,
        name: &str,
        amount: u64,
        reserve: impl FnOnce(&mut Account, &mut Users, Tick) -> Result<T, QuotaError>,
    ) -> Result<(&Arc<Lane>, T), QuotaError> {
        let (mut state, now) = self.shared.lock();
        let account = state.accounts.find(now, name)?;
        let lane = self.lanes.lane(account.name(), account.kind(), &self.shared);

        state.change(now, lane, |account, users| {
            if !account.can_serve(now, amount) {
                users.recall(now, account, |_| true);
            }
            Ok((lane, reserve(account, users, now)?))
        })
    }
}

impl fmt::Debug for Quotas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quotas").finish_non_exhaustive()
    }
}

/// A place in line. Dropping it gives up the place. If the reservation was served meanwhile, its units go back to the
/// account.
struct Waiting<'a> {
    lane: &'a Arc<Lane>,
    id: WaitId,
    outcome: oneshot::Receiver<Outcome>,
}

impl Waiting<'_> {
    async fn wait(mut self, until: Tick) -> Result<Reservation, QuotaError> {
        let patience = until.since(self.lane.shared.clock.now());
        let outcome = if until == Tick::NEVER {
            (&mut self.outcome).await.ok()
        } else {
            tokio::time::timeout(patience, &mut self.outcome).await.map_or_else(|_| self.give_up(), Result::ok)
        };
        outcome.expect("every waiter is answered").map(|ticket| Reservation::new(self.lane, ticket))
    }

    fn give_up(&mut self) -> Option<Outcome> {
        let (mut state, now) = self.lane.shared.lock();
        state.change(now, self.lane, |account, _| account.give_up(now, self.id));
        self.outcome.try_recv().ok()
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if !self.outcome.is_terminated()
            && let Some(Ok(ticket)) = self.give_up()
        {
            Reservation::new(self.lane, ticket).cancel();
        }
    }
}
