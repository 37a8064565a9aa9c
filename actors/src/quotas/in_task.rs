//! How a task waits for a quota: through outages, and with its timeout paused.

use super::{QuotaError, Quotas, QuotasExt, Reservation};
use crate::stopwatch::Stopwatch;
use leasehold_model::Tick;
use std::time::Duration;
use tokio::time::sleep;

/// How often a waiting task checks whether the process has a lease again, and whether the budget is spent.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Quotas {
    /// Reserves for a task, and tries again until `until` while the process has no lease or the queue is full.
    pub(super) async fn reserve_in_task(
        &self,
        stopwatch: &Stopwatch,
        name: &str,
        amount: u64,
        until: Tick,
    ) -> Result<Reservation, QuotaError> {
        // The timeout keeps running for a task that holds another reservation. Otherwise, two tasks that each hold what the
        // other waits for would wait for ever.
        let _pause = if stopwatch.has_reservations() { None } else { Some(stopwatch.pause()) };

        loop {
            let reserved = match until {
                Tick::NEVER => self.wait_unless_spent(name, amount).await,
                until => self.reserve_in_line(name, amount, until).await,
            };

            let left = until.since(self.clock.now());
            if left.is_zero() || !matches!(reserved, Err(QuotaError::NoLease { .. } | QuotaError::QueueFull { .. })) {
                return reserved;
            }

            let _outage = stopwatch.pause();
            sleep(left.min(LOOK_EVERY)).await;
        }
    }

    /// Waits without a time limit, but fails once the budget is spent. A budget may not renew for a month, and the
    /// task's timeout would not end the wait, because it is paused.
    pub(super) async fn wait_unless_spent(&self, name: &str, amount: u64) -> Result<Reservation, QuotaError> {
        let is_spent = || {
            let (state, now) = self.shared.lock();
            state.accounts.get(name).is_some_and(|account| account.is_budget_spent(now, amount))
        };

        let mut waiting = std::pin::pin!(self.reserve_in_line(name, amount, Tick::NEVER));
        loop {
            match tokio::time::timeout(LOOK_EVERY, &mut waiting).await {
                Ok(reserved) => return reserved,
                Err(_) if is_spent() => return Err(self.exhausted(name, amount)),
                Err(_) => {}
            }
        }
    }
}
