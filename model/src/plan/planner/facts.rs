//! What the leader tells the planner between plans: commits, and the progress of hosts.

use super::{Departure, Input, Planner};
use crate::command::{Cause, Changes, Move};
use crate::health::{Health, Objection};
use crate::ids::{ExecutorId, Revision, ShardId};
use crate::plan::queue::{Intent, Stage};
use crate::plan::{Arrival, Reason};
use crate::progress::{Preparation, Progress};
use crate::set::Claim;
use crate::state::ClusterState;
use std::collections::BTreeSet;
use std::time::Duration;

impl Planner {
    /// Notes what a write changes, or may change.
    pub fn observe(&mut self, changes: &Changes) {
        let owners = changes.moves.iter().flat_map(|step| [step.from, step.to]).filter_map(|row| row.state.owner());
        self.changed_executors.extend(owners.chain(changes.executors.keys().chain(&changes.removed).copied()));
        self.changed_shards.extend(changes.shards.keys());
    }

    /// Notes that the hosts say something else about `id`.
    pub fn touch(&mut self, id: ExecutorId) {
        self.changed_executors.insert(id);
    }

    /// `id` may be able to gain shards again. Returns whether a plan has passed it over, so that another is due.
    pub fn wake(&mut self, id: ExecutorId) -> bool {
        let waits = self.shares.is_waiting(id);
        self.changed_executors.extend(waits.then_some(id));
        waits
    }

    pub fn wake_all(&mut self) {
        self.changed_executors.extend(self.shares.waiting());
    }

    /// Takes in a commit that led from `input.state` to `after`.
    pub fn committed(&mut self, input: &Input<'_>, after: &ClusterState, changes: &Changes) {
        self.observe(changes);
        self.note_crashes(input, changes);
        for step in &changes.moves {
            if let Some(owner) = step.from.state.owner() {
                self.note_loss(input, after, owner, step);
            }
            if let Some(owner) = step.to.state.owner() {
                self.homes.note_grant(after.shard_count, step.shard, after.revision);
                if input.hosts.progress(owner).is_some() {
                    self.loading.grant(input.now, owner, step.shard, after.revision);
                } else {
                    self.note_served(step.shard);
                }
            }
        }
        self.note_steering(input.state, after);
    }

    fn note_loss(&mut self, input: &Input<'_>, after: &ClusterState, owner: ExecutorId, step: &Move) {
        let unserved = self.loading.remove(owner, step.shard);
        if self.loading.count(owner) == 0 {
            self.backlogs.forget(owner);
        }
        self.loads.restart(step.shard);
        let Some(row) = input.state.executor(owner).filter(|_| step.cause != Cause::EpochFloor) else { return };
        let stopping = row.draining || input.hosts.progress(owner).is_some_and(|it| it.stopping);
        let ended = after.executor(owner).is_none();
        let unfit = input.hosts.report(owner).is_some_and(|report| report.unfit.is_some());
        let leaves = ended || stopping || row.superseded || unfit || input.hosts.is_gone(owner);
        if leaves && (unserved.is_none() || self.homes.of(step.shard).is_none()) {
            self.homes.remember(input.now, step.shard, &row.name);
        }
    }

    /// Finds the processes that have ended without a word.
    fn note_crashes(&mut self, input: &Input<'_>, changes: &Changes) {
        let lost = changes.moves.iter().filter(|step| matches!(step.cause, Cause::Reaped | Cause::Replaced));
        for id in BTreeSet::from_iter(lost.filter_map(|step| step.from.state.owner())) {
            if !matches!(Health::against_keeping(input, id), Some(Objection::Draining | Objection::Stopping)) {
                self.crashed(input, id, None, "its process ended");
            }
        }
        for (id, _) in changes.executors.iter().filter(|(_, row)| row.superseded) {
            self.crashed(input, *id, None, "its process was replaced");
        }
    }

    /// The process `id` has crashed. Unless it is known which loads that `interrupted`, all that it had not ended count.
    pub fn crashed(&mut self, input: &Input<'_>, id: ExecutorId, interrupted: Option<&BTreeSet<ShardId>>, how: &str) {
        let unserved = self.loading.at(id).filter(|(_, it)| !it.lapsed).map(|(shard, _)| shard);
        let mut shards: Vec<_> = unserved.collect();
        shards.iter().for_each(|shard| self.send_back(id, *shard));
        if let Some(interrupted) = interrupted {
            // A load may run on while its shard is being released.
            let is_held = |it: &ShardId| input.state.shard(*it).is_some_and(|row| row.state.executor() == Some(id));
            shards = interrupted.iter().copied().filter(is_held).collect();
        }
        self.health.crashed(input, id, &shards, how);
        self.changed_shards.extend(shards);
    }

