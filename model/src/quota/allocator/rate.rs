//! The pool of a rate. It divides the rate and its burst into *shares*, from which executors fill their own buckets.
//!
//! The part of the rate that is in no executor's share fills the leader's own bucket. That bucket serves callers
//! without a lease, and executors whose shares are too small. A user is *short* if it waits for tokens or was refused.
//! When a user is short, the pool computes new *targets*, the shares that the users should have, from what each wants.
//!
//! The shares in use must never add up to more than the rate. So a share is lowered first, and another is raised only
//! once the executor has confirmed that and the change is stored.

mod callers;
mod savings;
mod tokens;

use super::bucket::Bucket;
use super::callers::Offer;
use super::meter::{Margin, Meter, window};
use super::sharing::{scale, share_out};
use super::{Context, Heard};
use crate::ids::{ExecutorId, GrantSeq};
use crate::leader::millis;
use crate::quota::{Allotment, Demand, HolderStatus, NANO, QuotaCommand, Share, Usage, sum};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The least time between two changes of shares, unless somebody has no share that can serve it.
const RESHARE_PAUSE: Duration = Duration::from_millis(50);
/// A share of at least 100 tokens per second counts as high. The wait for a token is then about as short as the time to
/// send a report, so reports rarely show a waiting reservation.
const HIGH_RATE: u64 = 100 * NANO;

/// Who uses a rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum UserId {
    Executor(ExecutorId),
    /// All callers together. Their share stays in the leader's bucket.
    Callers,
}

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct User {
    /// The number of its last report.
    report: u64,
    /// The totals that the user has reported to this leader. `None` until a report shows that it follows this leader.
    totals: Option<Usage>,
    demand: Demand,
    meter: Meter,
    /// It last reported that it waited or was refused, and has not been served since.
    short: bool,
    /// The first and the last report of its latest run of shortages.
    shortage: Option<(Tick, Tick)>,
    /// The share that it is to have.
    target: Share,
    /// The last share that it confirmed, or the stored one that this leader found.
    confirmed: Share,
    /// The shares that it was sent later and has not confirmed, each with the first grant that carried it.
    unconfirmed: Vec<(GrantSeq, Share)>,
    /// Its place in line at the leader's bucket, and when it is to ask again.
    turn: Option<(u64, Tick)>,
    /// Since when it has been told to wait for shares to change.
    pending_since: Option<Tick>,
    /// Tokens that it gave back with `Deregister`.
    left_behind: u64,
    /// The debt that it reported last.
    debt: u64,
}

impl User {
    fn told(&self) -> Share {
        self.unconfirmed.last().map_or(self.confirmed, |(_, share)| *share)
    }

    /// The greatest share that it may be using: the confirmed one, or any that it was told since.
    fn may_use(&self) -> Share {
        self.unconfirmed.iter().fold(self.confirmed, |most, (_, share)| most.at_least(*share))
    }

    /// The share to tell it next. A rate without a burst, or a burst without a rate, is useless to it and stays with
    /// the leader.
    fn next_share(&self, stored: Share) -> Share {
        let share = self.target.at_most(stored);
        if share.burst > 0 && share.rate > 0 { share } else { Share::default() }
    }

    /// Whether it has `spent` nearly its whole share in a short time, which shows that the share is too small. At a
    /// high rate this is the only sign, because a reservation waits so briefly that reports miss it.
    fn is_saturated(&self, now: Tick, window: Duration, spent: u64) -> bool {
        let rate = self.may_use().rate;
        let elapsed = now.since(self.meter.at);
        let refill = scale(rate, millis(elapsed), 1000 * NANO);
        rate >= HIGH_RATE && elapsed < window / 2 && refill > 0 && spent >= refill - refill / 20
    }

    pub fn describe(&self, context: &Context<'_>, status: &mut HolderStatus) {
        let share = self.may_use();
        status.held = share.burst;
        status.rate_nanos = share.rate;
        status.waiting = self.demand.total;
        if status.waiting > 0 {
            status.waited_ms = sum([self.demand.waited_ms, millis(context.now.since(self.meter.at))]);
        }
    }
}

