//! The invariants, judged from what fences admit, what leaders tell and what they store.

use super::action::Action;
use super::cluster::Cluster;
use super::manager::SHARDS;
use super::network::Node;
use super::settings::{DEMOTION, LONGEST_RIDE, PLAIN};
use crate::mark::{Mark, Marks};
use crate::search::Explorable;
use crate::state::FenceImage;
use crate::truth::{Breach, Rule};
use leasehold_model::command::{Cause, Changes};
use leasehold_model::state::ShardState;
use leasehold_model::{ExecutorId, ShardEpoch, ShardId, ShardSet};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Hash, Default)]
pub struct Observer {
    /// By any leader, on any timeline.
    told: BTreeMap<(ShardId, ShardEpoch), ExecutorId>,
    pub marks: Marks,
    pub breach: Option<Breach>,
}

impl Cluster {
    fn violate(&mut self, rule: Rule, what: &str) {
        if self.observer.breach.is_none() {
            self.observer.breach = Some(Breach { rule, evidence: format!("{what}: {}", self.describe()) });
        }
    }

    /// The executor that has this life now.
    pub fn process_of(&self, id: ExecutorId) -> Option<usize> {
        self.processes.iter().position(|process| process.as_ref().is_some_and(|process| process.id() == id))
    }

    /// The fence of this executor, if its lease runs by its own clock.
    fn open_fence(&self, at: usize) -> Option<&FenceImage> {
        let fence = &self.processes[at].as_ref()?.fence;
        (self.network.clock(Node::Executor(at)) < fence.deadline).then_some(fence)
    }

    pub fn admitted(&self, at: usize) -> impl Iterator<Item = (ShardId, ShardEpoch)> {
        self.open_fence(at).into_iter().flat_map(|fence| &fence.epochs).map(|(shard, epoch)| (*shard, *epoch))
    }

    /// After every message. A store that has lost commits cannot say who may admit a shard.
    pub fn check_admission(&mut self) {
        let holder = |shard| self.process_of(self.managers[0].stored().shard(shard)?.state.executor()?);
        let has_foreign_shard = |at| self.admitted(at).any(|(shard, _)| holder(shard) != Some(at));
        if self.store.failovers == 0 && (0..2).any(has_foreign_shard) {
            self.violate(Rule::S5, "an executor admits a shard that the store has taken from it");
        }
        if self.admitted(0).any(|(shard, _)| self.admitted(1).any(|(other, _)| other == shard)) {
            self.violate(Rule::S1, "both executors admit one shard");
        }
    }

    pub fn check_told(&mut self, to: ExecutorId, set: &ShardSet) {
        if let Some((shard, epoch)) = set.shards.iter().find(|it| *self.observer.told.entry(*it).or_insert(to) != to) {
            self.violate(Rule::S2, &format!("shard {shard} at epoch {epoch} is told to a second executor"));
        }
    }

    pub fn check_write(&mut self, side: usize, changes: &Changes) {
        let mut removed = changes.removed.iter().filter_map(|id| self.process_of(*id));
        if let Some(at) = removed.find(|at| self.open_fence(*at).is_some()) {
            self.violate(Rule::S5, &format!("executor {at} is removed while it counts on its lease"));
        }
        for change in &changes.moves {
            let marks = [
                (Mark::Reaped, change.cause == Cause::Reaped),
                (Mark::LetGo, change.cause == Cause::Released),
                (Mark::MoveLost, change.cause == Cause::Assign && side > 0),
            ];
            marks.into_iter().filter(|(_, reached)| *reached).for_each(|(mark, _)| self.observer.marks.add(mark));
        }
    }

    pub fn observe_extension(&mut self, id: ExecutorId) {
        let state = self.managers[0].stored();
        let releases = |state| matches!(state, ShardState::Releasing { from, .. } if from == id);
        let marks = [
            (Mark::Extended, true),
            (Mark::ExtendedInHandOver, state.shards().any(|(_, row)| releases(row.state))),
            (Mark::ExtendedInChange, state.witnessed_lease(id).is_some_and(|lease| lease.terms.len() > 1)),
        ];
        if self.store.failovers == 0 && state.executor(id).is_none() {
            self.violate(Rule::S5, "the lease of a removed executor is extended");
        }
        marks.into_iter().filter(|(_, reached)| *reached).for_each(|(mark, _)| self.observer.marks.add(mark));
    }

    fn require_service(&mut self, rule: Rule, when: &str) {
        if self.admitted(0).chain(self.admitted(1)).count() < SHARDS as usize {
            self.violate(rule, &format!("a shard is not served {when}"));
        }
    }

    /// Ends every fault. Then a store outage must cost nothing, and a vanished executor only a short lease.
    pub fn heal(&mut self) {
        self.take(Action::Mend);
        self.take(Action::ResumeStore { stored: true });
        for at in 0..self.processes.len() {
            if self.processes[at].is_none() {
                self.take(Action::Start { at, witnessed: true });
            }
        }
        if self.store.has_swapped {
            self.wait(DEMOTION + PLAIN);
            self.take(Action::AcceptTimeline);
        }
        self.wait(DEMOTION + PLAIN);
        (0..self.processes.len()).for_each(|at| self.set_draining(at, |_| false));
        // A new leader may have taken a whole ride as granted.
        self.wait(LONGEST_RIDE);
        self.require_service(Rule::L1, "after the last fault");
        let all_ask = self.processes.iter().flatten().all(|process| process.witnessed);
        let Some((lease, ride_through)) = self.managers[0].config.lengths().filter(|_| all_ask) else { return };
        self.take(Action::StallStore);
        self.wait(ride_through - 2 * lease);
        self.require_service(Rule::L2, "while only the store is away");
        self.take(Action::ResumeStore { stored: true });
        for _ in 0..2 * lease {
            self.wait(1);
            self.require_service(Rule::L2, "after the store is back");
        }
        self.take(Action::Kill(0));
        self.wait(lease + 2);
        self.require_service(Rule::L1, "a short lease after its owner vanished");
        self.observer.marks.add(Mark::Healed);
    }
}
