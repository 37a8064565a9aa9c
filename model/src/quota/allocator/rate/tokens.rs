//! Serves reservations from the leader's bucket.
//!
//! A user whose share cannot serve its reservation depends on this bucket. It gets a *turn*, a place in line, and the
//! tokens that it lacks are kept for it until it asks again.

use super::{Bucket, Context, RESHARE_PAUSE, RatePool, User, UserId};
use crate::quota::{Allotment, Demand, Supply, sum};
use crate::time::Tick;
use std::time::Duration;

/// For how long tokens are kept for an executor that is late for its turn.
const TURN_GRACE: Duration = Duration::from_millis(100);
/// The least pause between early renewals, for an executor that can serve reservations from its own share. Just after
/// the shares have changed, the pause is shorter.
const PAUSE_WITH_SHARE: Duration = Duration::from_millis(250);
/// The least pause between the early renewals of an executor that depends on the leader's bucket.
const PAUSE_WITHOUT_SHARE: Duration = Duration::from_millis(2);

impl User {
    /// What its first reservation lacks.
    const fn missing(&self) -> u64 {
        self.demand.first.saturating_sub(self.demand.tokens)
    }
}

impl RatePool {
    /// The tokens that are kept for others with a turn before `ticket`.
    fn kept_for_others(&self, now: Tick, id: UserId, ticket: u64) -> u64 {
        let is_ahead = |(other, due): (u64, Tick)| other < ticket && now <= due.plus(TURN_GRACE);
        let ahead = self.users.iter().filter(|(other, user)| **other != id && user.turn.is_some_and(is_ahead));
        sum(ahead.map(|(_, user)| user.missing()))
    }

    /// How long the other users need to pay off the part of their debts that exceeds one burst. Zero if `id` has such a
    /// debt itself.
    fn time_for_debts(&self, now: Tick, id: UserId) -> Duration {
        let excess = |user: &User| user.debt.saturating_sub(self.whole.burst);
        let debts = if excess(&self.users[&id]) > 0 { 0 } else { sum(self.users.values().map(excess)) };
        Bucket::empty(now, self.whole).time_for(now, debts).unwrap_or_default()
    }

    /// Takes tokens for what waits at `id`.
    pub(super) fn serve(&mut self, now: Tick, id: UserId) -> u64 {
        let user = &self.users[&id];
        let Demand { total, first, tokens: own, .. } = user.demand;
        if first == 0 {
            return 0;
        }

        let beyond = |ticket| self.bucket.tokens(now).saturating_sub(self.kept_for_others(now, id, ticket));
        if beyond(user.turn.map_or(u64::MAX, |(ticket, _)| ticket)) < user.missing() {
            return 0;
        }

        // If the tokens do not cover everything, serve whole reservations, assuming that each is as large as the first.
        let reach = sum([own, beyond(u64::MAX)]).max(first);
        let served = match reach.checked_sub(total) {
            // Add some spare tokens for the user's own bucket, so that its next reservations need no call to the
            // leader.
            Some(spare) => total + (spare / 2).min(user.told().burst),
            None => reach - reach % first,
        };
        self.bucket.take(now, served.saturating_sub(own))
    }

    /// Sets `allotment.supply`, which tells the user whether and when to ask again for the reservations that this
    /// allotment does not serve.
    pub(super) fn answer_demand(&mut self, context: &Context<'_>, id: UserId, allotment: &mut Allotment) {
        let now = context.now;
        let user = self.users.entry(id).or_default();
        let turn = user.turn.take();
        let pending_since = user.pending_since.take();
        let Demand { total, first, tokens: own, .. } = user.demand;
        let reach = sum([own, allotment.tokens]);
        let pause = now.since(self.reshared_at).clamp(RESHARE_PAUSE, PAUSE_WITH_SHARE);

        // A user that was short and has nothing waiting now need not ask again before the pause.
        if first == 0 && user.short && !context.rejects() {
            allotment.supply = Supply::Exhausted { available: 0, retry_after: Some(pause) };
            allotment.used = self.whole.burst;
        }

        // Nothing waits, or the grant serves all that does.
        if first == 0 || reach >= total {
            user.demand = Demand::default();
            user.short &= first == 0;
            return;
        }

        // Keep as demand what the grant does not serve.
        let own = reach % first;
        user.demand.total = total - (reach - own);
        user.demand.tokens = own;
        let missing = user.missing();

        // A user keeps its turn until its first reservation is served. Then it goes to the end of the line.
        let ticket = match turn {
            Some((ticket, _)) if reach < first => ticket,
            Some(_) | None => {
                self.users.values().filter_map(|user| user.turn).map(|(ticket, _)| ticket + 1).max().unwrap_or(0)
            }
        };
        let ahead = self.kept_for_others(now, id, ticket);

        // Find how long the missing tokens take to come, from the leader's bucket or from the user's own share.
        let from_leader = self.bucket.time_for(now, sum([ahead, missing]));
        let from_share = if allotment.share.burst >= first {
            Bucket::empty(now, allotment.share).time_for(now, missing)
        } else {
            None
        };
        let wait = match (from_share, from_leader) {
            (Some(own), leader) => own.min(leader.unwrap_or(own)).max(pause),
            (None, Some(leader)) => leader.max(PAUSE_WITHOUT_SHARE),
            (None, None) => context.patience(),
        };

        // More tokens may come soon. Changing shares may bring back what others have saved, and a write may lower the
        // floor.
        let since = pending_since.unwrap_or(now).min(self.reshared_at);
        let saved = self.bucket.floor > 0 && self.bucket.all_tokens(now) >= sum([ahead, missing]);
        let pending = saved || (!self.is_settled() && now.since(since) < context.patience());
        // A new share starts empty. That is no reason to refuse if its first tokens are about to come.
        let filling = from_share.filter(|wait| pending_since.is_some() && *wait <= context.ask_again());
        let available = sum([own, self.bucket.tokens(now).saturating_sub(ahead)]);
        // A user that is refused keeps no turn, so it must also wait for the executors that pay off debts.
        let refused = context.rejects() && from_share.is_none();
        let behind_debts = if refused { self.time_for_debts(now, id) } else { Duration::ZERO };

        let user = self.users.entry(id).or_default();
        if pending || filling.is_some() {
            user.pending_since = pending.then_some(since);
            let ask_again = if saved { context.ask_again() } else { wait.min(context.ask_again()) };
            allotment.supply = Supply::Pending { ask_again };
        } else {
            allotment.supply = Supply::Exhausted { available, retry_after: Some(wait.max(behind_debts)) };
            allotment.used = self.whole.burst.saturating_sub(available);
            if context.rejects() {
                user.demand = Demand::default();
            }
        }
        if from_share.is_none() && user.demand.first > 0 {
            user.turn = Some((ticket, now.plus(wait)));
        }
    }
}
