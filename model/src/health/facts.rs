//! What the planner tells [`Health`]: loads, refusals, crashes and the passing of time.

use super::{Finding, Health};
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::plan::{Input, Loading};
use crate::time::Tick;

impl Health {
    /// Applies what has become due by now. Returns the executors whose objections may have changed.
    pub fn review(&mut self, input: &Input<'_>) -> Vec<ExecutorId> {
        self.windows.forget_old(input.now);
        if self.blame.trial_due(self.rules.lease).is_some_and(|due| due <= input.now) {
            self.blame.open_trial();
            self.relieved.extend(self.windows.failures.keys().cloned());
        }

        let is_settled = |shard: &ShardId| input.is_accepted(*shard) && !self.suspects().contains(shard);
        for shard in Vec::from_iter(self.offers.shards().filter(is_settled)) {
            self.offers.forget(shard);
        }

        let mut changed = self.roll_call.expire(input.now);
        self.findings.extend(changed.iter().filter_map(|id| input.name(*id).cloned()).map(Finding::Silent));
        let relieved = std::mem::take(&mut self.relieved);
        changed.extend(relieved.iter().filter_map(|name| input.state.named(name)).map(|(id, _)| id));
        changed
    }

    pub fn take_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.findings)
    }

    /// Records that a host serves `shard`. This clears the failed loads and the crashes that were counted against it.
    pub fn served(&mut self, shard: ShardId) {
        self.relieved.extend(self.windows.discharge(shard));
        self.blame.forget(shard);
        self.suspects.forget(shard);
    }

    /// `id` has brought `count` shards into service.
    pub fn loaded(&mut self, input: &Input<'_>, id: ExecutorId, count: usize) {
        let Some(name) = input.name(id) else { return };
        self.loaded_at.insert(id, input.now);
        for shard in self.blame.loaded(name) {
            self.found_bad(shard);
        }
        if !self.windows.is_paused(input.now, name) {
            self.windows.grow(id, count);
        }
    }

    /// Reads the refusals in the report of `id`, a host that may keep shards. Returns whether the set of shards that it
    /// refuses has changed.
    pub fn read_refusals(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        // A refusal normally expires, so that the move is tried again. But a host that reports no progress has no
        // window to limit the harm of such a retry, so its refusals never expire.
        let first_duration = input.paced(id).map(|_| self.rules.lease * 2);
        self.refusals.read(input.now, id, input.hosts.report(id), first_duration)
    }

    /// Records that `shard` is out of service because `id` has refused it.
    pub fn refused(&mut self, input: &Input<'_>, loading: &Loading, id: ExecutorId, shard: ShardId, why: &str) {
        let Some(name) = input.name(id) else { return };
        if self.bad().contains(&shard) {
            return;
        }

        // The process has survived the load, so the shard is not suspected of crashes.
        self.suspects.forget(shard);

        // A repeated refusal counts as no new failure, unless somebody has served the shard in between.
        if !self.windows.has_failed(name, shard) {
            self.fail(input.now, id, name, format!("shard {shard} did not load: {why}"));
            self.windows.charge(input.now, name, shard);
        }

        let serves_others = input.state.held_by(id).owned.len() > loading.count(id).max(1);
        let loaded_at = serves_others.then(|| self.loaded_at(id).unwrap_or(Tick::ZERO));
        let is_bad = self.blame.refused(input.now, shard, name, loaded_at);
        if is_bad {
            self.found_bad(shard);
        }
    }

    fn found_bad(&mut self, shard: ShardId) {
        self.relieved.extend(self.windows.excuse(shard));
        self.findings.push(Finding::Bad(shard));
    }

    /// Records that the process `id` has ended while it was loading the shards in `loading`. A crash counts once, in
    /// however many ways it is noticed.
    pub fn crashed(&mut self, input: &Input<'_>, id: ExecutorId, loading: &[ShardId], how: &str) {
        let is_counted = self.crashed.insert(id).is_some();
        if is_counted {
            return;
        }
        let Some(name) = input.name(id) else { return };
        let Some(first) = loading.first() else { return };

        let others = if loading.len() > 1 { format!(" and {} more", loading.len() - 1) } else { String::new() };
        self.fail(input.now, id, name, format!("shard {first}{others} did not load: {how}"));
        for shard in loading.iter().filter(|shard| !self.blame.bad.contains(*shard)) {
            self.windows.charge(input.now, name, *shard);
        }

        let before = self.suspects().len();
        let loaded_at = self.loaded_at.remove(&id);
        if let Some(shard) = self.suspects.crashed(input.now, name, loaded_at, loading) {
            self.findings.push(Finding::Parked(shard, self.suspects.to_park[&shard].clone()));
            self.close_case(shard);
        } else if self.suspects().len() > before {
            self.findings.push(Finding::Suspects(self.suspects().len()));
        }
    }

    /// The application behind `id` had failed, and works again.
    pub fn recovered(&mut self, id: ExecutorId) {
        self.crashed.remove(&id);
    }

    /// Records that a write has parked or unparked `shard`. From now on only the stored state decides whether it is
    /// parked, so the evidence against it is dropped.
    pub fn parking_stored(&mut self, shard: ShardId) {
        self.suspects.to_park.remove(&shard);
        self.close_case(shard);
    }

    /// An operator wants `shard` to be tried now, even if every host has refused it.
    pub fn retry(&mut self, shard: ShardId) {
        self.offers.hurry(self.rules.lease, shard);
    }

    fn close_case(&mut self, shard: ShardId) {
        self.relieved.extend(self.windows.excuse(shard));
        self.blame.forget(shard);
        self.suspects.forget(shard);
        self.offers.forget(shard);
    }

    /// Records that a move to this host has failed. Moves to it pause, and its window shrinks to one shard.
    pub fn fail(&mut self, now: Tick, id: ExecutorId, name: &ExecutorName, why: String) {
        self.windows.reset(id);
        self.windows.fail(now, self.rules.lease, name, why.clone());
        self.findings.push(Finding::MoveFailed(name.clone(), why));
    }

    /// The next preparation at `name` gets twice the time.
    pub fn note_timeout(&mut self, name: &ExecutorName) {
        self.windows.note_timeout(name);
    }

    /// Records that a shard has gone out of service on its way to `id`.
    ///
    /// One *trial* move may be allowed although failed shards fill the windows (see `blame`). If failed shards are
    /// charged to `id`, this move uses up the trial.
    pub fn move_began(&mut self, input: &Input<'_>, id: ExecutorId) {
        if self.blame.is_trial_open() && input.name(id).is_some_and(|name| self.windows.charged(input.now, name) > 0) {
            self.blame.spend_trial();
        }
    }

    /// Shrinks the window of `id` to one shard, because nothing is on its way there any more.
    pub fn end_series(&mut self, id: ExecutorId) {
        self.windows.reset(id);
    }

    /// Whether it is time for another offer of a shard that is expected to fail.
    pub fn take_offer(&mut self, now: Tick, shard: ShardId) -> bool {
        self.offers.take(now, self.rules.lease, shard)
    }

    /// Adds `id`, which is about to get its part of many shards, to the roll call. Returns whether to prompt it for a
    /// renewal.
    pub fn ask(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let Some(heard_at) = input.hosts.heard_at(id) else { return false };
        self.roll_call.ask(input.now, id, heard_at)
    }

    /// `id` has renewed. Returns whether it owed an answer.
    pub fn answered(&mut self, id: ExecutorId) -> bool {
        self.roll_call.forget(id)
    }

    /// Forgets the window and the refusals of `id`, which may no longer keep shards. If it has left the cluster, also
    /// forgets the rest of what is known about its process.
    pub fn forget_taker(&mut self, input: &Input<'_>, id: ExecutorId) {
        self.windows.reset(id);
        self.refusals.read(input.now, id, None, None);
        if input.state.executor(id).is_none() {
            self.roll_call.forget(id);
            self.loaded_at.remove(&id);
            self.crashed.remove(&id);
        }
    }
}
