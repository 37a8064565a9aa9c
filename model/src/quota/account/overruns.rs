//! Accounts for *overruns*: use above what was reserved.
//!
//! An overrun of a capacity is spent at once. An overrun of a rate is a *debt*. While there is a debt, each reservation
//! also pays off up to its own amount, and so costs up to double. While the debt is above one burst, reservations wait.

use super::Account;
use crate::quota::{Kind, MAX_AMOUNT, sum};
use crate::time::Tick;

impl Account {
    /// Counts `amount` that was used and not reserved.
    pub(super) fn overrun(&mut self, amount: u64) {
        if amount > 0 && self.kind() != Kind::Concurrency {
            self.debt = sum([self.debt, amount]).min(MAX_AMOUNT);
            self.reported.overran_since = true;
            self.spend_overrun();
        }
    }

    /// Adds a capacity's debt to what is spent. If the allotment does not cover it, the total granted rises too, and
    /// the leader stores that from the next report. An account without an allotment has no totals, so it first asks for
    /// one.
    pub(super) fn spend_overrun(&mut self) {
        if self.kind() != Kind::Capacity || self.debt == 0 {
            return;
        }
        if self.totals.number == 0 {
            self.tried = self.tried.max(1);
            return;
        }

        let debt = std::mem::take(&mut self.debt);
        self.totals.spent = sum([self.totals.spent, debt]);
        let needed = sum([self.totals.returned, self.totals.spent, self.totals.in_use]);
        self.totals.granted = self.totals.granted.max(needed);
    }

    /// What was spent beyond the allotment, and has not reached the leader.
    pub(super) const fn overdraft(&self) -> u64 {
        self.totals.granted.saturating_sub(self.reported.acknowledged)
    }

    /// The part of a rate's debt above one burst. Nothing is served until it is paid.
    pub(super) fn excess_debt(&self) -> u64 {
        if self.kind() == Kind::Rate { self.debt.saturating_sub(self.limit()) } else { 0 }
    }

    pub(super) fn pay_excess_debt(&mut self) {
        self.pay_debt(self.excess_debt().min(self.idle()));
    }

    /// When to pay the next part of the excess debt. That is by the time the bucket is half full, so that no tokens are
    /// lost because it overflows.
    pub(super) fn next_payment_at(&self) -> Option<Tick> {
        let tokens = self.excess_debt().min(self.share().burst.div_ceil(2));
        if tokens == 0 {
            return None;
        }
        self.bucket.ready_at(tokens)
    }

    /// What a reservation of `amount` costs: the amount, plus as much again towards the debt.
    pub(super) fn cost(&self, amount: u64) -> u64 {
        amount.saturating_add(amount.min(self.debt))
    }

    /// Pays the part of the debt that a reservation of `amount` carries.
    pub(super) fn pay_debt(&mut self, amount: u64) {
        let paid = amount.min(self.debt);
        self.debt -= paid;
        self.spend(paid);
    }
}
