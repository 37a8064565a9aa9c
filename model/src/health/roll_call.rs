//! Asks hosts that are about to get many shards to show first that they are alive.
//!
//! A host that has died keeps its lease for a while, and shards given to it would stay unserved until the lease lapses.
//! So the host is prompted to renew. If it does not do so in time, it counts as silent and gains no shards.

use crate::ids::ExecutorId;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::time::Duration;

/// How long a host has to answer.
const PATIENCE: Duration = Duration::from_millis(500);
/// A host is not asked if the leader has heard from it within this time. So if one host fails to answer, its shards can
/// go at once to the hosts that have just answered.
const RECENT: Duration = Duration::from_secs(1);
/// The most hosts that are asked at a time. If thousands answered at once, their renewals would queue at the leader and
/// miss the deadline.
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
        if asks {
            self.asked_until.insert(id, now.plus(PATIENCE));
        }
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
        let was_asked = self.asked_until.remove(&id).is_some();
        let was_silent = self.silent.remove(&id).is_some();
        was_asked || was_silent
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        self.asked_until.values().min().copied()
    }

    /// Marks the hosts that have not answered in time as silent, and returns them.
    pub fn expire(&mut self, now: Tick) -> Vec<ExecutorId> {
        let late: Vec<_> = self.asked_until.iter().filter(|(_, until)| **until <= now).map(|(id, _)| *id).collect();
        for id in &late {
            self.asked_until.remove(id);
            self.silent.insert(*id);
        }
        late
    }
}
