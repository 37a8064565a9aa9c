//! What the store keeps of the leader's bucket, so that a crash neither empties a slow rate nor forgets a debt.
//!
//! The stored number of tokens is a *floor*: the bucket always has at least that many. Before the leader hands out
//! tokens below the floor, it lowers the stored number.

use super::{Context, RatePool, window};
use crate::quota::{Limit, QuotaCommand, Share, sum};
use crate::time::Tick;

/// If the whole burst refills within this many seconds, no tokens are stored. A new leader's bucket fills soon enough.
const QUICK_REFILL_S: u64 = 60;
/// The floor moves in steps of the burst divided by this.
const STEPS: u64 = 10;

impl RatePool {
    /// The command that brings the store in line with the bucket, if one is needed.
    pub(super) fn save(&mut self, context: &Context<'_>) -> Option<QuotaCommand> {
        let stored = context.resource.saved_tokens;
        let stored_debt = context.resource.debt;
        let tokens = self.tokens_to_save(context, stored);
        self.bucket.floor = tokens.max(stored);

        // A debt that is being paid is stored again each time it has halved.
        let debt = self.bucket.debt(context.now);
        let debt = if (stored_debt / 2 + 1..=stored_debt).contains(&debt) { stored_debt } else { debt };
        if tokens == stored && debt == stored_debt {
            return None;
        }
        Some(QuotaCommand::SaveBucket { resource: context.name.clone(), tokens, debt })
    }

    fn tokens_to_save(&mut self, context: &Context<'_>, stored: u64) -> u64 {
        let limit = context.resource.definition.limit;
        if matches!(limit, Limit::Rate { rate, burst } if burst * rate.seconds() <= rate.amount * QUICK_REFILL_S) {
            return 0;
        }

        let now = context.now;
        let demand = sum(self.users.values().map(|user| user.demand.total));
        if demand > 0 {
            self.asked_at = Some(now);
        }

        // Do not save the tokens that waiting reservations need, or that will go to executors with their shares of the
        // burst.
        let shared =
            self.users.values().fold(Share::default(), |all, user| all.plus(user.target.at_least(user.may_use())));
        let spare = self.bucket.all_tokens(now).saturating_sub(demand).min(self.whole.minus(shared).burst);
        let step = self.whole.burst / STEPS;
        let in_use = self.asked_at.is_some_and(|at| now.since(at) < window(self.whole));
        let wanted = spare.saturating_sub(if in_use { step } else { 0 });
        if spare < stored || wanted >= stored + step.max(1) { wanted } else { stored }
    }

    /// Empties the bucket for the next leader. Returns its tokens and its debt.
    pub fn hand_over(&mut self, now: Tick) -> (u64, u64) {
        self.bucket.floor = 0;
        let tokens = self.bucket.take(now, u64::MAX);
        (tokens, self.bucket.debt(now))
    }
}
