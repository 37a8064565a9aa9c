//! How a grant, a lapse and a new life change an account.

use super::bucket::Bucket;
use super::{Account, Receipt};
use crate::quota::{Allotment, Definition, Kind, Supply, Usage};
use crate::time::Tick;
use std::time::Duration;

/// What the newest grant says beside its amounts. See [`Allotment`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Terms {
    pub(super) heard_at: Tick,
    pub(super) removed: bool,
    pub(super) linger: Duration,
    pub(super) keep: Option<u64>,
    pub(super) return_idle: bool,
    pub(super) period_end: Option<Tick>,
    pub(super) confirm: bool,
    pub(super) supply: Supply,
    /// The time that `supply` names.
    pub(super) retry_at: Option<Tick>,
    pub(super) used: u64,
    pub(super) returnable: u64,
}

impl Account {
    /// Applies the newest grant. `definition` is `None` for a resource that was removed.
    pub(super) fn hear(&mut self, now: Tick, receipt: &Receipt, definition: Option<Definition>, allotment: &Allotment) {
        self.bucket.fill(now);
        // A resource changes its kind only if the store was replaced.
        let other_kind = definition.is_some_and(|new| new.limit.kind() != self.kind());
        if other_kind {
            self.debt = 0;
        }
        if other_kind || allotment.number != self.totals.number {
            self.start_over(now);
        }
        self.move_deadline(now, receipt.deadline);

        self.definition = definition.unwrap_or(self.definition);
        let wait = match allotment.supply {
            Supply::Open => None,
            Supply::Pending { ask_again } => Some(ask_again),
            Supply::Exhausted { retry_after, .. } => retry_after,
        };
        self.terms = Terms {
            heard_at: now,
            removed: definition.is_none(),
            linger: receipt.allowance.shorten(self.definition.limit.linger()),
            keep: allotment.keep,
            return_idle: allotment.return_idle,
            period_end: allotment.period_left.map(|left| receipt.noted.plus(receipt.allowance.shorten(left))),
            confirm: allotment.confirm,
            supply: allotment.supply,
            retry_at: wait.map(|wait| now.plus(wait)),
            used: allotment.used,
            returnable: allotment.returnable,
        };

        self.take_amounts(now < receipt.expires, allotment);
        if !matches!(allotment.supply, Supply::Pending { .. }) {
            self.reported.answered = self.reported.last_waiter;
            if self.reported.demand != (0, 0) {
                self.tried = 0;
            }
        }

        // If the account has a debt but no allotment, `spend_overrun` asks the leader for one. Skip that if this grant
        // says that the leader has nothing to give.
        if self.totals.number != 0 || allotment.supply == Supply::Open {
            self.spend_overrun();
        }

        self.refuse_invalid(now);
        self.serve(now);
        self.advance(now);
    }

    /// Takes the amounts of a grant. Tokens count only if the grant arrived `in_time`, before its own lease ended.
    fn take_amounts(&mut self, in_time: bool, allotment: &Allotment) {
        self.totals.number = allotment.number;
        if self.kind() != Kind::Rate {
            self.totals.granted = self.totals.granted.max(allotment.granted);
            self.reported.acknowledged = self.reported.acknowledged.max(self.reported.granted).max(allotment.granted);
            return;
        }
        self.bucket.share = allotment.share;
        if in_time {
            self.bucket.add(allotment.tokens);
        }
    }

    /// Resets a rate's totals when the executor follows a new manager. Those totals are not stored, so each manager
    /// counts them from zero.
    pub(super) fn follow_another_manager(&mut self) {
        if self.kind() == Kind::Rate {
            self.totals = Usage::default();
            self.reported.returned = 0;
        }
    }

    /// Sets the end of the lease. A `deadline` that has passed ends the lease now.
    pub(super) fn move_deadline(&mut self, now: Tick, deadline: Tick) {
        if now >= self.deadline {
            self.advance(now);
        }

        if deadline <= now {
            if now < self.deadline {
                self.bucket.fill(now);
                self.close();
            }
            // `linger` counts from the instant at which the lease ended.
            self.deadline = self.deadline.min(now);
            return;
        }

        // After a lapse that outlasted `linger`, others may have the slots. Earlier tickets are then no longer current.
        if now >= self.deadline.plus(self.terms.linger) {
            self.generation += 1;
        }
        self.deadline = deadline;
    }

    /// Starts over because the registration is gone. If the account spent more than its allotment and the leader has
    /// not heard of that, the excess is charged to the next allotment.
    pub(super) fn begin_life(&mut self, now: Tick) {
        let overdraft = self.overdraft();
        self.start_over(now);
        self.overrun(overdraft);
    }

    /// Resets the totals for a new allotment. The debt stays, because those units were really used.
    fn start_over(&mut self, now: Tick) {
        self.lingering.insert(self.generation, self.deadline.min(now).plus(self.terms.linger));
        self.lingering.retain(|_, until| now < *until);
        self.generation += 1;
        self.counted_from = self.generation;

        self.totals = Usage::default();
        self.bucket = Bucket::default();
        self.bucket.fill(now);
        self.reported.returned = 0;
        self.reported.granted = 0;
        self.reported.acknowledged = 0;
    }
}