    /// The set of `id` at `revision` is on its way to it.
    pub fn note_sent(&mut self, id: ExecutorId, revision: Revision) {
        self.loading.note_sent(id, revision);
    }

    /// The shards that a crash of `id` counts against: those that it may be loading, and those that an owner gave up for it.
    /// That leaves out what it inherited after its death, from a process that died with it.
    pub fn harmed_by_crash(&self, id: ExecutorId) -> BTreeSet<ShardId> {
        let unserved = self.loading.at(id).filter(|(_, it)| !it.lapsed);
        unserved.filter(|(shard, it)| it.is_sent || self.departures.contains_key(shard)).map(|it| it.0).collect()
    }

    /// P2: the move of `shard` to `id` has failed, so its former owner is asked first.
    pub(super) fn send_back(&mut self, id: ExecutorId, shard: ShardId) {
        if let Some(Departure { from, .. }) = self.departures.remove(&shard).filter(|it| it.from != id) {
            self.fallbacks.insert(shard, from);
        }
    }

    fn note_served(&mut self, shard: ShardId) {
        self.departures.remove(&shard);
        self.fallbacks.remove(&shard);
        self.health.served(shard);
    }

    /// Takes in what a new `progress` says of the life of `id`, before the hosts know it. Returns whether a plan waits for it.
    pub fn hear_life(&mut self, input: &Input<'_>, id: ExecutorId, progress: &Progress) -> bool {
        match (input.hosts.progress(id).is_some_and(|known| known.failed), progress.failed) {
            (false, true) => self.crashed(input, id, progress.interrupted.as_ref(), "its application ended or hung"),
            (true, false) => self.health.recovered(id),
            _ => {}
        }
        self.health.answered(id)
    }

    /// Takes in what `id` admits. Returns the shards that have come into service.
    pub fn hear_claim(
        &mut self,
        input: &Input<'_>,
        id: ExecutorId,
        claim: &Claim,
        progress: Option<&Progress>,
    ) -> Vec<(ShardId, Arrival)> {
        let served = self.loading.take_served(input.state, id, claim, progress);
        served.iter().for_each(|(shard, _)| self.note_served(*shard));
        if let Some(since) = served.iter().map(|(_, it)| it.since).min() {
            self.touch(id);
            self.health.loaded(input, id, served.len());
            match self.loading.count(id) {
                0 => self.backlogs.forget(id),
                left => self.backlogs.note(input.now, id, since, (served.len(), left)),
            }
        }
        let Some(progress) = progress else { return served };
        if self.loading.add(input.now, input.state, id, progress) {
            self.touch(id);
        }
        for ((shard, _), total) in claim.shards.iter().zip(&progress.totals) {
            let owns = input.state.shard(shard).is_some_and(|row| row.state.owner() == Some(id));
            if owns && self.loading.get(id, shard).is_none() {
                self.loads.read(input.now, input.state.shard_count, shard, *total);
            }
        }
        served
    }

    /// Takes in the first progress of `id` under this leader. What it has prepared for the leader before stays on its way.
    pub fn meet(&mut self, input: &Input<'_>, id: ExecutorId, progress: &Progress) {
        self.unsettled.extend(progress.awaits_settling.then_some(id));
        let preparations = &progress.preparations;
        if preparations.shards.is_empty() {
            return;
        }
        self.read_executor(input, id);
        let until = input.now.plus(Duration::from_millis(preparations.within_ms));
        for (&shard, preparation) in preparations.shards.iter().take(preparations.slots as usize) {
            let Some(row) = input.state.shard(shard).filter(|_| self.shares.contains(id)) else { continue };
            match (row.state.owner(), preparation) {
                (Some(from), Preparation::Running | Preparation::Done) if from != id => {
                    let leaves = input.state.executor(from).is_some_and(|row| !row.takes_shards());
                    let reason = if leaves { Reason::Drain } else { Reason::Count };
                    self.call_off(shard);
                    if self.is_spare(input, from, shard) && (leaves || input.state.pause().is_none()) {
                        self.count_move(from, id);
                        self.queue.put(shard, Intent { from, to: id, reason, stage: Stage::Preparing(until) });
                    }
                }
                (None, Preparation::Done) => self.aim_at_prepared(shard, id),
                (Some(_) | None, _) => {}
            }
        }
    }
}
