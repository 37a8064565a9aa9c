//! The pool of slots or of a capacity. It remembers what each executor has reported and was told, and [`super::turns`]
//! decides who is served.
//!
//! Executors keep idle units, so that most reservations need no call to the leader. When somebody lacks units, the
//! leader *recalls* the idle ones. It refuses a reservation only once the others have confirmed the recall, or stayed
//! silent.

use super::callers::Offer;
use super::turns::{Contender, Decision, Round};
use super::{Context, Heard};
use crate::ids::{ExecutorId, GrantSeq};
use crate::quota::{Allotment, Demand, HolderStatus, HoldingUpdate, QuotaCommand, Shortage, Supply, Usage, sum};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Reports say only how long the first reservation in line has waited. If two reports give arrival times that are this
/// close, assume that they mean the same reservation.
const SAME_ARRIVAL: Duration = Duration::from_millis(100);
/// An executor may be granted capacity in advance, but at most the whole capacity divided by this. The amount is kept
/// small because it is written off if the executor crashes.
const AHEAD_DIVISOR: u64 = 20;

/// How far the request to return idle units has got.
#[derive(Debug, Clone, Copy, Hash, Default, PartialEq, Eq)]
enum Recall {
    #[default]
    Off,
    /// This grant, and every later one, has asked the executor to return its idle units.
    Told(GrantSeq),
    /// The executor has nothing idle, or is reporting its return.
    Confirmed,
}

/// What the pool knows of one executor.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct User {
    /// The number of its last report.
    report: u64,
    usage: Usage,
    /// Its place in line, while it waits.
    ticket: Option<u64>,
    /// When its first reservation began to wait.
    arrived: Tick,
    /// When the executor's own line of waiting reservations last advanced.
    moved: Tick,
    /// Its own line has stood still for a quarter of a lease.
    stalled: bool,
    /// The last increase that it was told of, and when.
    last_increase: (u64, Tick),
    recall: Recall,
    /// Since when the leader has waited for it to confirm the recall.
    recalled_at: Option<Tick>,
    decision: Decision,
    /// Its last increase is meant for its smallest reservation, because too little is left for the first.
    for_smallest: bool,
    told: Allotment,
}

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct CountedPool {
    pub users: BTreeMap<ExecutorId, User>,
    /// The places in line that users have.
    tickets: BTreeSet<u64>,
    /// What the last plan left over.
    free: u64,
    /// What was neither spent nor written off at the last plan.
    unspent: u64,
    /// The callers' place in line, and when they got it.
    callers_ticket: Option<(u64, Tick)>,
    /// The end of the calendar period in which the last plan was made, in Unix milliseconds.
    calendar_end: Option<i64>,
}

impl User {
    fn set_ticket(&mut self, ticket: Option<u64>, all: &mut BTreeSet<u64>) {
        if let Some(before) = std::mem::replace(&mut self.ticket, ticket) {
            all.remove(&before);
        }
        all.extend(ticket);
    }

    fn contender(&self, context: &Context<'_>, executor: ExecutorId) -> Contender {
        let row = context.holding(executor).with_totals(&self.usage);
        let usage = row.own(&self.usage);
        let held = row.unspent();
        let can_hear = context.can_hear(executor);
        // A demand is out of date once more has been granted.
        let waits = can_hear && row.granted == usage.granted;
        let silent = self.recalled_at.is_some_and(|since| context.now.since(since) >= context.patience());

        // Decide how much to grant in advance. For slots, that is as many as are in use. For a capacity, it is twice
        // the last increase if that was recent, and otherwise half of it.
        let (last, at) = self.last_increase;
        let recent = if context.now.since(at) < context.lease / 3 { last.saturating_mul(2) } else { last / 2 };
        let most = context.resource.limit().div_ceil(AHEAD_DIVISOR);
        let ahead = if context.has_slots() { usage.in_use } else { recent.max(usage.demand.total).min(most) };
        let keeps_idle = self.recall == Recall::Off;

        Contender {
            out: row.out(),
            held,
            in_use: usage.in_use.min(held),
            idle: if keeps_idle { held.saturating_sub(usage.in_use) } else { 0 },
            demand: usage.demand,
            ticket: if waits { self.ticket } else { None },
            stalled: self.stalled,
            may_return: held > 0 && can_hear && self.recall != Recall::Confirmed && !silent,
            ahead: if keeps_idle { ahead } else { 0 },
            decision: Decision::default(),
        }
    }

