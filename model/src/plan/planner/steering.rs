//! How the planner follows an operator's moves, pins and parking.
//!
//! Pins and parking are in the stored state. A move is not stored: the planner remembers it for a while as a *wish*. A
//! pin or a wish *yields*, which means that it has no effect, while its executor cannot take the shard.

use super::{Input, Planner};
use crate::command::Command;
use crate::deadlines::Deadlines;
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::plan::Reason;
use crate::state::ClusterState;
use crate::steering::{Request, Steer};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the planner keeps trying an operator's move. After the move has succeeded, balancing leaves the shard alone
/// for the same time again.
const HONOURED: Duration = Duration::from_secs(600);

/// An operator's move.
#[derive(Debug, Clone)]
pub(super) struct Wish {
    pub to: ExecutorName,
    pub by: Option<String>,
}

/// The operator's recent moves. They are not stored.
#[derive(Debug, Clone, Default)]
pub(super) struct Wishes {
    all: BTreeMap<ShardId, Wish>,
    /// The wishes whose shard has not arrived yet.
    pub pending: BTreeSet<ShardId>,
    /// When each wish is forgotten.
    pub until: Deadlines<ShardId>,
}

impl Wishes {
    pub fn get(&self, shard: ShardId) -> Option<&Wish> {
        self.all.get(&shard)
    }

    fn forget(&mut self, shard: ShardId) {
        self.all.remove(&shard);
        self.pending.remove(&shard);
        self.until.remove(&shard);
    }

    pub fn forget_old(&mut self, now: Tick) {
        for shard in Vec::from_iter(self.until.due(now).copied()) {
            self.forget(shard);
        }
    }
}

impl Planner {
    /// Notes that an operator wants `shard` moved to the executor named `to`.
    pub fn wish(&mut self, now: Tick, shard: ShardId, to: ExecutorName, by: Option<String>) {
        self.call_off(shard);
        self.wishes.all.insert(shard, Wish { to, by });
        self.wishes.pending.insert(shard);
        self.wishes.until.set(shard, now.plus(HONOURED));
    }

    /// Notes that a write has parked or unparked `shard`.
    pub fn note_parking(&mut self, shard: ShardId) {
        self.health.parking_stored(shard);
        self.changed_shards.insert(shard);
    }

    /// Notes that an operator has unparked `shard`, which `state` already shows. If all hosts refuse it, it is offered
    /// again at once.
    pub fn unpark(&mut self, state: &ClusterState, shard: ShardId) {
        if self.health.is_parked(state, shard) {
            // The leader has parked the shard by itself, and has not stored that yet. Drop that parking.
            self.health.parking_stored(shard);
        }
        self.health.retry(shard);
        self.changed_shards.insert(shard);
    }

    /// The commands that store what the leader has parked by itself.
    pub fn parkings(&self, at_ms: i64) -> impl Iterator<Item = Command> {
        let shards = self.health.unstored_parkings().iter();
        shards
            .map(move |(shard, by)| Command::Steer(Request { steer: Steer::Park(*shard), by: Some(by.clone()), at_ms }))
    }

    /// Calls off the queued moves that a change of the pins or the pause makes wrong.
    pub(super) fn note_steering(&mut self, before: &ClusterState, after: &ClusterState) {
        for (shard, ..) in after.records.pins.changes_since(&before.records.pins) {
            self.wishes.forget(*shard);
            if self.queue.get(*shard).is_some() {
                // Other moves were planned to make up for this one.
                self.call_off_all(|intent| matches!(intent.reason, Reason::Count | Reason::Grouping));
                self.call_off(*shard);
            }
        }

        for (shard, ..) in after.records.parked.changes_since(&before.records.parked) {
            self.note_parking(*shard);
        }

        if before.pause().is_none() && after.pause().is_some() {
            self.call_off_all(|intent| intent.reason.is_balancing());
        }
    }

    /// The executor to which a pin or a pending move sends `shard`, whether or not it can take it.
    pub(super) fn operators_target(&self, input: &Input<'_>, shard: ShardId) -> Option<(ExecutorId, Reason)> {
        let (name, reason) = match input.state.pin(shard, input.now_ms) {
            Some(pin) => (&pin.to, Reason::Pinned),
            None if self.wishes.pending.contains(&shard) => (&self.wishes.get(shard)?.to, Reason::Moved),
            None => return None,
        };
        let (id, _) = input.state.named(name)?;
        Some((id, reason))
    }

    /// Whether balancing must leave `shard` with `owner`, because an operator has moved it lately or has pinned it
    /// there.
    pub(super) fn is_held_by_operator(&self, input: &Input<'_>, owner: ExecutorId, shard: ShardId) -> bool {
        self.wishes.get(shard).is_some() || self.operators_target(input, shard).is_some_and(|(to, _)| to == owner)
    }

    /// Plans the moves that pins and wishes ask for, unless they must yield.
    pub(super) fn follow_operator(&mut self, input: &Input<'_>) {
        let pinned =
            input.state.pins(input.now_ms).map(|(shard, _)| shard).filter(|it| input.state.shard(*it).is_some());
        for shard in Vec::from_iter(pinned.chain(self.wishes.pending.iter().copied())) {
            let Some((to, reason)) = self.operators_target(input, shard) else { continue };
            let Some(from) = input.row(shard).state.owner() else { continue };

            if self.refuses(input.now, to, shard) {
                self.wishes.forget(shard);
            } else if from == to {
                // Once the shard is served there, the wish is fulfilled, and balancing leaves it alone for the full
                // time.
                if self.loading.get(to, shard).is_none() && self.wishes.pending.remove(&shard) {
                    self.wishes.until.set(shard, input.now.plus(HONOURED));
                }
            } else if self.queue.get(shard).is_none_or(|intent| intent.to != to) && self.can_receive(input, to) {
                self.call_off(shard);
                if self.is_at_rest(input, from, shard) {
                    self.count_move(from, to);
                    self.enqueue(shard, from, to, reason);
                }
            }
        }
    }
}
