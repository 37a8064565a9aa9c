//! A pass (R30, R31): reap lapsed leases in a commit of their own; plan; commit; sets go to sessions as they are committed.

use super::{Effect, Leader, Note, Purpose};
use crate::command::{Changes, Command, Draft};
use crate::history::Lapse;
use crate::ids::{ExecutorId, Revision, ShardEpoch, ShardId};
use crate::plan::Plan;
use crate::time::Tick;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long after a failed commit a pass is tried again.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Where a pass is, and what waits for the next one.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Pass {
    /// A commit of a pass is under way.
    running: bool,
    /// Something happened meanwhile that another pass must see.
    again: bool,
    /// Until when a cold cluster waits (R33).
    pub settle_until: Option<Tick>,
    /// Not before this, after a failure.
    not_before: Tick,
    /// Epochs recorded by storage, to be minted above (R40).
    floors: BTreeMap<ShardId, ShardEpoch>,
    /// Shards that their holders have proven to have let go, each with the revision that the claim named (R26).
    let_go: BTreeMap<ShardId, (ExecutorId, Revision)>,
    /// Lapses that have ended and are not in the history yet.
    pub lapses: Vec<Lapse>,
    /// What the store said when the last pass failed; `None` when it did not.
    pub trouble: Option<String>,
    /// What the store said when it last refused a write that somebody had asked for, and when; `None` once it took one.
    pub refused: Option<(Tick, String)>,
}

impl Pass {
    /// Notes a floor until the shard's epoch is above it.
    pub fn floor(&mut self, shard: ShardId, floor: ShardEpoch) {
        let greatest = self.floors.entry(shard).or_default();
        *greatest = floor.max(*greatest);
    }

    /// Notes a proof of release until it is committed. Returns whether it is new.
    pub fn let_go(&mut self, id: ExecutorId, shard: ShardId, applied: Revision) -> bool {
        self.let_go.insert(shard, (id, applied)).is_none()
    }

    /// A proof is about one release. It ends when its shard changes hands.
    pub fn observe(&mut self, changes: &Changes) {
        for step in changes.moves.iter().filter(|step| step.from.state != step.to.state) {
            self.let_go.remove(&step.shard);
        }
    }

    /// R26: the releases that are proven, by executor and by the revision that its claim named.
    fn confirmed_releases(&self) -> impl Iterator<Item = Command> + use<> {
        let mut by_claim: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
        for (shard, claim) in &self.let_go {
            by_claim.entry(*claim).or_default().push(*shard);
        }
        by_claim.into_iter().map(|((executor, applied), shards)| Command::ConfirmRelease { executor, applied, shards })
    }
}

impl Leader {
    /// Something happened that a pass should see.
    pub(super) fn want_pass(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.pass.running || !self.guard.is_open() {
            self.pass.again = true;
        } else if now < self.pass.not_before {
            self.arm(self.pass.not_before, out);
        } else {
            self.begin_pass(now, out);
        }
    }

    /// R31: lapsed leases first, in a commit of their own.
    fn begin_pass(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.pass.again = false;
        let lapsed = self.leases.begin_reaping(now, &self.state, out);
        if lapsed.is_empty() {
            return self.plan(now, out);
        }
        self.pass.running = true;
        let commands = self.after_last_totals(&lapsed, Command::Reap(lapsed.clone()));
        self.commit(Purpose::Reap(lapsed), commands, out);
    }

    pub(super) fn plan(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let mut commands = self.leases.lengths_to_store(now, &self.state);
        if let Some(reconciliation) = &self.reconciliation {
            commands.extend(reconciliation.finish(now, &self.state));
        } else {
            commands.extend(self.guard.unstored(&self.state));
            commands.extend(self.floors());
        }
        commands.extend(self.pass.confirmed_releases());
        commands.extend(self.pass.lapses.drain(..).map(Command::RecordLapse));
        self.review_reachability(now, out);
        commands.extend(self.records.reachability.unstored(&self.state));
        let (mut released, mut granted) = (0, 0);
        if self.reconciliation.is_none() && self.settled(now, out) {
            let plan = self.place_after(now, &commands, out);
            (released, granted) = (plan.releases.len(), plan.grants.len());
            if released + granted > 0 {
                commands.push(Command::Plan(plan));
            }
        }
        commands.extend(self.planner.parkings(self.unix_ms(now)));
        // R32: nothing is written for nothing, except the very first write of a store.
        if commands.is_empty() && self.state.revision != Revision(0) {
            self.pass.running = false;
            return self.pass_over(now, out);
        }
        self.pass.running = true;
        self.commit(Purpose::Pass { released, granted }, commands, out);
    }

    /// Plans on the state that `commands` will leave, so that one write both frees and grants a shard.
    fn place_after(&mut self, now: Tick, commands: &[Command], out: &mut Vec<Effect>) -> Plan {
        if commands.is_empty() {
            return self.place(now, &Arc::clone(&self.state), out);
        }
        let mut draft = Draft::on(&self.state);
        for command in commands {
            // A refused command is refused again, and reported, when the batch is applied for good.
            let _ = draft.apply(command);
        }
        self.planner.observe(draft.changes());
        let plan = self.place(now, draft.state(), out);
        // The write may fail, and then the planner must read these again.
        self.planner.observe(draft.changes());
        plan
    }

    fn floors(&mut self) -> Vec<Command> {
        let state = &self.state;
        self.pass.floors.retain(|shard, floor| state.shard(*shard).is_some_and(|row| row.epoch <= *floor));
        let raise = |(shard, above): (&ShardId, &ShardEpoch)| Command::RaiseEpoch { shard: *shard, above: *above };
        self.pass.floors.iter().map(raise).collect()
    }

    /// R33: a cold cluster waits, so that the first executor is not given everything.
    pub(super) fn settle_if_cold(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.pass.settle_until.is_some() || self.settings.settle.is_zero() {
            return;
        }
        if self.state.totals().unassigned == self.state.shard_count.get() {
            let until = now.plus(self.settings.settle);
            self.pass.settle_until = Some(until);
            out.push(Effect::Note(Note::Settling));
            self.arm(until, out);
        }
    }

    fn settled(&mut self, now: Tick, out: &mut Vec<Effect>) -> bool {
        match self.pass.settle_until {
            Some(until) if now < until => {
                self.arm(until, out);
                false
            }
            Some(_) | None => {
                self.pass.settle_until = None;
                true
            }
        }
    }

    pub(super) fn passed(&mut self, now: Tick, released: usize, granted: usize, out: &mut Vec<Effect>) {
        self.pass.running = false;
        out.push(Effect::Note(Note::Passed { released, granted }));
        self.pass_over(now, out);
    }

    fn pass_over(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.pass.trouble = None;
        if self.pass.again {
            self.want_pass(now, out);
        }
    }

    pub(super) fn retry_pass(&mut self, now: Tick, why: String, out: &mut Vec<Effect>) {
        self.pass.running = false;
        self.pass.trouble = Some(why.clone());
        self.pass.not_before = now.plus(RETRY_AFTER);
        out.push(Effect::Note(Note::PassFailed(why)));
        self.arm(self.pass.not_before, out);
    }
}