    /// Whether the executor should be asked to renew now, because its next grant has news that it or another executor
    /// waits for.
    fn has_news(&self, context: &Context<'_>, executor: ExecutorId, held: u64) -> bool {
        let row = context.holding(executor);
        let Decision { more, keep, return_idle, exhausted } = self.decision;
        let heard = row.own(&self.usage).granted;
        let gains = row.granted > heard && (row.number, row.granted) != (self.told.number, self.told.granted);
        let gives = keep.is_some_and(|keep| keep < held.min(self.told.keep.unwrap_or(u64::MAX)));
        let recalled = return_idle && held > 0 && self.recall == Recall::Off;
        let period_over = self.told.number != 0 && self.told.number != row.number;
        gains || gives || recalled || period_over || (exhausted && more == 0 && context.rejects())
    }

    pub fn describe(&self, context: &Context<'_>, status: &mut HolderStatus) {
        let row = context.holding(status.executor).with_totals(&self.usage);
        let usage = row.own(&self.usage);
        // What was granted since the report has gone to the reservations that waited.
        let served = (row.granted - usage.granted).min(usage.demand.total);
        status.held = row.unspent();
        status.spent = row.spent;
        status.in_use = sum([usage.in_use, served]).min(status.held);
        status.waiting = usage.demand.total - served;
        if status.waiting > 0 {
            status.waited_ms = crate::leader::millis(context.now.since(self.arrived));
        }
    }
}

impl CountedPool {
    pub fn new(context: &Context<'_>) -> Self {
        let holdings = context.state.quotas().holdings(context.name);
        Self { users: holdings.map(|(executor, _)| (executor, User::default())).collect(), ..Self::default() }
    }

    /// Whether a new period is due. Normally that is when the stored period has ended.
    ///
    /// A clock that was far ahead may have stored an end in the distant future. Then a new period is also due whenever
    /// this leader's clock passes from one period into the next. A clock that jumps back and then forward again begins
    /// no new period.
    pub fn period_is_over(&mut self, context: &Context<'_>) -> bool {
        let renews = context.resource.definition.limit.renews();
        let stored = context.resource.period_ends_ms;
        let end = context.calendar_end();

        let passed_on =
            renews.zip(self.calendar_end).is_some_and(|(renews, last)| Some(renews.period_end(last)) == end);
        let over = context.period_left() == Some(Duration::ZERO) || (passed_on && stored > end);
        if !over {
            self.calendar_end = end;
        }
        over
    }

    fn last_in_line(&self) -> u64 {
        let last = self.tickets.last().copied();
        last.max(self.callers_ticket.map(|(ticket, _)| ticket)).map_or(0, |last| last + 1)
    }

    /// All callers as one contender. They keep their place in line for as long as the same caller is the first to wait.
    fn callers(&mut self, context: &Context<'_>, demand: Demand) -> Contender {
        let now = context.now;
        let reserved = context.reserved();
        let arrived = now.minus(Duration::from_millis(demand.waited_ms));
        if demand.first > 0 && self.callers_ticket.is_none_or(|(_, since)| arrived > since.plus(SAME_ARRIVAL)) {
            self.callers_ticket = Some((self.last_in_line(), now));
        }
        let ticket = if demand.first > 0 { self.callers_ticket } else { None };
        Contender {
            out: reserved,
            held: reserved,
            in_use: reserved,
            demand,
            ticket: ticket.map(|(ticket, _)| ticket),
            stalled: ticket.is_some_and(|(_, since)| now.since(since) >= context.lease / 4),
            ..Contender::default()
        }
    }

    fn shortage(&self, context: &Context<'_>, available: u64) -> Shortage {
        Shortage { available, returnable: self.unspent.saturating_sub(available), refill: context.period_left() }
    }

    pub fn remove(&mut self, executor: ExecutorId) {
        if let Some(mut user) = self.users.remove(&executor) {
            user.set_ticket(None, &mut self.tickets);
        }
    }

    pub fn totals(&self, executor: ExecutorId) -> Option<HoldingUpdate> {
        self.users.get(&executor).map(|user| HoldingUpdate { executor, usage: user.usage, more: 0 })
    }

    /// Takes in an executor's report, and returns whether a new plan is needed. A report that only shows more use needs
    /// none.
    pub fn hear(&mut self, context: &Context<'_>, executor: ExecutorId, heard: &Heard) -> bool {
        let now = context.now;
        let demand = heard.usage.demand;
        let next_ticket = (demand.first > 0).then(|| self.last_in_line());
        let user = self.users.entry(executor).or_default();
        if heard.number < user.report {
            return false;
        }

        let before = std::mem::replace(&mut user.usage, heard.usage);
        user.report = heard.number;
        if matches!(user.recall, Recall::Told(seq) if heard.seq >= Some(seq)) {
            user.recall = Recall::Confirmed;
            user.recalled_at = None;
        }

        // An executor goes to the end of the line when it begins to wait, and again after each increase.
        let joins = user.ticket.is_none() || before.granted != heard.usage.granted;
        if joins || next_ticket.is_none() {
            user.set_ticket(next_ticket, &mut self.tickets);
        }

        if demand.first > 0 {
            let arrived = now.minus(Duration::from_millis(demand.waited_ms));
            if joins || demand.total < before.demand.total || arrived > user.arrived.plus(SAME_ARRIVAL) {
                user.arrived = arrived;
                user.moved = now;
            }
            user.stalled = now.since(user.moved) >= context.lease / 4;
        }
        if (demand.first, demand.smallest) != (before.demand.first, before.demand.smallest) {
            user.decision.exhausted = false;
        }

        let row = context.holding(executor);
        let merged = row.with_totals(&heard.usage);
        let contended = demand.first > 0 || before.demand.first > 0 || user.decision != Decision::default();
        contended || (merged.granted, merged.returned) != (row.granted, row.returned)
    }

