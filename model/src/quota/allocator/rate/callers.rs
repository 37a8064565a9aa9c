//! The callers of a rate. They want a share as an executor does, and are served from the leader's bucket.

use super::{Context, Meter, Offer, RatePool, User, UserId, window};
use crate::quota::allocator::meter::Margin;
use crate::quota::{Allotment, Demand, Share, Shortage, Supply};

impl RatePool {
    /// Records the demand of the waiting callers. If no caller has asked for a while, the callers stop counting as a
    /// user of the rate.
    pub(super) fn hear_callers(&mut self, context: &Context<'_>, demand: Demand) {
        let now = context.now;
        let window = window(self.whole);
        if demand.first == 0 && !self.users.contains_key(&UserId::Callers) {
            return;
        }

        let new = || User { meter: Meter::new(now, window, Share::default()), ..User::default() };
        let user = self.users.entry(UserId::Callers).or_insert_with(new);
        user.meter.record(now, window, 0, demand);
        user.demand = demand;
        user.short = demand.total > self.bucket.all_tokens(now);
        if user.meter.want(window, Margin::Wide).is_none() {
            self.users.remove(&UserId::Callers);
        }
    }

    /// Takes the tokens for the waiting callers from the leader's bucket.
    pub(super) fn serve_callers(&mut self, context: &Context<'_>) -> Offer {
        let now = context.now;
        let id = UserId::Callers;
        let Some(demand) = self.users.get(&id).map(|user| user.demand).filter(|demand| demand.first > 0) else {
            return Offer::default();
        };

        let mut allotment = Allotment { tokens: self.serve(now, id), ..Allotment::default() };
        self.answer_demand(context, id, &mut allotment);
        let (shortage, ask_again) = match allotment.supply {
            Supply::Open => (None, context.ask_again()),
            Supply::Pending { ask_again } => (None, ask_again),
            Supply::Exhausted { available, retry_after } => (
                Some(Shortage { available, returnable: 0, refill: retry_after }),
                retry_after.unwrap_or(context.ask_again()),
            ),
        };

        let asked = if shortage.is_some() && context.rejects() { demand.total } else { allotment.tokens };
        let user = self.users.entry(id).or_default();
        user.meter.record(now, window(self.whole), asked, user.demand);
        Offer { amount: allotment.tokens, shortage, ask_again }
    }
}