#[derive(Debug, Clone, Hash)]
pub(super) struct RatePool {
    pub users: BTreeMap<UserId, User>,
    pub bucket: Bucket,
    /// The whole rate and burst, as defined.
    whole: Share,
    /// The sum of what users may use.
    out: Share,
    /// Whether the targets must be recomputed, because the definition or the leader's debt has changed.
    redefined: bool,
    /// Somebody was short at the last plan.
    contended: bool,
    /// Whether the targets were computed before every user's use had been measured for long enough. If so, they are
    /// checked again once it has been.
    guessed: bool,
    reshared_at: Tick,
    /// When anybody last waited for tokens.
    asked_at: Option<Tick>,
}

impl RatePool {
    pub fn new(context: &Context<'_>, full: bool) -> Self {
        let now = context.now;
        let ledger = context.state.quotas();
        let whole = context.resource.whole_rate();
        let user = |share| User {
            meter: Meter::new(now, window(whole), share),
            target: share,
            confirmed: share,
            ..User::default()
        };
        let users = ledger.holdings(context.name).map(|(id, row)| (UserId::Executor(id), user(row.share))).collect();

        let out = ledger.shared(context.name);
        let mut bucket = Bucket::empty(now, whole.minus(out));
        bucket.add(now, if full { whole.burst } else { context.resource.saved_tokens });
        bucket.charge(now, context.resource.debt);
        bucket.floor = context.resource.saved_tokens;

        Self {
            users,
            bucket,
            whole,
            out,
            redefined: out.at_most(whole) != out || context.resource.debt > whole.burst,
            contended: false,
            guessed: false,
            reshared_at: Tick::ZERO,
            asked_at: None,
        }
    }

    pub fn redefine(&mut self, context: &Context<'_>) {
        let whole = context.resource.whole_rate();
        self.redefined |= self.whole != whole;
        self.whole = whole;
        self.bucket.resize(context.now, whole.minus(self.out));
    }

    /// Records that what one user may use has changed, and resizes the leader's bucket to the rest.
    fn account(&mut self, now: Tick, before: Share, after: Share) {
        self.out = self.out.minus(before).plus(after);
        self.bucket.resize(now, self.whole.minus(self.out));
    }

    /// Adds use above reservations to the leader's debt. While the leader owes more than one burst, nobody has a share.
    pub fn charge(&mut self, now: Tick, debt: u64) {
        self.bucket.charge(now, debt);
        self.redefined |= self.is_overdrawn(now);
    }

    /// Forgives up to `amount` of the leader's debt.
    pub fn forgive(&mut self, now: Tick, amount: u64) {
        self.bucket.add(now, amount.min(self.bucket.debt(now)));
        self.redefined = true;
    }

    fn is_overdrawn(&self, now: Tick) -> bool {
        self.bucket.debt(now) > self.whole.burst
    }

    /// What the leader and all executors owe.
    pub fn debt(&self, now: Tick) -> u64 {
        sum(self.users.values().map(|user| user.debt).chain([self.bucket.debt(now)]))
    }

    pub fn leave(&mut self, executor: ExecutorId, usage: &Usage) {
        let user = self.users.entry(UserId::Executor(executor)).or_default();
        user.debt = usage.debt;
        if let Some(totals) = &mut user.totals
            && usage.returned > totals.returned
        {
            user.left_behind = usage.returned - totals.returned;
            totals.returned = usage.returned;
        }
    }

    pub fn remove(&mut self, now: Tick, executor: ExecutorId) {
        if let Some(user) = self.users.remove(&UserId::Executor(executor)) {
            self.account(now, user.may_use(), Share::default());
            self.bucket.add(now, user.left_behind);
            self.charge(now, user.debt);
        }
    }

