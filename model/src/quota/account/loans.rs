//! *Loans*: units that an account lends to a thread, so that the thread can reserve them without taking the account's
//! lock.
//!
//! Every loan must be repaid before a reservation waits or is refused, before a debt is made, and before any call to
//! [`Accounts`](super::Accounts) that takes a grant, changes the lease or writes a report. So every such decision is
//! the same as it would be without loans.

use super::{Account, Kind};
use crate::time::Tick;
use std::time::Duration;

/// How long a loan of a rate's tokens lasts. Lent tokens still take up room in the bucket. So a full bucket can lose at
/// most this much time of its refill to a loan.
const RATE_LOAN: Duration = Duration::from_millis(1);

/// Units that one thread may reserve by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Loan {
    /// How many.
    pub amount: u64,
    /// Nothing is reserved from this instant on.
    pub until: Tick,
    /// The account's generation, for the tickets that are served from this loan.
    pub generation: u64,
}

impl Account {
    /// Lends half of what is available, up to `most`. Lends nothing while there is a debt, while reservations wait, or
    /// after the resource was removed, because the account itself must then decide each reservation.
    pub fn lend(&mut self, now: Tick, most: u64) -> Option<Loan> {
        let amount = self.available(now).div_ceil(2).min(most).min(self.limit());
        if amount == 0 || self.debt > 0 || self.terms.removed || !self.queue.is_empty() {
            return None;
        }
        self.lent += amount;
        let longest = if self.kind() == Kind::Rate { now.plus(RATE_LOAN) } else { Tick::NEVER };
        Some(Loan { amount, until: self.usable_until().min(longest), generation: self.generation })
    }

    /// Ends a loan. Of its units, `idle` are unused and `in_use` are held by open reservations. The rest were spent.
    pub fn repay(&mut self, now: Tick, loan: Loan, idle: u64, in_use: u64) {
        self.bucket.fill(now.min(loan.until));
        self.lent -= loan.amount;
        self.spend(loan.amount - idle - in_use);
        self.open(in_use);
    }
}
