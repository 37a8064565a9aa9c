//! Notices that a unit has lost track of the leader, although its links work.
//!
//! A unit's gateway and executors ask its own manager who leads, and the manager learns that from the election. If the
//! election's sessions fail while the unit still reads the rows, the manager misses the next leader. Every manager says
//! in its row whether it leads, so the rows can answer instead. If the executors get no lease even so, the unit has a
//! fault.

use super::CONFIRMED_AFTER;
use super::note::Note;
use crate::ids::Address;
use crate::time::Tick;
use std::time::Duration;

/// How long a unit's executors may ask for a lease in vain, while those of another unit have one.
const LEASE_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(super) struct LeaderWatch {
    /// The other manager that leads, according to this unit's manager.
    known: Option<Address>,
    /// A different leader that the rows name, and since when they do.
    in_rows: Option<(Tick, Address)>,
    /// Since when the executors have asked in vain while another unit had a lease.
    in_vain_since: Option<Tick>,
}

impl LeaderWatch {
    /// Records whom this unit's manager takes for the leader.
    pub fn manager_knows(&mut self, leader: Option<&Address>) {
        if self.known.as_ref() != leader {
            self.known = leader.cloned();
            self.in_rows = None;
        }
    }

    /// Compares this unit with the rows of the `others`. `asks_in_vain` says whether its executors get no lease.
    pub fn read(&mut self, now: Tick, others: &[&Note], asks_in_vain: bool) {
        let leaders = || others.iter().filter(|it| it.leads).filter_map(|it| it.manager.as_ref());
        let is_known = leaders().any(|leader| Some(leader) == self.known.as_ref());
        let unknown_leader = if is_known { None } else { leaders().next() };
        if self.in_rows.as_ref().map(|(_, leader)| leader) != unknown_leader {
            self.in_rows = unknown_leader.map(|leader| (now, leader.clone()));
        }

        if asks_in_vain && others.iter().any(|it| it.can_work) {
            self.in_vain_since.get_or_insert(now);
        } else {
            self.in_vain_since = None;
        }
    }

    /// Records that the rows were not read for a while. Nobody may have had a lease in that time.
    pub const fn missed_rows(&mut self) {
        self.in_vain_since = None;
    }

    /// The leader that the rows name, if this unit's manager has failed to learn of it.
    ///
    /// The election is usually ahead of the rows, so they win only after the row of a vanished leader has expired.
    pub fn missed_leader(&self, now: Tick) -> Option<&Address> {
        let (since, leader) = self.in_rows.as_ref()?;
        if now.since(*since) >= CONFIRMED_AFTER { Some(leader) } else { None }
    }

    /// Whether the executors have asked in vain for [`LEASE_PATIENCE`].
    pub fn gets_no_lease(&self, now: Tick) -> bool {
        self.in_vain_since.is_some_and(|since| now.since(since) >= LEASE_PATIENCE)
    }
}