    /// Takes in an executor's report, and returns whether a new plan is needed.
    pub fn hear(&mut self, context: &Context<'_>, executor: ExecutorId, heard: &Heard) -> bool {
        let now = context.now;
        let usage = heard.usage;
        let window = window(self.whole);
        let new = || User { meter: Meter::new(now, window, Share::default()), ..User::default() };
        let user = self.users.entry(UserId::Executor(executor)).or_insert_with(new);
        if heard.number < user.report {
            return false;
        }

        let before = user.may_use();
        user.debt = usage.debt;
        let mut spent = 0;
        let mut refused = 0;
        let mut returned = 0;
        if let Some(seq) = heard.seq {
            let confirmed = user.unconfirmed.partition_point(|(told, _)| *told <= seq);
            if let Some((_, share)) = user.unconfirmed.drain(..confirmed).next_back() {
                user.confirmed = share;
            }
            let totals = user.totals.get_or_insert_default();
            spent = raise(&mut totals.spent, usage.spent);
            refused = raise(&mut totals.refused, usage.refused);
            returned = raise(&mut totals.returned, usage.returned);
        }

        // An executor refuses what is above the burst by itself, once it has the catalog.
        let demand = if usage.demand.first <= self.whole.burst { usage.demand } else { Demand::default() };
        let saturated = !context.rejects() && user.is_saturated(now, window, spent);
        let was_guessing = user.meter.is_guessing(window);
        user.meter.record(now, window, sum([spent, refused]), demand);
        user.report = heard.number;
        user.demand = demand;
        user.short = demand.first > 0 || refused > 0 || saturated;
        if user.short {
            let run = user.shortage.filter(|(_, last)| now.since(*last) < window / 2);
            user.shortage = Some((run.map_or(now, |(first, _)| first), now));
        }

        let after = user.may_use();
        let short = user.short;
        self.account(now, before, after);
        self.bucket.add(now, returned);
        short || self.contended || (self.guessed && was_guessing) || after != context.holding(executor).share
    }

    /// The shares that fit what each wants now, in the order of `users`.
    fn fair_shares(&self, context: &Context<'_>) -> Vec<Share> {
        if self.is_overdrawn(context.now) {
            return vec![Share::default(); self.users.len()];
        }

        // Try wide margins first. If a user has been short for a whole window and would still gain little, the rate is
        // too small for wide margins, so use narrow ones.
        let shares = self.shares_with(context, Margin::Wide);
        let stays_short = |(user, share): (&User, &Share)| {
            user.short
                && user.shortage.is_some_and(|(first, last)| last.since(first) >= window(self.whole))
                && share.rate <= user.target.rate + user.target.rate / 5
        };
        if self.users.values().zip(&shares).any(stays_short) {
            self.shares_with(context, Margin::Narrow)
        } else {
            shares
        }
    }

    fn shares_with(&self, context: &Context<'_>, margin: Margin) -> Vec<Share> {
        let executors = context.state.executors().len().max(1) as u64;
        let want = |(id, user): (&UserId, &User)| {
            let share = match id {
                UserId::Executor(executor) if context.can_hear(*executor) => user.told(),
                UserId::Executor(_) => return None,
                UserId::Callers => user.target,
            };
            let want = user.meter.want(window(self.whole), margin)?;
            // A user that is short asks no faster than it is served, so its measured use understates what it wants.
            // Assume that it wants at least twice its present share.
            let probe = if user.short { (share.rate * 2).max(self.whole.rate / (4 * executors)) } else { 0 };
            Some(Share { rate: want.rate.max(probe), burst: want.burst.min(self.whole.burst) })
        };
        let wants: Vec<Option<Share>> = self.users.iter().map(want).collect();

        // Users without a want get no share.
        let mut shares = share_out(self.whole, &Vec::from_iter(wants.iter().flatten().copied()), executors).into_iter();
        let mut all = Vec::new();
        for want in &wants {
            let share = if want.is_some() { shares.next() } else { None };
            all.push(share.unwrap_or_default());
        }
        all
    }

    /// Whether `shares` are enough of an improvement to be worth writes and renewals.
    fn is_worth(&self, now: Tick, shares: &[Share]) -> bool {
        let pairs = || self.users.values().zip(shares);
        let central = shares.iter().all(|share| *share == Share::default());
        let unblocks = |(user, share): (&User, &Share)| {
            (central || user.target.burst < user.demand.first) && user.target != *share
        };
        let moved = pairs().filter(|(user, share)| user.target.rate.abs_diff(share.rate) > user.target.rate / 5);
        let gains = moved.clone().any(|(user, share)| user.short && share.rate > user.target.rate);
        // Estimates of small shares jitter by more than a fifth. They count only if they free a noticeable part.
        let freed = sum(moved.map(|(user, share)| user.target.rate.saturating_sub(share.rate)));
        pairs().any(unblocks)
            || (now.since(self.reshared_at) >= RESHARE_PAUSE && (gains || freed > self.whole.rate / 40))
    }

