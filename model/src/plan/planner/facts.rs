//! What the leader tells the planner between plans: commits, crashes, and the progress of hosts.
//!
//! These methods plan no moves of their own. They update what the planner knows, and mark the executors and shards that
//! the next plan must read again.

use super::{Departure, Input, Planner};
use crate::command::{Cause, Changes, Move};
use crate::health::{Health, Objection};
use crate::ids::{ExecutorId, Revision, ShardId};
use crate::plan::queue::{Intent, Stage};
use crate::plan::{Arrival, Reason};
use crate::progress::{Preparation, Progress};
use crate::set::Claim;
use crate::state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Planner {
    /// Marks the executors and shards that a write changes, or may have changed, for the next plan.
    pub fn observe(&mut self, changes: &Changes) {
        let owners = changes.moves.iter().flat_map(|step| [step.from, step.to]).filter_map(|row| row.state.owner());
        self.changed_executors.extend(owners.chain(changes.executors.keys().chain(&changes.removed).copied()));
        self.changed_shards.extend(changes.shards.keys());
    }

    /// Marks `id` for the next plan, because its reports or its reachability have changed.
    pub fn touch(&mut self, id: ExecutorId) {
        self.changed_executors.insert(id);
    }

    /// Notes that `id` may be able to gain shards again. Returns whether an earlier plan skipped it, in which case a
    /// new plan is due.
    pub fn wake(&mut self, id: ExecutorId) -> bool {
        let is_waiting = self.shares.is_waiting(id);
        if is_waiting {
            self.changed_executors.insert(id);
        }
        is_waiting
    }

    pub fn wake_all(&mut self) {
        self.changed_executors.extend(self.shares.waiting());
    }

    /// Notes a commit that led from `input.state` to `after`.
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

    /// Notes that `owner` no longer owns the shard of `step`. If the owner is leaving, it becomes the shard's home.
    fn note_loss(&mut self, input: &Input<'_>, after: &ClusterState, owner: ExecutorId, step: &Move) {
        let unserved = self.loading.remove(owner, step.shard);
        if self.loading.count(owner) == 0 {
            self.backlogs.forget(owner);
        }
        self.loads.restart(step.shard);

        if step.cause == Cause::EpochFloor {
            return;
        }
        let Some(row) = input.state.executor(owner) else { return };
        let stopping = row.draining || input.hosts.progress(owner).is_some_and(|it| it.stopping);
        let ended = after.executor(owner).is_none();
        let unfit = input.hosts.report(owner).is_some_and(|report| report.unfit.is_some());
        let leaves = ended || stopping || row.superseded || unfit || input.hosts.is_gone(owner);

        // If the owner never served the shard, and the shard already has a home, it keeps that home.
        if leaves && (unserved.is_none() || self.homes.of(step.shard).is_none()) {
            self.homes.remember(input.now, step.shard, &row.name);
        }
    }

    /// Counts a crash for each process that the commit removes or replaces without a clean stop.
    fn note_crashes(&mut self, input: &Input<'_>, changes: &Changes) {
        let lost = changes.moves.iter().filter(|step| matches!(step.cause, Cause::Reaped | Cause::Replaced));
        let owners = lost.filter_map(|step| Some((step.from.state.owner()?, step.cause)));
        for (id, cause) in BTreeMap::from_iter(owners) {
            if !matches!(Health::against_keeping(input, id), Some(Objection::Draining | Objection::Stopping)) {
                // A process whose lease has lapsed may still run, for example behind a broken link.
                let how = if cause == Cause::Reaped { "its lease lapsed" } else { "its process ended" };
                self.crashed(input, id, None, how);
            }
        }
        for (id, _) in changes.executors.iter().filter(|(_, row)| row.superseded) {
            self.crashed(input, *id, None, "its process was replaced");
        }
    }

    /// Notes that the process `id` has crashed.
    ///
    /// The crash counts against the shards whose loads it `interrupted`. If those are not known, it counts against all
    /// that the process had not finished loading.
    pub fn crashed(&mut self, input: &Input<'_>, id: ExecutorId, interrupted: Option<&BTreeSet<ShardId>>, how: &str) {
        let unserved = self.loading.at(id).filter(|(_, it)| !it.lapsed).map(|(shard, _)| shard);
        let mut shards: Vec<_> = unserved.collect();
        for shard in &shards {
            self.send_back(id, *shard);
        }

        if let Some(interrupted) = interrupted {
            // A load may run on while its shard is being released.
            let is_held = |it: &ShardId| input.state.shard(*it).is_some_and(|row| row.state.executor() == Some(id));
            shards = interrupted.iter().copied().filter(is_held).collect();
        }
        self.health.crashed(input, id, &shards, how);
        self.changed_shards.extend(shards);
    }

    /// Notes that the shard set of `revision` has been sent to `id`.
    pub fn note_sent(&mut self, id: ExecutorId, revision: Revision) {
        self.loading.note_sent(id, revision);
    }

    /// The shards that a crash of `id` counts against: those that it may have begun to load, and those that another
    /// owner gave up for it.
    ///
    /// The crash does not count against its other shards, because it never learnt of their grant. That happens, for
    /// example, when their previous owner died at the same time as `id`.
    pub fn harmed_by_crash(&self, id: ExecutorId) -> BTreeSet<ShardId> {
        let unserved = self.loading.at(id).filter(|(_, it)| !it.lapsed);
        let harmed = unserved.filter(|(shard, arrival)| arrival.is_sent || self.departures.contains_key(shard));
        harmed.map(|(shard, _)| shard).collect()
    }

    /// Notes that the move of `shard` to `id` has failed, so that the shard is offered to its former owner first.
    pub(super) fn send_back(&mut self, id: ExecutorId, shard: ShardId) {
        if let Some(Departure { from, .. }) = self.departures.remove(&shard)
            && from != id
        {
            self.fallbacks.insert(shard, from);
        }
    }

    fn note_served(&mut self, shard: ShardId) {
        self.departures.remove(&shard);
        self.fallbacks.remove(&shard);
        self.health.served(shard);
    }

    /// Notes whether a new `progress` shows that the application of `id` has failed or recovered. Call it while
    /// `input.hosts` still has the previous report.
    ///
    /// Returns whether a plan was waiting for this sign of life.
    pub fn hear_life(&mut self, input: &Input<'_>, id: ExecutorId, progress: &Progress) -> bool {
        let had_failed = input.hosts.progress(id).is_some_and(|known| known.failed);
        match (had_failed, progress.failed) {
            (false, true) => self.crashed(input, id, progress.interrupted.as_ref(), "its application ended or hung"),
            (true, false) => self.health.recovered(id),
            _ => {}
        }
        self.health.answered(id)
    }

    /// Notes which shards `id` serves and loads, and their load. Returns the shards that have come into service.
    pub fn hear_claim(
        &mut self,
        input: &Input<'_>,
        id: ExecutorId,
        claim: &Claim,
        progress: Option<&Progress>,
    ) -> Vec<(ShardId, Arrival)> {
        let served = self.loading.take_served(input.state, id, claim, progress);
        for (shard, _) in &served {
            self.note_served(*shard);
        }
        if let Some(since) = served.iter().map(|(_, it)| it.since).min() {
            self.touch(id);
            self.health.loaded(input, id, served.len());
            match self.loading.count(id) {
                0 => self.backlogs.forget(id),
                left => self.backlogs.note(input.now, id, since, served.len(), left),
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

    /// Notes the first progress that `id` reports to this leader, and takes over the moves that it prepared for the
    /// previous one.
    pub fn meet(&mut self, input: &Input<'_>, id: ExecutorId, progress: &Progress) {
        if progress.awaits_settling {
            self.unsettled.insert(id);
        }
        let preparations = &progress.preparations;
        if preparations.shards.is_empty() {
            return;
        }

        self.read_executor(input, id);

        let until = input.now.plus(Duration::from_millis(preparations.within_ms));
        for (&shard, preparation) in preparations.shards.iter().take(preparations.slots as usize) {
            let Some(row) = input.state.shard(shard) else { continue };
            if !self.shares.contains(id) {
                continue;
            }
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
