//! Use above what was reserved (Q9). Of a capacity it is spent at once. Of a rate it is a debt.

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

    /// Adds a capacity's debt to the totals. Where the allotment does not cover it, the total granted rises with it, and
    /// the leader stores that as it stores any total. Without an allotment there are no totals, so it asks for one.
    pub(super) fn spend_overrun(&mut self) {
        if self.kind() != Kind::Capacity || self.debt == 0 {
            return;
        }
        if self.totals.number == 0 {
            self.tried = self.tried.max(1);
            return;
        }
        self.totals.spent = sum([self.totals.spent, std::mem::take(&mut self.debt)]);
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

    /// When to pay again, so that the bucket does not overflow meanwhile.
    pub(super) fn next_payment_at(&self) -> Option<Tick> {
        let tokens = self.excess_debt().min(self.share().burst.div_ceil(2));
        self.bucket.ready_at(tokens).filter(|_| tokens > 0)
    }

    /// Double the amount, until the debt is paid.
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
