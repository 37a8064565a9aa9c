//! Serving and refusing the reservations that wait.

use super::queue::Waiter;
use super::{Account, MAX_OVERTAKES, QuotaError, Ticket, WaitId};
use crate::quota::shortage::DEFAULT_RETRY;
use crate::quota::{Kind, Limit, Shortage, Supply, WhenExhausted};
use crate::time::Tick;
use std::time::Duration;

impl Account {
    /// Brings the account up to `now`. It serves or refuses the waiting reservations that can be decided, and gives
    /// back the units that the leader has asked for.
    pub fn advance(&mut self, now: Tick) {
        self.bucket.fill(now);
        if now >= self.deadline {
            // Without a lease, the share may belong to others by now, and so may the tokens that were saved from it.
            self.bucket.clear();
            self.tried = 0;
            return self.refuse_invalid(now);
        }

        if let Some(keep) = self.terms.keep {
            self.give_back(self.held().saturating_sub(keep));
        }
        self.serve(now);
        loop {
            let has_refused = self.reject(now);
            if !has_refused {
                break;
            }
            self.serve(now);
        }

        if self.terms.return_idle {
            self.give_back(self.held());
        }
        let surplus = self.bucket.trim();
        self.totals.returned = self.totals.returned.saturating_add(surplus);
    }

    /// When [`Account::advance`] has something to do without any other event; [`Tick::NEVER`] if it has not.
    #[must_use]
    pub fn advance_at(&self) -> Tick {
        let payment = self.next_payment_at().filter(|at| *at < self.deadline).unwrap_or(Tick::NEVER);
        let Some(first) = self.queue.first() else { return payment };
        let overtaker = if self.may_overtake(first) { self.queue.smallest() } else { None };
        [Some(first), overtaker]
            .into_iter()
            .filter_map(|waiter| self.bucket.ready_at(self.need(waiter?)))
            .fold(self.deadline.min(payment), Tick::min)
    }

    /// The outcomes of waiting reservations since the last call.
    pub fn take_decided(&mut self) -> Vec<(WaitId, Result<Ticket, QuotaError>)> {
        std::mem::take(&mut self.decided)
    }

    /// Refuses a reservation whose caller waits no longer, unless it has already been served or refused. The next in
    /// line moves up.
    pub fn give_up(&mut self, now: Tick, id: WaitId) {
        self.advance(now);
        self.dismiss(now, id);
        self.advance(now);
    }

    fn dismiss(&mut self, now: Tick, id: WaitId) {
        if let Some(waiter) = self.queue.remove(id) {
            let error = self.refuse(now, waiter.amount);
            self.decided.push((id, Err(error)));
        }
    }

    fn give_back(&mut self, most: u64) {
        self.totals.returned += most.min(self.idle());
    }

    /// Serves the line in order. While the first reservation does not fit, a few smaller ones may overtake it.
    pub(super) fn serve(&mut self, now: Tick) {
        self.pay_excess_debt();
        while let Some(first) = self.queue.first() {
            let available = self.available(now);
            let fits = |waiter: &Waiter| self.need(*waiter) <= available;
            if fits(&first) {
                self.admit(first);
            } else if self.may_overtake(first)
                && let Some(smallest) = self.queue.smallest().filter(fits)
            {
                let next = self.queue.iter().find(fits).unwrap_or(smallest);
                self.queue.put(Waiter { overtaken: first.overtaken.saturating_add(1), ..first });
                self.admit(next);
            } else {
                break;
            }
        }
    }

    /// Whether another reservation may overtake `first`, the first in line.
    ///
    /// Normally that may happen only `MAX_OVERTAKES` times. The limit does not apply to a capacity if the leader has
    /// already answered the request for `first`, and `first` still does not fit. A capacity does not refill, so holding
    /// the others back would not help.
    pub(super) fn may_overtake(&self, first: Waiter) -> bool {
        first.overtaken < MAX_OVERTAKES || (self.kind() == Kind::Capacity && first.id <= self.reported.answered)
    }

    /// How many units must be available to admit `waiter`.
    pub(super) fn need(&self, waiter: Waiter) -> u64 {
        self.next_payment(waiter.amount, waiter.prepaid)
    }

    /// How many units must be available for the next step of a reservation of `amount`.
    ///
    /// While there is a debt, a reservation costs its amount plus a payment towards the debt. If that sum exceeds the
    /// limit, it can never be available at once. The reservation then takes two steps. First it pays its part of the
    /// debt, which makes it `prepaid`. Then it waits for the amount itself.
    pub(super) fn next_payment(&self, amount: u64, prepaid: bool) -> u64 {
        match self.cost(amount) {
            _ if prepaid => amount,
            cost if cost > self.limit().max(amount) => cost - amount,
            cost => cost,
        }
    }