    /// Decides for the executors, and for the `callers` that wait.
    pub fn plan(
        &mut self,
        context: &Context<'_>,
        callers: Demand,
        hints: &mut BTreeSet<ExecutorId>,
        commands: &mut Vec<QuotaCommand>,
    ) -> Offer {
        self.hear_callers(context, callers);
        commands.extend(self.plan_shares(context, hints));
        commands.extend(self.save(context));
        self.serve_callers(context)
    }

    fn executors(&self) -> impl Iterator<Item = (&ExecutorId, &User)> {
        self.users.iter().filter_map(|(id, user)| if let UserId::Executor(id) = id { Some((id, user)) } else { None })
    }

    /// Recomputes the targets, if that is needed and worth it.
    fn update_targets(&mut self, context: &Context<'_>) {
        let now = context.now;
        self.contended = self.users.values().any(|user| user.short);
        let guessing = self.users.values().any(|user| user.meter.is_guessing(window(self.whole)));
        let measured = self.guessed && !guessing;
        if measured {
            self.guessed = false;
        }

        if self.contended || self.redefined || measured {
            let shares = self.fair_shares(context);
            let too_low = |(user, share): (&User, &Share)| share.rate > user.target.rate + user.target.rate / 5;
            let misjudged = measured && self.users.values().zip(&shares).any(too_low);
            let redefined = std::mem::take(&mut self.redefined);
            if redefined || misjudged || (self.contended && self.is_worth(now, &shares)) {
                for (user, share) in self.users.values_mut().zip(shares) {
                    user.target = share;
                }
                self.reshared_at = now;
                self.guessed = guessing;
            }
        }
    }

    /// Moves the stored shares towards the targets, as far as the rate is free. Returns the command that stores them.
    fn plan_shares(&mut self, context: &Context<'_>, hints: &mut BTreeSet<ExecutorId>) -> Option<QuotaCommand> {
        self.update_targets(context);

        // An executor keeps the greater of two shares: the one that it may be using, and the part of its target that is
        // already stored. The targets do not change until this write has ended, so no grant in the meantime exceeds
        // what the write stores.
        let kept = |executor: &ExecutorId, user: &User| {
            user.target.at_most(context.holding(*executor).share).at_least(user.may_use())
        };
        let mut free = self.executors().fold(self.whole, |free, (executor, user)| free.minus(kept(executor, user)));
        let settled = self.is_settled();

        let mut changes = Vec::new();
        for (executor, user) in self.executors() {
            let stored = context.holding(*executor).share;
            let kept = kept(executor, user);
            let more = user.target.minus(kept).at_most(free);
            free = free.minus(more);
            if kept.plus(more) != stored {
                changes.push((*executor, kept.plus(more)));
            }

            // An executor that has not reported lately may have stopped using its share, which only a report can show.
            let stale = self.contended && user.told().rate > 0 && context.now.since(user.meter.at) > window(self.whole);
            if user.next_share(stored) != user.told() || stale || (settled && user.pending_since.is_some()) {
                hints.insert(*executor);
            }
        }
        (!changes.is_empty()).then(|| QuotaCommand::SetShares(context.name.clone(), changes))
    }

    /// Whether everybody has its target and nothing more.
    fn is_settled(&self) -> bool {
        self.executors().all(|(_, user)| user.may_use() == user.next_share(user.target))
    }

    pub fn grant(&mut self, context: &Context<'_>, executor: ExecutorId, seq: GrantSeq) -> Allotment {
        let id = UserId::Executor(executor);
        let now = context.now;
        let user = self.users.entry(id).or_default();
        let before = user.may_use();
        let share = user.next_share(context.holding(executor).share);
        if share != user.told() {
            user.unconfirmed.push((seq, share));
        }

        let after = user.may_use();
        let mut allotment = Allotment { share, confirm: after != share, ..Allotment::default() };
        allotment.tokens = self.serve(now, id);

        // A raised share shrinks the leader's bucket. The tokens that no longer fit there go to this executor.
        let room = self.whole.minus(self.out.minus(before).plus(after)).burst;
        allotment.tokens += self.bucket.take(now, self.bucket.all_tokens(now).saturating_sub(room));
        self.account(now, before, after);
        self.answer_demand(context, id, &mut allotment);
        allotment
    }
}

/// Keeps the greater total and returns the increase.
fn raise(total: &mut u64, reported: u64) -> u64 {
    let increase = reported.saturating_sub(*total);
    *total += increase;
    increase
}
