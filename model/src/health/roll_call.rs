//! C4: hosts that are about to get many shards show first that they are alive.

use crate::ids::ExecutorId;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::time::Duration;

/// How long a host has to answer.
const PATIENCE: Duration = Duration::from_millis(500);
/// A host that was heard this recently is not asked. So those that answered get the part of the silent without more delay.
const RECENT: Duration = Duration::from_secs(1);
/// The most hosts that are asked at a time. Thousands of answers would be late because of each other.
const MAX_ASKED: usize = 256;

#[derive(Debug, Clone, Default)]
pub(super) struct RollCall {
    asked_until: OrdMap<ExecutorId, Tick>,
    silent: OrdSet<ExecutorId>,
}

impl RollCall {
    /// Returns whether `id` is to be prompted.
    pub fn ask(&mut self, now: Tick, id: ExecutorId, heard_at: Tick) -> bool {
        let asks = now.since(heard_at) >= RECENT && self.asked_until.len() < MAX_ASKED && !self.awaits(id);
        self.asked_until.extend(asks.then(|| (id, now.plus(PATIENCE))));
        asks
    }

    pub fn awaits(&self, id: ExecutorId) -> bool {
        self.asked_until.contains_key(&id)
    }

    pub fn is_silent(&self, id: ExecutorId) -> bool {
        self.silent.contains(&id)
    }

    /// Returns whether `id` owed an answer.
    pub fn forget(&mut self, id: ExecutorId) -> bool {
        self.asked_until.remove(&id).is_some() | self.silent.remove(&id).is_some()
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        self.asked_until.values().min().copied()
    }

    /// Returns those whose time has run out.
    pub fn expire(&mut self, now: Tick) -> Vec<ExecutorId> {
        let late: Vec<_> = self.asked_until.iter().filter(|(_, until)| **until <= now).map(|(id, _)| *id).collect();
        for id in &late {
            self.asked_until.remove(id);
            self.silent.insert(*id);
        }
        late
    }
}
