//! How a task waits for a quota: through outages, and with its timeout paused.

use super::{QuotaError, Quotas, QuotasExt, Reservation};
use crate::stopwatch::Stopwatch;
use leasehold_model::Tick;
use std::time::Duration;
use tokio::time::sleep;

/// How often a waiting task looks for a lease, and at its budget.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Quotas {
    pub(super) async fn reserve_in_task(
        &self,
        stopwatch: &Stopwatch,
        (name, amount): (&str, u64),
        until: Tick,
    ) -> Result<Reservation, QuotaError> {
        // Two tasks that each hold what the other wants must time out.
        let _pause = (!stopwatch.has_reservations()).then(|| stopwatch.pause());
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

    /// A spent budget may not come back for a month, and no timeout would end that wait.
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
