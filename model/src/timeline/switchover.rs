//! Tells a planned switchover of PostgreSQL from a failover that may have lost commits.
//!
//! After a failover, a leader waits, because a leader on the former primary may still grant, and may have given out
//! shards that the store does not show. A *switchover* is a change of timeline for which the managers can rule out
//! both. Each keeps a [`ManagerNote`] in the database for that. A manager *appears* on a timeline by naming it in its
//! note, which promises that it does not lead on an earlier one.
//!
//! The proof assumes that only managers which the former leader knew can lead on the former primary. So a manager must
//! not start during the switchover, and then find only the former primary.

use super::{Current, ServerTimeline, Timeline};
use crate::ids::{Address, Revision};
use crate::records::Record;
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Identifies one run of a manager's process. A restarted manager has forgotten its leaderships, so it gets a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunId(pub u64);

/// The managers of a cluster. The run is `None` for a manager that keeps no note.
pub(super) type Runs = BTreeMap<Address, Option<RunId>>;

/// What a manager tells the other managers about timelines.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManagerNote {
    pub(super) run: RunId,
    /// The latest timeline on which this manager knows that leases were granted.
    pub(super) granted: Option<Timeline>,
    pub(super) appeared_on: Option<ServerTimeline>,
    /// Its last leadership, if that was on another timeline than `appeared_on`.
    pub(super) led: Option<PastLeadership>,
}

/// How far a leadership has come.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct PastLeadership {
    pub server: ServerTimeline,
    /// The last revision that it may have announced.
    pub revision: Revision,
    /// The managers that were listed last. `None` if the leadership ended before it had read the list.
    pub knew: Option<Runs>,
}

/// The managers that one server lists, with their notes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ManagerList {
    /// The server that the list was read from.
    pub server: ServerTimeline,
    /// The note is `None` if the manager keeps none that this release can read.
    pub notes: BTreeMap<Address, Option<ManagerNote>>,
}

impl ManagerList {
    pub(super) fn runs(&self) -> Runs {
        self.notes.iter().map(|(address, note)| (address.clone(), note.as_ref().map(|it| it.run))).collect()
    }

    /// The timelines of this server's system on which leases were granted.
    pub(crate) fn granted(&self) -> impl Iterator<Item = Timeline> {
        let granted = self.notes.values().flatten().filter_map(|note| note.granted);
        granted.filter(|timeline| timeline.server.system == self.server.system)
    }

    fn has_appeared(&self, address: &Address, run: Option<RunId>) -> bool {
        let Some(Some(note)) = self.notes.get(address) else { return false };
        Some(note.run) == run && note.appeared_on == Some(self.server)
    }

    fn have_all_appeared(&self, managers: &Runs) -> bool {
        managers.iter().all(|(address, run)| self.has_appeared(address, *run))
    }

    /// Whether the timeline that began at `fork` has all commits of the one before, on which nobody leads any more.
    pub(crate) fn proves_switchover(&self, fork: Fork) -> bool {
        if self.server.number != fork.timeline || !self.have_all_appeared(&self.runs()) {
            return false;
        }

        let former_server = ServerTimeline { number: fork.timeline.saturating_sub(1), ..self.server };
        let leaderships = self.notes.values().flatten().filter_map(|note| note.led.as_ref());
        let former_leaderships = Vec::from_iter(leaderships.filter(|led| led.server == former_server));
        if former_leaderships.iter().any(|led| led.revision > fork.revision) {
            return false;
        }

        let mut last_leaderships = former_leaderships.into_iter().filter(|led| led.revision == fork.revision);
        last_leaderships.any(|led| led.knew.as_ref().is_some_and(|knew| self.have_all_appeared(knew)))
    }
}

/// The last revision that a timeline has inherited from the one before.
///
/// It is stored with the first write on the new timeline. That write reuses the revision of a lost commit, if there is
/// one, so the next leader could not tell otherwise that a commit is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fork {
    timeline: u32,
    revision: Revision,
}

impl Record for Fork {
    type Key = Current;
    const TABLE: &'static str = "fork";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl ClusterState {
    /// Where `timeline` began. `None` unless it directly follows the stored timeline.
    pub(crate) fn fork(&self, timeline: &Timeline) -> Option<Fork> {
        let stored = self.stored_timeline()?;
        let number = timeline.server.number;
        if stored.era != timeline.era || stored.number.checked_add(1) != Some(number) {
            return None;
        }

        match self.records.fork.get(&Current) {
            Some(fork) if fork.timeline == number => Some(*fork),
            Some(_) | None => Some(Fork { timeline: number, revision: self.revision }),
        }
    }

    /// Returns whether anything changed.
    pub(crate) fn store_fork(&mut self, fork: Fork) -> bool {
        self.records.fork.insert(Current, fork)
    }
}
