//! Decides which executor gets slots or capacity next, and which gives some back.
//!
//! Executors are served in the order in which they began to wait. While one of them cannot be served, all executors
//! return their idle units, so that enough units collect at the leader.
//!
//! Slots that are in use are taken back only for a waiting executor in one of three cases: it is below its fair part,
//! it holds too few slots for its first reservation, or its line has stalled. So executors that have their fair parts
//! can keep working without calls to the leader.

use super::Context;
use super::sharing::fair_level;
use crate::quota::{Demand, sum};

/// What a plan means for one executor.
#[derive(Debug, Clone, Copy, Hash, Default, PartialEq, Eq)]
pub(super) struct Decision {
    /// To be granted.
    pub more: u64,
    /// The most that it may keep, idle or in use.
    pub keep: Option<u64>,
    pub return_idle: bool,
    /// Its first reservation cannot be served, though the others have returned what is idle.
    pub exhausted: bool,
}

/// One executor, or all callers together, as a plan sees them.
#[derive(Default)]
pub(super) struct Contender {
    /// What counts against the limit.
    pub out: u64,
    /// Idle or in use.
    pub held: u64,
    pub in_use: u64,
    /// What is idle and stays with it.
    pub idle: u64,
    pub demand: Demand,
    /// Its place in line, if it waits.
    pub ticket: Option<u64>,
    pub stalled: bool,
    /// It may have idle units, and is expected to answer a recall.
    pub may_return: bool,
    /// How much it is likely to need beyond its demand.
    pub ahead: u64,
    pub decision: Decision,
}

impl Contender {
    /// What it lacks to serve `amount`.
    fn lacks(&self, amount: u64) -> u64 {
        amount.saturating_sub(sum([self.idle, self.decision.more]))
    }

    /// Whether the slots that it holds will not serve its first reservation soon.
    const fn starves(&self) -> bool {
        self.held < self.demand.first || self.stalled
    }
}

/// One plan.
pub(super) struct Round {
    pub contenders: Vec<Contender>,
    pub free: u64,
    /// Those that wait, in order, as indexes into `contenders`.
    line: Vec<usize>,
    /// The limit, minus the part that former executors and ended reservations still take up.
    room: u64,
    /// Whether nothing more is going to be returned.
    settled: bool,
}

impl Round {
    pub fn decide(context: &Context<'_>, contenders: Vec<Contender>) -> Self {
        let limit = context.resource.limit();
        let closed = context.resource.closed();
        let out = sum(contenders.iter().map(|it| it.out).chain([closed]));
        let mut line: Vec<usize> = (0..contenders.len()).filter(|at| contenders[*at].ticket.is_some()).collect();
        line.sort_by_key(|at| contenders[*at].ticket);

        let free = context.resource.free(out);
        let room = limit.saturating_sub(closed);
        // If only one contender waits, and it already holds all units, no other contender has anything to return.
        let alone = matches!(line[..], [only] if free == 0 && contenders[only].held == sum(contenders.iter().map(|it| it.held)));
        let settled = alone || contenders.iter().all(|it| !it.may_return);
        let mut round = Self { contenders, free, line, room, settled };

        let may_serve_rest =
            if context.has_slots() && !context.rejects() { round.take_turns() } else { round.serve_first() };
        if may_serve_rest {
            round.serve_rest();
        }

        let mut contended = false;
        for at in &round.line {
            let contender = &mut round.contenders[*at];
            let lacks_first = contender.lacks(contender.demand.first) > 0;
            contender.decision.exhausted = settled && lacks_first;
            contended |= lacks_first;
        }

        if !contended {
            round.grant_ahead(context.state.executors().len() as u64);
        }

        for contender in &mut round.contenders {
            contender.decision.return_idle = contended && !alone;
            // If more is out than the limit allows, every contender must return its units as soon as they are idle.
            if out > limit {
                contender.decision.keep = Some(0);
            }
        }
        round
    }

    /// Grants what a contender lacks for `amount`, if that much is free.
    fn serve(&mut self, at: usize, amount: u64) -> bool {
        let more = self.contenders[at].lacks(amount);
        let fits = more <= self.free;
        if fits {
            self.contenders[at].decision.more += more;
            self.free -= more;
        }
        fits
    }

    /// Serves one reservation of each executor. Returns `false` if what is free is being saved for one of them.
    fn serve_first(&mut self) -> bool {
        for at in self.line.clone() {
            let Demand { first, smallest, .. } = self.contenders[at].demand;
            let is_served = self.serve(at, first);
            if !is_served {
                if !self.settled {
                    return false;
                }
                self.serve(at, smallest);
            }
        }
        true
    }

    /// Like [`Round::serve_first`], for slots in wait mode. Slots come back, so a large reservation is not overtaken.
    fn take_turns(&mut self) -> bool {
        let fair = fair_level(self.room, self.contenders.iter().map(|it| sum([it.in_use, it.demand.total])));

        // First serve those that starve or stay within their fair part. If too little is free, the others must give up
        // slots.
        for at in self.line.clone() {
            let contender = &self.contenders[at];
            let first = contender.demand.first;
            let starves = contender.starves();
            let entitled = first <= self.room && (starves || sum([contender.in_use, first]) <= fair);
            if !entitled {
                continue;
            }

            let is_served = self.serve(at, first);
            if !is_served {
                let missing = self.contenders[at].lacks(first) - self.free;
                for (_, other) in self.contenders.iter_mut().enumerate().filter(|(other, _)| *other != at) {
                    // The leader cannot know which executor's work ends first, so it asks each of them for all the
                    // missing slots.
                    let held = sum([other.held, other.decision.more]);
                    let keep = if starves { held.saturating_sub(missing).min(fair) } else { fair };
                    other.decision.keep = (keep < held).then_some(keep);
                }
                return false;
            }
        }

        // Then fill everybody up to the fair part, and give what is left to those that still wait.
        for at in self.line.clone() {
            let in_use = self.contenders[at].in_use;
            self.serve_up_to(at, fair.saturating_sub(in_use));
        }
        for at in self.line.clone() {
            let Demand { first, smallest, .. } = self.contenders[at].demand;
            self.serve(at, if first <= self.room { first } else { smallest });
        }
        true
    }

    /// Serves as many whole reservations as are free and fit into `most`, assuming that each is as large as the first.
    fn serve_up_to(&mut self, at: usize, most: u64) {
        let contender = &self.contenders[at];
        let most = most.min(sum([contender.idle, contender.decision.more, self.free]));
        let Demand { total, first, .. } = contender.demand;
        self.serve(at, if total <= most { total } else { most - most % first.max(1) });
    }

    /// Divides what is still free among the reservations behind the first ones.
    fn serve_rest(&mut self) {
        let rest = self.line.iter().map(|at| &self.contenders[*at]).map(|it| it.lacks(it.demand.total));
        let level = fair_level(self.free, rest);
        for at in self.line.clone() {
            let contender = &self.contenders[at];
            self.serve_up_to(at, sum([contender.idle, contender.decision.more, level]));
        }
    }

    /// Grants more than was asked for, to save later calls and writes. The extra is small, because a crash would write
    /// it off.
    fn grant_ahead(&mut self, executors: u64) {
        for contender in self.contenders.iter_mut().filter(|it| it.decision.more > 0 && it.lacks(it.demand.total) == 0)
        {
            let ahead = contender.ahead.min(self.free / (2 * executors.max(1)));
            contender.decision.more += ahead;
            self.free -= ahead;
        }
    }
}