    fn admit(&mut self, waiter: Waiter) {
        self.reported.served_since = true;
        if !waiter.prepaid {
            let in_two_steps = self.cost(waiter.amount) > self.limit();
            self.pay_debt(waiter.amount);
            if in_two_steps {
                return self.queue.put(Waiter { prepaid: true, ..waiter });
            }
        }
        self.queue.remove(waiter.id);
        let ticket = self.open(waiter.amount);
        self.decided.push((waiter.id, Ok(ticket)));
    }

    /// Reject mode: refuses the reservations for which the leader has said that the whole cluster has too little.
    /// Returns whether there were any.
    fn reject(&mut self, now: Tick) -> bool {
        if self.definition.when_exhausted != WhenExhausted::Reject {
            return false;
        }
        let Supply::Exhausted { available, .. } = self.terms.supply else { return false };

        // The leader's answer covers the waiters that were reported. For a rate, it covers new ones too until
        // `retry_at`.
        let still_exhausted =
            self.kind() == Kind::Rate && !self.has_returned() && self.terms.retry_at.is_some_and(|at| now < at);
        let most = available.max(self.available(now));
        let answered = self.queue.iter().take_while(|waiter| still_exhausted || waiter.id <= self.reported.answered);
        let refused: Vec<_> = answered.filter(|waiter| self.need(*waiter) > most).collect();
        for waiter in &refused {
            self.dismiss(now, waiter.id);
        }
        !refused.is_empty()
    }

    /// Refuses the waiters that a lapse or a new definition has ruled out.
    pub(super) fn refuse_invalid(&mut self, now: Tick) {
        let invalid = |waiter: Waiter| Some((waiter.id, self.check(now, waiter.amount).err()?));
        for (id, error) in self.queue.iter().filter_map(invalid).collect::<Vec<_>>() {
            self.queue.remove(id);
            self.decided.push((id, Err(error)));
        }
    }

    /// Counts a refusal for lack of units, and describes it.
    pub(super) fn refuse(&mut self, now: Tick, amount: u64) -> QuotaError {
        if self.kind() == Kind::Rate {
            self.totals.refused = self.totals.refused.saturating_add(amount);
        }
        self.exhausted(now, amount)
    }

    /// The error for a reservation of `amount` that is refused for lack of units.
    #[must_use]
    pub fn exhausted(&self, now: Tick, amount: u64) -> QuotaError {
        QuotaError::Exhausted {
            resource: self.name.to_string(),
            used: if matches!(self.terms.supply, Supply::Exhausted { .. }) { self.terms.used } else { self.limit() },
            limit: self.limit(),
            retry_after: self.retry_after(now, amount).unwrap_or(DEFAULT_RETRY),
        }
    }

    /// When a reservation of `amount` that was refused can succeed. `None` for a capacity that is spent for good.
    #[must_use]
    pub fn retry_after(&self, now: Tick, amount: u64) -> Option<Duration> {
        let chances = [self.bucket.ready_at(self.cost(amount)), self.terms.retry_at];
        let mut refill = chances.into_iter().flatten().filter(|at| *at > now).min().map(|at| at.since(now));

        // Nothing is served before the debt above one burst is paid.
        let debt = self.excess_debt();
        if let Limit::Rate { rate, .. } = self.definition.limit
            && debt > 0
        {
            let millis = u128::from(debt) * u128::from(rate.seconds()) * 1000 / u128::from(rate.amount.max(1));
            refill = refill.max(Some(Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))));
        }
        self.shortage(now, refill).retry_after(self.kind(), amount)
    }

    /// Whether this is a capacity that cannot serve `amount` until its next period begins or an operator credits it. A
    /// capacity whose limit is 0 counts as paused, not as spent.
    #[must_use]
    pub fn is_budget_spent(&self, now: Tick, amount: u64) -> bool {
        self.kind() == Kind::Capacity && self.limit() > 0 && self.shortage(now, None).is_spent(amount)
    }

    fn shortage(&self, now: Tick, refill: Option<Duration>) -> Shortage {
        match self.terms.supply {
            // After `retry_at` the answer is out of date. For a capacity, the next period is about to begin.
            Supply::Exhausted { available, .. } if self.terms.retry_at.is_none_or(|at| now < at) => {
                Shortage { available, returnable: self.terms.returnable, refill }
            }
            Supply::Exhausted { .. } | Supply::Open | Supply::Pending { .. } => Shortage { refill, ..Shortage::BRIEF },
        }
    }
}
