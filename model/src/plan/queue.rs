//! The moves that are decided, but whose shards are still served by their owners.
//!
//! Such a move waits for its turn, or for its target to prepare the shard. The queue is indexed by shard, by target and
//! by owner, so that the planner never has to scan it.

use super::Reason;
use crate::ids::{ExecutorId, ShardId};
use crate::time::Tick;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// One decided move.
#[derive(Debug, Clone, Copy)]
pub(super) struct Intent {
    pub from: ExecutorId,
    pub to: ExecutorId,
    pub reason: Reason,
    pub stage: Stage,
}

/// How far a move has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It waits for its turn.
    Planned,
    /// Its target prepares the shard, until this time at most.
    Preparing(Tick),
    /// Preparing took too long. The move waits for its turn, and then goes on unprepared.
    Late,
}

/// The moves to one executor.
#[derive(Debug, Clone, Default)]
struct Inbox {
    /// The moves that are not being prepared, the most urgent first.
    waiting: BTreeSet<(Reason, ShardId)>,
    preparing: BTreeSet<ShardId>,
}

/// The queued moves, at most one for each shard.
#[derive(Debug, Clone, Default)]
pub(super) struct Queue {
    intents: BTreeMap<ShardId, Intent>,
    by_target: BTreeMap<ExecutorId, Inbox>,
    /// How many moves take a shard from each owner.
    leaving: BTreeMap<ExecutorId, usize>,
    /// Who prepares which shard. It is a persistent map, so that views can copy it cheaply.
    pub preparing: OrdMap<ShardId, ExecutorId>,
}

impl Queue {
    pub fn len(&self) -> usize {
        self.intents.len()
    }

    pub fn get(&self, shard: ShardId) -> Option<Intent> {
        self.intents.get(&shard).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ShardId, Intent)> {
        self.intents.iter().map(|(shard, intent)| (*shard, *intent))
    }

    /// How many moves come from `id`.
    pub fn count_from(&self, id: ExecutorId) -> usize {
        self.leaving.get(&id).copied().unwrap_or(0)
    }

    /// How many moves go to `id`.
    pub fn count_to(&self, id: ExecutorId) -> usize {
        self.by_target.get(&id).map_or(0, |inbox| inbox.waiting.len() + inbox.preparing.len())
    }

    /// The first executor above `after` to which a move goes.
    pub fn next_target(&self, after: Option<ExecutorId>) -> Option<ExecutorId> {
        let above = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_target.range((above, Bound::Unbounded)).next().map(|(id, _)| *id)
    }

    /// The moves to the executor `to` that are not being prepared, the most urgent first.
    pub fn waiting_for(&self, to: ExecutorId) -> impl Iterator<Item = (ShardId, Intent)> {
        let shards = self.by_target.get(&to).into_iter().flat_map(|inbox| &inbox.waiting);
        shards.map(|(_, shard)| (*shard, self.intents[shard]))
    }

    pub fn preparing_at(&self, to: ExecutorId) -> impl Iterator<Item = (ShardId, Intent)> {
        let shards = self.by_target.get(&to).into_iter().flat_map(|inbox| &inbox.preparing);
        shards.map(|shard| (*shard, self.intents[shard]))
    }

    /// Adds a move, or changes its stage.
    pub fn put(&mut self, shard: ShardId, intent: Intent) {
        self.remove(shard);
        self.intents.insert(shard, intent);
        *self.leaving.entry(intent.from).or_default() += 1;
        let inbox = self.by_target.entry(intent.to).or_default();
        if let Stage::Preparing(_) = intent.stage {
            inbox.preparing.insert(shard);
            self.preparing.insert(shard, intent.to);
        } else {
            inbox.waiting.insert((intent.reason, shard));
        }
    }

    pub fn remove(&mut self, shard: ShardId) -> Option<Intent> {
        let intent = self.intents.remove(&shard)?;

        let leaving = self.leaving.get_mut(&intent.from).expect("a move is counted at its owner");
        *leaving -= 1;
        if *leaving == 0 {
            self.leaving.remove(&intent.from);
        }

        let inbox = self.by_target.get_mut(&intent.to).expect("a move is listed at its target");
        if inbox.preparing.remove(&shard) {
            self.preparing.remove(&shard);
        } else {
            inbox.waiting.remove(&(intent.reason, shard));
        }
        if inbox.waiting.is_empty() && inbox.preparing.is_empty() {
            self.by_target.remove(&intent.to);
        }
        Some(intent)
    }
}
