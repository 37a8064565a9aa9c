//! The invariants of quotas, judged from the work that was admitted and from the stored rows.
//!
//! Q1 has two halves: what is used or could be used is counted in the store, and no write raises that count above the limit.

use super::cluster::{Cluster, LEASE, MIDNIGHT, NAME};
use super::executor::Process;
use crate::mark::Mark;
use crate::truth::{Breach, Rule};
use leasehold_model::ExecutorId;
use leasehold_model::quota::{Kind, Limit};
use leasehold_model::state::ClusterState;
use std::collections::BTreeMap;

/// The period in which a reservation was admitted, and the life that admitted it.
pub type Spender = (u64, ExecutorId);

/// Slots, capacity or burst, and a rate. Each is limited by itself.
type Amounts = [u64; 2];

fn total(parts: impl IntoIterator<Item = Amounts>) -> Amounts {
    parts.into_iter().fold([0, 0], |sum, part| [sum[0] + part[0], sum[1] + part[1]])
}

/// What the store counts against the limit.
fn counted(state: &ClusterState) -> Amounts {
    let rows =
        state.quotas().holdings(&NAME).map(|(_, row)| [row.granted - row.returned + row.share.burst, row.share.rate]);
    total(rows.chain(state.quotas().resource(&NAME).map(|resource| [resource.closed(), 0])))
}

#[derive(Debug, Clone, Hash)]
pub struct Observer {
    /// What was admitted and not cancelled.
    admitted: BTreeMap<Spender, u64>,
    /// What one token bucket for the whole cluster would hold.
    tokens: u64,
}

impl Observer {
    pub const fn new(limit: Limit) -> Self {
        Self { admitted: BTreeMap::new(), tokens: limit.most_at_once() }
    }

    /// Tokens in a delayed message are in no bucket, so what fills within one lease may be used on top of the burst.
    pub fn tick(&mut self, limit: Limit) {
        if let Limit::Rate { rate, burst } = limit {
            self.tokens = (self.tokens + rate.amount).min(burst + rate.amount * u64::from(LEASE));
        }
    }

    pub fn cancel(&mut self, spender: Spender, amount: u64) {
        *self.admitted.entry(spender).or_default() -= amount;
    }
}

impl Cluster {
    pub fn violate(&mut self, rule: Rule, evidence: String) {
        self.breach.get_or_insert(Breach { rule, evidence });
    }

    pub fn observe_admission(&mut self, at: usize, amount: u64) -> Spender {
        let process = self.processes[at].as_ref().expect("it has reserved");
        let period = u64::from(self.full.limit.renews().is_some() && self.ticks >= MIDNIGHT);
        let spender = (period, process.holder.life().executor);
        if process.lease_end <= self.now() {
            self.violate(Rule::Q3, format!("process {at} admits {amount} without a lease"));
        }
        if period != self.resource().period {
            self.violate(Rule::Q1, format!("process {at} admits {amount} from the budget of another day"));
        }
        *self.observer.admitted.entry(spender).or_default() += amount;
        if self.full.limit.kind() == Kind::Rate {
            match self.observer.tokens.checked_sub(amount) {
                Some(left) => self.observer.tokens = left,
                None => self.violate(Rule::Q1, format!("process {at} admits {amount} above the rate and its burst")),
            }
        }
        spender
    }

    /// The capacity that `lives` have spent or reserved in the stored period.
    fn spent(&self, lives: impl Fn(ExecutorId) -> bool) -> u64 {
        let counts = |(period, life): Spender| {
            self.full.limit.kind() == Kind::Capacity && period == self.resource().period && lives(life)
        };
        self.observer.admitted.iter().filter(|(spender, _)| counts(**spender)).map(|(_, amount)| amount).sum()
    }

    /// What a process could reserve without asking, and the slots that its work holds.
    fn held(&self, process: &Process) -> Amounts {
        let (now, Some(account)) = (self.now(), process.account()) else { return [0, 0] };
        match account.kind() {
            Kind::Rate if now < process.lease_end => [account.share().burst, account.share().rate],
            Kind::Rate | Kind::Capacity => [account.available(now), 0],
            Kind::Concurrency => {
                [account.available(now) + process.open.iter().map(|(ticket, _)| ticket.amount).sum::<u64>(), 0]
            }
        }
    }

    fn held_by_each(&self) -> [Amounts; 2] {
        self.processes.each_ref().map(|process| process.as_ref().map_or([0, 0], |process| self.held(process)))
    }

    pub fn summary(&self) -> String {
        let (held, spent, stored) = (self.held_by_each(), self.spent(|_| true), counted(self.manager.stored()));
        format!(
            "tick {}, [amount, rate] held {held:?}, spent {spent}, stored {stored:?}, limit {}",
            self.ticks,
            self.resource().limit()
        )
    }

    /// After every message.
    pub fn check(&mut self) {
        let held = self.held_by_each();
        let is_over = |process: &&Process| process.lease_end.plus(self.full.limit.linger()) <= self.now();
        if self.processes.iter().flatten().filter(is_over).any(|process| self.held(process) != [0, 0]) {
            self.violate(Rule::Q3, self.summary());
        }
        let (used, stored) = (total([held[0], held[1], [self.spent(|_| true), 0]]), counted(self.manager.stored()));
        if used[0] > stored[0] || used[1] > stored[1] {
            self.violate(Rule::Q1, format!("more can be used than the store counts: {}", self.summary()));
        }
        let resource = self.resource();
        let marks = [
            (Mark::QuotaShared, held.iter().all(|held| held[0] > 0)),
            (Mark::QuotaUsedUp, used[0] == self.full.limit.most_at_once() || self.observer.tokens == 0),
            (Mark::Deficit, stored[0] > resource.limit()),
            (Mark::WrittenOff, resource.written_off > 0),
            (Mark::Lingered, !resource.lingering.is_empty()),
            (Mark::NextPeriod, resource.period > 0 && used[0] > 0),
        ];
        marks.into_iter().filter(|(_, reached)| *reached).for_each(|(mark, _)| self.marks.add(mark));
    }

    /// After every write.
    pub fn check_write(&mut self, before: &ClusterState) {
        let Some(old) = before.quotas().resource(&NAME) else { return };
        let (state, new) = (self.manager.stored(), self.resource());
        let (was, is) = (counted(before), counted(state));
        // One write may grant under the old limit and then lower it.
        let limit = [old.limit().max(new.limit()), old.whole_rate().rate.max(new.whole_rate().rate)];
        let above = (0..2).find(|at| is[*at] > was[*at].max(limit[*at]));
        let forgot = old.period == new.period && new.spent + new.written_off < old.spent + old.written_off;
        let is_gone = |life| state.executor(life).is_none();
        let faults = [
            (Rule::Q7, above.is_some_and(|at| was[at] > limit[at]), "more was granted during a deficit"),
            (Rule::Q1, above.is_some(), "more was granted than the limit"),
            (Rule::Q7, forgot, "what former executors spent was forgotten"),
            (Rule::Q4, state.quotas().holdings(&NAME).any(|(life, _)| is_gone(life)), "a removed executor holds some"),
            (Rule::Q4, self.spent(is_gone) > new.closed(), "what a removed executor spent came back"),
            (Rule::Q4, new.spent > self.spent(|_| true), "what nobody spent did not come back"),
        ];
        if let Some((rule, _, what)) = faults.into_iter().find(|(_, found, _)| *found) {
            self.violate(rule, format!("{what}: {}", self.summary()));
        }
    }
}
