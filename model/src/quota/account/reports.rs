//! What an account tells the leader, and when that cannot wait for the next regular renewal.

use super::{Account, WaitId};
use crate::quota::{Demand, Kind, MAX_AMOUNT, Supply, Usage, WhenExhausted};
use crate::time::Tick;
use std::time::Duration;

/// The least time from a grant to an early renewal.
const RENEWAL_GAP: Duration = Duration::from_millis(2);
/// The least time to an early renewal after a grant that brought nothing for the waiting reservations.
const EMPTY_GRANT_GAP: Duration = Duration::from_millis(20);
/// The least time from a grant to an early renewal, if the renewal's only news is an overrun that fits within the
/// allotment.
const OVERRUN_GAP: Duration = Duration::from_millis(250);

/// What the last report said.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct LastReport {
    pub(super) returned: u64,
    pub(super) granted: u64,
    /// The greatest value of `granted` that the leader is known to have. It has either sent that value in a grant, or
    /// answered a report that carried it.
    pub(super) acknowledged: u64,
    /// [`Demand::first`] and [`Demand::smallest`].
    pub(super) demand: (u64, u64),
    /// The report included the waiters up to this one.
    pub(super) last_waiter: WaitId,
    /// The leader has given a final answer (any but `Supply::Pending`) to a report that included the waiters up to this
    /// one.
    pub(super) answered: WaitId,
    /// Whether a waiter was served after the report.
    pub(super) served_since: bool,
    /// Whether there was an overrun after the report.
    pub(super) overran_since: bool,
}

impl Account {
    /// The totals, and what waits.
    #[must_use]
    pub fn usage(&self, now: Tick) -> Usage {
        let (first, smallest) = self.first_and_smallest();
        let totals = Usage { debt: self.debt, ..self.totals };
        if first == 0 {
            return totals;
        }

        let sum = self.queue.iter().map(|waiter| waiter.amount).fold(0, u64::saturating_add);
        let waited = self.queue.first().map_or(Duration::ZERO, |waiter| now.since(waiter.since));
        let demand = Demand {
            total: self.cost(sum).saturating_add(self.excess_debt()).max(first).min(MAX_AMOUNT),
            first,
            smallest,
            waited_ms: u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
            tokens: self.bucket.tokens(),
        };
        Usage { demand, ..totals }
    }

    /// What the first and the smallest waiting reservation need. Both are 0 if nothing is wanted.
    fn first_and_smallest(&self) -> (u64, u64) {
        match self.queue.first().zip(self.queue.smallest()) {
            Some((first, smallest)) => (self.need(first), self.need(smallest).min(self.need(first))),
            // Report a demand of 1 even if no reservation waits, so that a debt above one burst gets paid off.
            None if self.tried == 0 && self.excess_debt() > 0 => (1, 1),
            None => (self.tried, self.tried),
        }
    }

    pub(super) fn report(&mut self, now: Tick) -> Usage {
        self.advance(now);
        self.reported = LastReport {
            returned: self.totals.returned,
            granted: self.totals.granted,
            acknowledged: self.reported.acknowledged,
            demand: self.first_and_smallest(),
            last_waiter: self.queue.last_id(),
            answered: self.reported.answered,
            served_since: false,
            overran_since: false,
        };
        self.usage(now)
    }

    /// Settles the account when the executor ends its lease. Idle units pay the debt, and the remaining tokens go back
    /// to the leader.
    pub(super) fn close(&mut self) {
        self.pay_debt(self.idle());
        self.totals.returned = self.totals.returned.saturating_add(self.bucket.tokens());
        self.bucket.clear();
    }

    /// Whether something was returned since the last report.
    pub(super) const fn has_returned(&self) -> bool {
        self.totals.returned > self.reported.returned
    }

    /// When this account wants an early renewal; [`Tick::NEVER`] if it wants none.
    #[must_use]
    pub fn renew_at(&self) -> Tick {
        let for_overrun = if self.reported.overran_since { self.terms.heard_at.plus(OVERRUN_GAP) } else { Tick::NEVER };
        self.renew_for_totals_at().min(for_overrun)
    }

    fn renew_for_totals_at(&self) -> Tick {
        let soon = self.terms.heard_at.plus(RENEWAL_GAP);
        let later = self.terms.heard_at.plus(EMPTY_GRANT_GAP);
        let is_rate = self.kind() == Kind::Rate;
        if self.terms.confirm || self.has_returned() || self.overdraft() > 0 {
            return soon;
        }

        let demand = self.first_and_smallest();
        let (_, smallest) = demand;
        let changed = demand != self.reported.demand;
        let rejects = self.definition.when_exhausted == WhenExhausted::Reject;
        let retry_at = self.terms.retry_at.unwrap_or(Tick::NEVER).max(soon);

        match self.terms.supply {
            // The leader keeps this executor's place in line, and must learn what it now waits for.
            Supply::Exhausted { .. } if !is_rate && !rejects && changed => later,
            Supply::Open | Supply::Pending { .. } | Supply::Exhausted { .. } if demand == (0, 0) => Tick::NEVER,
            Supply::Open if changed || self.reported.served_since => soon,
            Supply::Open => later,
            Supply::Exhausted { .. } if !is_rate && rejects => later,
            Supply::Exhausted { available, .. } if is_rate && (rejects || changed) && smallest <= available => later,
            Supply::Pending { .. } | Supply::Exhausted { .. } => retry_at,
        }
    }
}
