//! Telling executors their sets, and hearing what they hold.

use super::{Effect, Leader};
use crate::ids::{ExecutorId, Revision};
use crate::message::Push;
use crate::set::{Claim, ShardSet};
use crate::state::ShardState;
use crate::time::Tick;

impl Leader {
    /// The full set of `id` as committed.
    pub(super) fn set_of(&self, id: ExecutorId) -> ShardSet {
        let (revision, shard_count) = (self.state.revision, self.state.shard_count);
        let shards = self.reconciliation.as_ref().map_or_else(|| self.state.set_of(id), |it| it.confirmed(id));
        ShardSet { manager: self.manager, revision, shard_count, shards }
    }

    /// The committed set of `id`, ready to be pushed. `None` if `id` is not registered, or if no set may be pushed now.
    #[must_use]
    pub fn newest_push(&self, id: ExecutorId) -> Option<Push> {
        // After a failover, sets depend on what renewals say, so only grants carry them.
        if self.reconciliation.is_some() || !self.guard.is_open() {
            return None;
        }

        let row = self.state.executor(id)?;
        Some(Push { executor: id, key_hash: row.key_hash, set: self.set_of(id) })
    }

    /// Pushes `id` its committed set, which has changed.
    pub(super) fn push_set(&mut self, id: ExecutorId, now: Tick, out: &mut Vec<Effect>) {
        let Some(push) = self.newest_push(id) else { return };
        let Some(record) = self.records.get_mut(id) else { return };

        record.changed = self.state.revision;
        if record.lagging_since.is_none() {
            (record.lagging_since, record.awaited) = (Some(now), record.changed);
        }
        out.push(Effect::Push(push));
    }

    /// Takes in what an executor says it holds: proof of release (R26), delivery, life. Returns whether a pass has something to do.
    pub(super) fn hear_claim(&mut self, now: Tick, id: ExecutorId, claim: &Claim, out: &mut Vec<Effect>) -> bool {
        let Some(record) = self.records.get_mut(id) else { return false };
        record.heard_at = Some(now);
        // An older or foreign claim proves nothing: a delivery still in flight could be adopted after it.
        if claim.manager != self.manager {
            return false;
        }
        if record.lagging_since.is_some() && claim.applied >= record.awaited {
            // Its set may change faster than its claims arrive. It keeps up, so the wait for the newest one begins now.
            (record.lagging_since, record.awaited) =
                if claim.applied < record.changed { (Some(now), record.changed) } else { (None, Revision(0)) };
            out.push(Effect::Delivered(id, claim.applied));
            out.push(self.served_effect(id, claim.applied));
        }
        let mut proven = false;
        for shard in self.state.held_by(id).releasing.iter() {
            let state = self.state.shard(shard).map(|row| row.state);
            let was_told = matches!(state, Some(ShardState::Releasing { since, .. }) if since <= claim.applied);
            if was_told && !claim.shards.contains(shard) {
                proven |= self.pass.let_go(id, shard, claim.applied);
            }
        }
        proven
    }

    pub(super) fn on_push_answered(
        &mut self,
        now: Tick,
        executor: ExecutorId,
        claim: Option<&Claim>,
        out: &mut Vec<Effect>,
    ) {
        if let Some(record) = self.records.get_mut(executor) {
            record.follows_soon = claim.is_some_and(|claim| claim.manager != self.manager);
            record.reached = Some((true, now));
        }
        self.planner.wake(executor);
        // Agents admit a shard as soon as they have applied its set.
        let served = claim.is_some_and(|claim| self.hear_served(now, (executor, claim), None, out));
        if claim.is_some_and(|claim| self.hear_claim(now, executor, claim, out)) || served {
            self.want_pass(now, out);
        }
    }
}
