//! An executor's side of quotas: what it holds, what it has spent, and who waits.
//!
//! [`Accounts`] takes grants and writes reports. It has one [`Account`] for each resource, which serves reservations
//! from the executor's allotment without asking the leader. A reservation that does not fit waits in line, and the
//! account asks for an early renewal to get more.
//!
//! A reservation that is served gets a [`Ticket`], and is *settled* with what it really used. Units are *idle* while
//! the executor holds them and no reservation uses them.

mod accounts;
mod bucket;
mod error;
mod grants;
mod loans;
mod overruns;
mod queue;
mod reports;
mod waiting;

pub use accounts::{Accounts, Receipt};
pub use error::{QuotaError, invalid_field};
pub use loans::Loan;
pub use queue::{MAX_OVERTAKES, MAX_WAITING, WaitId};

use super::{Definition, Kind, ResourceName, Share, Usage};
use crate::time::Tick;
use bucket::Bucket;
use grants::Terms;
use queue::Queue;
use reports::LastReport;
use std::collections::BTreeMap;

/// An open reservation. Pass it to [`Account::settle`] exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The account's generation when the reservation was served.
    pub generation: u64,
    /// What was reserved.
    pub amount: u64,
}

/// What became of a reservation that may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[must_use]
pub enum Reserved {
    /// It is served.
    Now(Ticket),
    /// It is in line. [`Account::take_decided`] brings its outcome, possibly at once.
    Waiting(WaitId),
}

/// One executor's part of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Account {
    name: ResourceName,
    definition: Definition,
    /// The end of the lease.
    deadline: Tick,
    terms: Terms,
    /// The running totals. Their `debt` and `demand` are filled in only for reports.
    totals: Usage,
    bucket: Bucket,
    /// The sum of open [`Loan`]s.
    lent: u64,
    /// Use above what was reserved, not yet paid. A capacity has a debt only while it has no allotment.
    debt: u64,
    queue: Queue,
    /// The outcomes that [`Account::take_decided`] has not returned yet.
    decided: Vec<(WaitId, Result<Ticket, QuotaError>)>,
    /// The amount of the last failed [`Account::try_reserve`]. It is reported as demand, so that a later try can
    /// succeed.
    tried: u64,
    reported: LastReport,
    /// A counter that tells current tickets from outdated ones. It rises when the totals start over. It also rises when
    /// the lease returns after so long a lapse that others may have been given its slots.
    generation: u64,
    /// The generation at which the totals last started over. Tickets of earlier generations are not counted in them.
    counted_from: u64,
    /// For each earlier generation, until when its slots *linger*: they stay taken so that running work can finish.
    lingering: BTreeMap<u64, Tick>,
}

impl Account {
    fn new(name: ResourceName, definition: Definition) -> Self {
        Self {
            name,
            definition,
            deadline: Tick::ZERO,
            terms: Terms::default(),
            totals: Usage::default(),
            bucket: Bucket::default(),
            lent: 0,
            debt: 0,
            queue: Queue::default(),
            decided: Vec::new(),
            tried: 0,
            reported: LastReport::default(),
            generation: 0,
            counted_from: 0,
            lingering: BTreeMap::new(),
        }
    }

    /// Reserves `amount`, or puts the reservation in line.
    ///
    /// # Errors
    /// There is no lease, the amount is above the limit, or the line is full.
    pub fn reserve(&mut self, now: Tick, amount: u64) -> Result<Reserved, QuotaError> {
        if let Some(ticket) = self.reserve_now(now, amount)? {
            return Ok(Reserved::Now(ticket));
        }
        if self.queue.len() >= MAX_WAITING {
            return Err(QuotaError::QueueFull { resource: self.name.to_string(), waiting: MAX_WAITING });
        }

        self.tried = 0;
        let id = self.queue.push(now, amount);
        self.advance(now);
        Ok(Reserved::Waiting(id))
    }

    /// Reserves `amount` if this executor has it now and nobody waits.
    ///
    /// # Errors
    /// As [`Account::reserve`], or [`QuotaError::Exhausted`].
    pub fn try_reserve(&mut self, now: Tick, amount: u64) -> Result<Ticket, QuotaError> {
        if let Some(ticket) = self.reserve_now(now, amount)? {
            return Ok(ticket);
        }
        self.tried = self.next_payment(amount, false);
        Err(self.refuse(now, amount))
    }

    fn reserve_now(&mut self, now: Tick, amount: u64) -> Result<Option<Ticket>, QuotaError> {
        self.advance(now);
        self.check(now, amount)?;
        if !self.can_serve(now, amount) {
            return Ok(None);
        }

        self.pay_debt(amount);
        Ok(Some(self.open(amount)))
    }

