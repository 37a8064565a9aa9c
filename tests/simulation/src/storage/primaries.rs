//! The managers' store fails over to an asynchronous replica, while the former primary goes on committing (W9).

use super::Storage;
use crate::world::{Event, lock};
use leasehold_model::Address;
use leasehold_model::timeline::switchover::ManagerNote;
use leasehold_persistence::election::MemoryElections;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The servers that take writes. Each has an election of its own.
pub struct Primaries {
    timeline: u32,
    current: Arc<MemoryElections>,
    /// With the one host that still uses it.
    former: Option<(String, Arc<MemoryElections>)>,
    /// The managers' notes, by the timeline of the server that has them.
    pub notes: BTreeMap<(u32, Address), ManagerNote>,
    /// How many managers have been started.
    runs: u64,
}

impl Primaries {
    /// The timeline of the server that `host` uses.
    pub fn timeline_of(&self, host: &str) -> u32 {
        let is_left_behind = self.former.as_ref().is_some_and(|(user, _)| user == host);
        self.timeline - u32::from(is_left_behind)
    }

    /// One empty primary.
    pub fn on_timeline(timeline: u32) -> Self {
        let current = Arc::new(MemoryElections::new());
        current.data().set_timeline(Some(timeline));
        Self { timeline, current, former: None, notes: BTreeMap::new(), runs: 0 }
    }
}

impl Storage {
    /// The newest primary.
    pub(super) fn primary(&self) -> Arc<MemoryElections> {
        Arc::clone(&lock(&self.primaries).current)
    }

    /// The former primary, if `host` still uses that.
    pub(super) fn former_primary(&self, host: &str) -> Option<Arc<MemoryElections>> {
        lock(&self.primaries).former.as_ref().filter(|(user, _)| user == host).map(|(_, former)| Arc::clone(former))
    }

    /// A replica becomes the primary of everybody but `left_behind`.
    pub fn promote(&self, left_behind: &str) {
        let mut primaries = lock(&self.primaries);
        let promoted = Primaries::on_timeline(primaries.timeline + 1);
        promoted.current.data().restore(&primaries.current.data().snapshot());
        let former = std::mem::replace(&mut primaries.current, promoted.current);
        primaries.former = Some((left_behind.to_owned(), former));
        primaries.timeline = promoted.timeline;
        self.world.happen(Event::Promoted);
    }

    /// A number that no manager has had.
    pub fn next_run(&self) -> u64 {
        let mut primaries = lock(&self.primaries);
        primaries.runs += 1;
        primaries.runs
    }

    /// The former primary confirms and commits nothing more.
    pub fn demote(&self) {
        if let Some((_, former)) = lock(&self.primaries).former.take() {
            former.data().set_timeline(None);
        }
    }
}