    /// Decides for the executors, and for the `callers` that wait.
    pub fn plan(
        &mut self,
        context: &Context<'_>,
        callers: Demand,
        hints: &mut BTreeSet<ExecutorId>,
        commands: &mut Vec<QuotaCommand>,
    ) -> Offer {
        let callers = self.callers(context, callers);
        let executors = self.users.iter().map(|(executor, user)| user.contender(context, *executor));
        let Round { mut contenders, free, .. } = Round::decide(context, executors.chain([callers]).collect());
        let spent = sum(contenders.iter().map(|it| it.out - it.held).chain([context.resource.closed()]));
        self.free = free;
        self.unspent = context.resource.limit().saturating_sub(spent);

        let Decision { more: amount, exhausted, .. } = contenders.pop().expect("the callers are last").decision;
        if amount > 0 {
            self.callers_ticket = None;
        }
        let shortage = exhausted.then(|| self.shortage(context, free));
        let offer = Offer { amount, shortage, ask_again: context.ask_again() };

        let mut updates = Vec::new();
        for ((&executor, user), Contender { held, decision, .. }) in self.users.iter_mut().zip(contenders) {
            let row = context.holding(executor);
            user.decision = decision;
            if decision.more > 0 {
                user.for_smallest = decision.exhausted;
            }
            if decision.return_idle && held > 0 && user.recall != Recall::Confirmed {
                user.recalled_at.get_or_insert(context.now);
            }
            let merged = row.with_totals(&user.usage);
            if decision.more > 0 || (merged.granted, merged.returned) != (row.granted, row.returned) {
                updates.push(HoldingUpdate { executor, usage: user.usage, more: decision.more });
            }
            if user.has_news(context, executor, held) {
                hints.insert(executor);
            }
        }
        if !updates.is_empty() {
            commands.push(QuotaCommand::Allot(context.name.clone(), updates));
        }
        offer
    }

    /// Builds the allotment for a grant to `executor`. Also returns whether a new plan is needed, because the executor
    /// was refused and has left the line.
    pub fn grant(&mut self, context: &Context<'_>, executor: ExecutorId, seq: GrantSeq) -> (Allotment, bool) {
        let user = self.users.entry(executor).or_default();
        let row = context.holding(executor);
        let Decision { more, keep, return_idle, exhausted } = user.decision;
        let increase = row.granted.saturating_sub(row.own(&user.usage).granted);
        if increase > 0 {
            user.last_increase = (increase, context.now);
        }

        if !return_idle {
            user.recall = Recall::Off;
            user.recalled_at = None;
        } else if user.recall == Recall::Off {
            let holds = row.with_totals(&user.usage).unspent() > 0 || more > 0;
            user.recall = if holds { Recall::Told(seq) } else { Recall::Confirmed };
        }

        let period_left = context.period_left();
        let demand = user.usage.demand;
        let own = row.with_totals(&user.usage).unspent().saturating_sub(row.own(&user.usage).in_use);
        let available = sum([self.free, own]);
        let overtakes = increase > 0 && user.for_smallest;
        let refused = (exhausted && more == 0 && increase == 0) || overtakes;
        let supply = if demand.first == 0 || (increase > 0 && !overtakes) {
            Supply::Open
        } else if refused && period_left != Some(Duration::ZERO) {
            Supply::Exhausted { available, retry_after: period_left }
        } else {
            Supply::Pending { ask_again: context.ask_again() }
        };

        let refused = matches!(supply, Supply::Exhausted { .. });
        user.told = Allotment {
            number: row.number,
            granted: row.granted,
            keep,
            return_idle,
            period_left,
            confirm: matches!(user.recall, Recall::Told(_)) || overtakes,
            supply,
            used: if refused { context.used(available) } else { 0 },
            returnable: if refused && !context.has_slots() { self.unspent.saturating_sub(available) } else { 0 },
            ..Allotment::default()
        };

        let leaves_line = refused && context.rejects();
        if leaves_line {
            user.usage.demand = Demand::default();
            user.decision.exhausted = false;
            user.set_ticket(None, &mut self.tickets);
        }
        (user.told, leaves_line)
    }
}
