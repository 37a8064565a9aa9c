//! Q1 and Q3, judged from what work really used.

use super::{Invariant, View};
use crate::clock::DRIFT_PPM;
use crate::quotas::{BUDGET, BURST, PER_SECOND, SLOTS, Use, name};
use crate::world::{Event, LEASE, World};
use leasehold_model::quota::{Kind, Ledger};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Q1: use stays within the greatest limit, and within what the store counts, which covers lowered limits.
pub struct WithinLimits {
    world: Arc<World>,
    /// By process.
    slots: BTreeMap<usize, u64>,
    /// Since the last restore, which forgets spending.
    spent: u64,
    /// When the rate has paid for all tokens so far.
    paid_at: Duration,
}

impl WithinLimits {
    pub const fn new(world: Arc<World>) -> Self {
        Self { world, slots: BTreeMap::new(), spent: 0, paid_at: Duration::ZERO }
    }

    fn take_tokens(&mut self, at: Duration, tokens: u64) -> Result<(), String> {
        // By the fastest clock.
        let time_for = |tokens| Duration::from_micros(tokens * (1_000_000 - DRIFT_PPM.unsigned_abs()) / PER_SECOND);
        self.paid_at = self.paid_at.max(at) + time_for(tokens);
        // Tokens in a message are in no bucket, for as long as a call may take.
        let excess = (self.paid_at - at).saturating_sub(time_for(BURST) + LEASE / 6);
        if excess.is_zero() {
            Ok(())
        } else {
            Err(format!("tokens were used {excess:?} ahead of the rate and its burst"))
        }
    }

    fn note_coverage(&self, ledger: &Ledger) {
        let seen = [
            ("quota: rate shared out", ledger.holdings(&name(Kind::Rate)).count() > 1),
            ("quota: capacity written off", ledger.resources().any(|(_, row)| row.written_off > 0)),
            ("quota: deficit", ledger.resources().any(|(name, row)| ledger.out(name) > row.limit())),
        ];
        seen.into_iter().filter(|(_, seen)| *seen).for_each(|(what, _)| self.world.reach(what));
    }
}

impl Invariant for WithinLimits {
    fn id(&self) -> &'static str {
        "Q1"
    }

    fn hear(&mut self, at: Duration, event: &Event, view: &View) -> Result<(), String> {
        match event {
            Event::Quota(Use::Slots { process, slots }) => drop(self.slots.insert(*process, *slots)),
            Event::Quota(Use::Capacity(used)) if !view.two_worlds => self.spent += used,
            Event::Quota(Use::Tokens(tokens)) if !view.two_worlds => return self.take_tokens(at, *tokens),
            Event::Restored { .. } => self.spent = 0,
            Event::Committed { state } => self.note_coverage(state.quotas()),
            _ => {}
        }
        Ok(())
    }

    fn look(&mut self, view: &View) -> Result<(), String> {
        let Some(state) = view.state.as_ref().filter(|_| !view.two_worlds) else { return Ok(()) };
        // A frozen process cannot stop its work. Q3 checks that such work takes no further step.
        self.slots.retain(|process, _| view.processes[*process].has_lease());
        let slots = self.slots.values().sum();
        if slots == SLOTS {
            self.world.reach("quota: every slot in use");
        }
        for (kind, used, limit) in [(Kind::Concurrency, slots, SLOTS), (Kind::Capacity, self.spent, BUDGET)] {
            let counted = || state.quotas().out(&name(kind));
            if used > 0 && used > limit.min(counted()) {
                return Err(format!("{used} of a {kind} of {limit} are used, and the store counts {}", counted()));
            }
        }
        Ok(())
    }
}

/// Q3: work that holds slots takes no step after its lease has ended.
pub struct StopsWithTheLease;

impl Invariant for StopsWithTheLease {
    fn id(&self) -> &'static str {
        "Q3"
    }

    fn hear(&mut self, _: Duration, event: &Event, view: &View) -> Result<(), String> {
        match event {
            Event::Quota(Use::Step { process, has_lease: false }) => {
                Err(format!("work on {} uses slots without a lease", view.processes[*process].host))
            }
            _ => Ok(()),
        }
    }
}
