//! Tells executors which shards they should own, and learns which ones they hold.
//!
//! The leader always pushes an executor's whole *set* of shards, so a lost or repeated push does no harm. The executor
//! answers with its *claim*: the shards that it holds, and the revision of the last set that it has applied. A claim
//! shows whether the executor keeps up, and proves that it has let go of a shard that is to move.

use super::{Effect, Leader};
use crate::ids::{ExecutorId, Revision};
use crate::message::Push;
use crate::set::{Claim, ShardSet};
use crate::state::ShardState;
use crate::time::Tick;

impl Leader {
    /// The committed set of `id`. After a failover of PostgreSQL, it has only the shards that `id` has confirmed.
    pub(super) fn set_of(&self, id: ExecutorId) -> ShardSet {
        let shards = match &self.reconciliation {
            Some(reconciliation) => reconciliation.confirmed(id),
            None => self.state.set_of(id),
        };
        ShardSet { manager: self.manager, revision: self.state.revision, shard_count: self.state.shard_count, shards }
    }

    /// The committed set of `id`, ready to be pushed. `None` if `id` is not registered, or if no set may be pushed now.
    #[must_use]
    pub fn newest_push(&self, id: ExecutorId) -> Option<Push> {
        // After a failover of PostgreSQL, an executor's set depends on what its renewals confirm. So sets are then sent
        // only in grants, and never pushed.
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
            record.lagging_since = Some(now);
            record.awaited = record.changed;
        }
        out.push(Effect::Push(push));
    }

    /// Records what an executor says that it holds. Returns whether that newly proves the release of a shard (R26).
    pub(super) fn hear_claim(&mut self, now: Tick, id: ExecutorId, claim: &Claim, out: &mut Vec<Effect>) -> bool {
        let Some(record) = self.records.get_mut(id) else { return false };
        record.heard_at = Some(now);

        // A claim that names another manager proves nothing. The executor still follows that manager, and may yet apply
        // a set from it that is in the network.
        if claim.manager != self.manager {
            return false;
        }

        if record.lagging_since.is_some() && claim.applied >= record.awaited {
            if claim.applied < record.changed {
                // The set has changed again. The executor keeps up, so the wait for the newest set begins only now.
                record.lagging_since = Some(now);
                record.awaited = record.changed;
            } else {
                record.lagging_since = None;
                record.awaited = Revision(0);
            }
            out.push(Effect::Delivered(id, claim.applied));
            out.push(self.served_effect(id, claim.applied));
        }

        // A release is proven if the executor has applied a set without the shard, and no longer holds the shard.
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
        let Some(claim) = claim else { return };

        // An agent executor serves a shard as soon as it has applied the set, so its claim also says what is served.
        let served = self.hear_served(now, executor, claim, None, out);
        let released = self.hear_claim(now, executor, claim, out);
        if served || released {
            self.want_pass(now, out);
        }
    }
}
