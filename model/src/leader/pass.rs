//! Runs *passes*: the rounds in which the leader removes lapsed executors and moves shards.
//!
//! Many events can call for a move, and each plan must build on what is stored. So events only ask for a pass, and one
//! pass runs at a time. It first removes the executors whose lease has ended, in a commit of its own. Then it plans,
//! and commits the plan together with whatever else waits to be stored.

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

/// The state of the running pass, and what waits for the next one.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Pass {
    /// Whether a commit of a pass is under way.
    running: bool,
    /// Whether a pass was asked for while none could begin.
    again: bool,
    /// Until when a cluster without owners waits for more executors.
    pub settle_until: Option<Tick>,
    /// After a failed commit, no pass begins before this.
    not_before: Tick,
    /// For each shard, an epoch that is already used. The shard's next epoch must be higher.
    floors: BTreeMap<ShardId, ShardEpoch>,
    /// The shards whose release is proven, each with its executor and the revision in the claim that proved it.
    let_go: BTreeMap<ShardId, (ExecutorId, Revision)>,
    /// Times in which an executor did not serve because its lease had lapsed. They wait to be stored in the history.
    pub lapses: Vec<Lapse>,
    /// The store's error, if the last pass has failed.
    pub trouble: Option<String>,
    /// When and why a write outside a pass last failed. `None` once any write has succeeded.
    pub refused: Option<(Tick, String)>,
}

impl Pass {
    /// Remembers that `shard` needs an epoch above `floor`.
    pub fn floor(&mut self, shard: ShardId, floor: ShardEpoch) {
        let greatest = self.floors.entry(shard).or_default();
        *greatest = floor.max(*greatest);
    }

    /// Notes a proof of release until it is committed. Returns whether it is new.
    pub fn let_go(&mut self, id: ExecutorId, shard: ShardId, applied: Revision) -> bool {
        self.let_go.insert(shard, (id, applied)).is_none()
    }

    /// Drops the proofs of release for shards whose state has changed, because a proof holds for one release only.
    pub fn observe(&mut self, changes: &Changes) {
        for step in changes.moves.iter().filter(|step| step.from.state != step.to.state) {
            self.let_go.remove(&step.shard);
        }
    }

    /// The commands that store the proven releases: one for each executor and revision.
    fn confirmed_releases(&self) -> impl Iterator<Item = Command> + use<> {
        let mut by_claim: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
        for (shard, claim) in &self.let_go {
            by_claim.entry(*claim).or_default().push(*shard);
        }
        by_claim.into_iter().map(|((executor, applied), shards)| Command::ConfirmRelease { executor, applied, shards })
    }
}

impl Leader {
    /// Begins a pass, now or as soon as one may begin.
    pub(super) fn want_pass(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.pass.running || !self.guard.is_open() {
            self.pass.again = true;
        } else if now < self.pass.not_before {
            self.arm(self.pass.not_before, out);
        } else {
            self.begin_pass(now, out);
        }
    }

    /// Removes the executors whose lease has ended, in a commit of their own, and plans afterwards (R31).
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

    /// The second half of a pass: plans moves, and commits them with all else that waits to be stored.
    pub(super) fn plan(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let mut commands = self.pending_commands(now, out);

        let mut released = 0;
        let mut granted = 0;
        if self.reconciliation.is_none() && self.has_settled(now, out) {
            let plan = self.place_after(now, &commands, out);
            released = plan.releases.len();
            granted = plan.grants.len();
            if released + granted > 0 {
                commands.push(Command::Plan(plan));
            }
        }
        commands.extend(self.planner.parkings(self.unix_ms(now)));

        // Skip a write without commands, unless the store is still empty. That first write stores the shard count,
        // against which standbys check their own (R32).
        if commands.is_empty() && self.state.revision != Revision(0) {
            self.pass.running = false;
            return self.finish_pass(now, out);
        }
        self.pass.running = true;
        self.commit(Purpose::Pass { released, granted }, commands, out);
    }

    /// What waits to be stored by a pass, apart from the plan.
    fn pending_commands(&mut self, now: Tick, out: &mut Vec<Effect>) -> Vec<Command> {
        let mut commands = self.leases.lengths_to_store(now, &self.state);
        if let Some(reconciliation) = &self.reconciliation {
            commands.extend(reconciliation.finish(now, &self.state));
        } else {
            commands.extend(self.guard.unstored(&self.state));
            commands.extend(self.epochs_to_raise());
        }
        commands.extend(self.pass.confirmed_releases());
        commands.extend(self.pass.lapses.drain(..).map(Command::RecordLapse));

        self.review_reachability(now, out);
        commands.extend(self.records.reachability.unstored(&self.state));
        commands
    }

    /// Plans on the state that `commands` will leave, so that one write both frees and grants a shard.
    fn place_after(&mut self, now: Tick, commands: &[Command], out: &mut Vec<Effect>) -> Plan {
        if commands.is_empty() {
            return self.place(now, &Arc::clone(&self.state), out);
        }

        let mut draft = Draft::on(&self.state);
        for command in commands {
            // A refusal can be ignored here. It recurs, and is reported, when the batch is committed.
            let _ = draft.apply(command);
        }

        self.planner.observe(draft.changes());
        let plan = self.place(now, draft.state(), out);
        // Mark the changed rows once more: if the write fails, the planner must read them again.
        self.planner.observe(draft.changes());
        plan
    }

    /// The commands that raise epochs above their floors. Forgets the floors that are already exceeded.
    fn epochs_to_raise(&mut self) -> Vec<Command> {
        let state = &self.state;
        self.pass.floors.retain(|shard, floor| state.shard(*shard).is_some_and(|row| row.epoch <= *floor));
        let raise = |(shard, above): (&ShardId, &ShardEpoch)| Command::RaiseEpoch { shard: *shard, above: *above };
        self.pass.floors.iter().map(raise).collect()
    }

    /// If no shard has an owner, delays placement, so that the first executor is not given every shard (R33).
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

    /// Whether the delay of [`Self::settle_if_cold`] is over. If it is not, arms the timer for its end.
    fn has_settled(&mut self, now: Tick, out: &mut Vec<Effect>) -> bool {
        if let Some(until) = self.pass.settle_until
            && now < until
        {
            self.arm(until, out);
            return false;
        }
        self.pass.settle_until = None;
        true
    }

    /// Ends a pass whose commit has succeeded.
    pub(super) fn passed(&mut self, now: Tick, released: usize, granted: usize, out: &mut Vec<Effect>) {
        self.pass.running = false;
        out.push(Effect::Note(Note::Passed { released, granted }));
        self.finish_pass(now, out);
    }

    fn finish_pass(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.pass.trouble = None;
        if self.pass.again {
            self.want_pass(now, out);
        }
    }

    /// Ends a pass whose commit has failed, and schedules another.
    pub(super) fn retry_pass(&mut self, now: Tick, why: String, out: &mut Vec<Effect>) {
        self.pass.running = false;
        self.pass.trouble = Some(why.clone());
        self.pass.not_before = now.plus(RETRY_AFTER);
        out.push(Effect::Note(Note::PassFailed(why)));
        self.arm(self.pass.not_before, out);
    }
}