    /// Whether `amount` can be reserved without waiting. Units that are lent to threads do not count as available.
    #[must_use]
    pub fn can_serve(&self, now: Tick, amount: u64) -> bool {
        amount == 0 || (self.queue.is_empty() && self.cost(amount) <= self.available(now))
    }

    /// Ends a reservation of which `used` was spent. Slots are freed whatever `used` is. Use above the reservation
    /// counts too.
    pub fn settle(&mut self, now: Tick, ticket: Ticket, used: u64) {
        self.bucket.fill(now);
        if ticket.generation >= self.counted_from {
            let used = used.min(ticket.amount);
            match self.kind() {
                // Tokens above the share's burst came from the leader's bucket. They are not trimmed here, so that
                // `advance` returns them.
                Kind::Rate if ticket.amount > self.share().burst => self.bucket.add(ticket.amount - used),
                Kind::Rate => {
                    self.bucket.add(ticket.amount - used);
                    self.bucket.trim();
                }
                Kind::Concurrency => self.totals.in_use -= ticket.amount,
                Kind::Capacity => {
                    self.totals.in_use -= ticket.amount;
                    self.totals.spent += used;
                }
            }
        }

        self.overrun(used.saturating_sub(ticket.amount));
        self.advance(now);
    }

    /// When work that holds the slots of `ticket` must have stopped. Each renewal makes this later.
    #[must_use]
    pub fn held_until(&self, ticket: Ticket) -> Tick {
        if ticket.generation == self.generation {
            self.deadline.plus(self.terms.linger)
        } else {
            self.lingering.get(&ticket.generation).copied().unwrap_or(Tick::ZERO)
        }
    }

    /// Whether the lease is live, and the allotment that `ticket` was served from is still valid.
    #[must_use]
    pub fn is_current(&self, now: Tick, ticket: Ticket) -> bool {
        now < self.deadline && ticket.generation == self.generation
    }

    /// The resource.
    #[must_use]
    pub const fn name(&self) -> &ResourceName {
        &self.name
    }

    /// The resource's definition, as it was heard last.
    #[must_use]
    pub const fn definition(&self) -> Definition {
        self.definition
    }

    /// What a reservation of `amount` that is served now would get.
    #[must_use]
    pub const fn ticket(&self, amount: u64) -> Ticket {
        Ticket { generation: self.generation, amount }
    }

    /// What the resource limits.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.definition.limit.kind()
    }

    /// The share of a rate that is in force while the lease lasts.
    #[must_use]
    pub const fn share(&self) -> Share {
        self.bucket.share
    }

    /// Use above what was reserved, not yet paid.
    #[must_use]
    pub const fn debt(&self) -> u64 {
        self.debt
    }

    /// What may be reserved at `now`, without what is lent.
    #[must_use]
    pub fn available(&self, now: Tick) -> u64 {
        if now < self.usable_until() { self.idle() } else { 0 }
    }

    fn usable_until(&self) -> Tick {
        self.deadline.min(self.terms.period_end.unwrap_or(Tick::NEVER))
    }

    fn idle(&self) -> u64 {
        let own = match self.kind() {
            Kind::Rate => self.bucket.tokens(),
            Kind::Concurrency | Kind::Capacity => self.held().saturating_sub(self.totals.in_use),
        };
        own.saturating_sub(self.lent)
    }

    /// Slots or capacity, idle or in use.
    const fn held(&self) -> u64 {
        self.totals.granted.saturating_sub(self.totals.returned).saturating_sub(self.totals.spent)
    }

    const fn limit(&self) -> u64 {
        self.definition.limit.most_at_once()
    }

    /// Refuses a reservation that could not be served even by waiting.
    fn check(&self, now: Tick, amount: u64) -> Result<(), QuotaError> {
        if now >= self.deadline {
            Err(QuotaError::NoLease { resource: self.name.to_string() })
        } else if self.terms.removed {
            Err(QuotaError::Removed { resource: self.name.to_string() })
        } else if amount > self.definition.limit.largest_reservation() {
            Err(QuotaError::TooLarge { resource: self.name.to_string(), amount, limit: self.limit() })
        } else {
            Ok(())
        }
    }

    fn spend(&mut self, amount: u64) {
        self.bucket.take(amount);
        self.totals.spent = self.totals.spent.saturating_add(amount);
    }

    fn open(&mut self, amount: u64) -> Ticket {
        match self.kind() {
            Kind::Rate => self.spend(amount),
            Kind::Concurrency | Kind::Capacity => self.totals.in_use += amount,
        }
        self.ticket(amount)
    }
}
