//! The managers' store fails over to an asynchronous replica, while the former primary goes on committing (W9).

use super::Storage;
use crate::world::{Event, lock};
use leasehold_persistence::election::MemoryElections;
use std::sync::Arc;

/// The servers that take writes. Each has an election of its own.
pub struct Primaries {
    timeline: u32,
    current: Arc<MemoryElections>,
    /// With the one host that still uses it.
    former: Option<(String, Arc<MemoryElections>)>,
}

impl Primaries {
    /// One empty primary.
    pub fn on_timeline(timeline: u32) -> Self {
        let current = Arc::new(MemoryElections::new());
        current.data().set_timeline(Some(timeline));
        Self { timeline, current, former: None }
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
        *primaries = Primaries { former: Some((left_behind.to_owned(), Arc::clone(&primaries.current))), ..promoted };
        self.world.happen(Event::Promoted);
    }

    /// The former primary confirms and commits nothing more.
    pub fn demote(&self) {
        if let Some((_, former)) = lock(&self.primaries).former.take() {
            former.data().set_timeline(None);
        }
    }
}
