//! The guard of a served reservation.

use super::QuotaError;
use super::lane::Lane;
use crate::holder::lease_holder::nap;
use crate::stopwatch::Stopwatch;
use leasehold_model::Tick;
use leasehold_model::quota::Kind;
use leasehold_model::quota::account::Ticket;
use std::fmt;
use std::sync::Arc;

/// Reserved units of a resource. Dropping it frees slots, and counts a rate or a capacity as spent in full.
#[must_use = "dropping a reservation ends it"]
pub struct Reservation {
    lane: Arc<Lane>,
    ticket: Ticket,
    used: u64,
    /// The stopwatch of the task that has made the reservation, if a task has.
    stopwatch: Option<Stopwatch>,
}

impl Reservation {
    #[inline]
    pub(super) fn new(lane: &Arc<Lane>, ticket: Ticket) -> Self {
        let stopwatch = Stopwatch::current();
        if let Some(stopwatch) = &stopwatch {
            stopwatch.count_reservations(1);
        }
        Self { lane: Arc::clone(lane), ticket, used: ticket.amount, stopwatch }
    }

    /// Ends the reservation with `amount` spent, and returns the rest. Slots are freed whatever `amount` is.
    ///
    /// If `amount` is more than was reserved, the excess counts too. For a capacity, the excess is spent. For a rate,
    /// it becomes a debt. While the debt is at most one burst, later reservations in this process cost double. While it
    /// is larger, they wait.
    #[inline]
    pub fn used(mut self, amount: u64) {
        self.used = amount;
    }

    /// Ends the reservation and returns all of it.
    #[inline]
    pub fn cancel(self) {
        self.used(0);
    }

    /// The resource's name.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.lane.name.as_str()
    }

    /// What was reserved.
    #[must_use]
    pub const fn amount(&self) -> u64 {
        self.ticket.amount
    }

    /// Whether it holds slots of a concurrency limit. Only those can be [lost](Self::lost).
    #[must_use]
    pub fn holds_slots(&self) -> bool {
        self.lane.kind == Kind::Concurrency && self.ticket.amount > 0
    }

    /// Whether the lease and the allotment that served it are still valid. Check it before work that starts much later.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let (state, now) = self.lane.shared.lock();
        state.accounts.get(self.resource()).is_some_and(|account| account.is_current(now, self.ticket))
    }

    /// Whether its slots may belong to another process by now. Once `true`, it stays so.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.holds_slots() && still_held(&self.lane, self.ticket).is_none()
    }

    /// Completes when its slots are lost: at the end of the lease plus the resource's `linger`. The work must stop then.
    /// It never completes for a rate or a capacity.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let lane = self.holds_slots().then(|| Arc::clone(&self.lane));
        let ticket = self.ticket;

        async move {
            let Some(lane) = lane else { return std::future::pending().await };
            loop {
                let changed = lane.shared.lease_changed.notified();
                let Some((now, until)) = still_held(&lane, ticket) else { return };
                tokio::time::timeout(nap(now, until), changed).await.ok();
            }
        }
    }

    /// Runs `work`, and drops it as soon as the slots are lost.
    ///
    /// # Errors
    /// [`QuotaError::NoLease`] if the work was stopped.
    pub async fn guard<T>(&self, work: impl Future<Output = T>) -> Result<T, QuotaError> {
        let mut work = std::pin::pin!(work);
        let mut lost = std::pin::pin!(self.lost());

        std::future::poll_fn(|context| {
            // After a pause of the process, the work may be woken before the timer of `lost` fires. So read the clock
            // too.
            if self.is_lost() || lost.as_mut().poll(context).is_ready() {
                return Err(QuotaError::NoLease { resource: self.resource().to_owned() }).into();
            }
            work.as_mut().poll(context).map(Ok)
        })
        .await
    }

    fn settle_under_lock(&self) {
        let (mut state, now) = self.lane.shared.lock();
        state.change(now, &self.lane, |account, users| {
            if self.used > self.ticket.amount {
                users.recall(now, account, |_| true);
            }
            account.settle(now, self.ticket, self.used);
        });
    }
}

/// Returns the present time and the time at which the slots will be lost, or `None` if they are lost already.
fn still_held(lane: &Lane, ticket: Ticket) -> Option<(Tick, Tick)> {
    let (state, now) = lane.shared.lock();
    let until = state.accounts.get(lane.name.as_str())?.held_until(ticket);
    (now < until).then_some((now, until))
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        if let Some(stopwatch) = &self.stopwatch {
            stopwatch.count_reservations(-1);
            if self.is_lost() {
                stopwatch.note_disruption();
            }
        }

        if !self.lane.settle(self.ticket, self.used) {
            self.settle_under_lock();
        }
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation").field("resource", &self.resource()).field("amount", &self.amount()).finish()
    }
}
