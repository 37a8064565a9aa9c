//! Detects a failover of the managers' PostgreSQL database, and keeps epochs unique across it.
//!
//! PostgreSQL begins a new *timeline* each time a replica is promoted. If the server's timeline is later than the
//! stored one, the database has failed over and may have lost commits. Those commits may have granted epochs, which
//! must not be granted again. So new epochs start above an *epoch base*. Each failover raises that base by more epochs
//! than a shard can use on one timeline.
//!
//! If the server's timeline is earlier than one on which leases were granted, the database has gone back. An operator
//! can accept that. This begins a new *era*, which outranks all timelines of earlier eras.

pub mod memory;
pub mod switchover;

use crate::ids::ShardEpoch;
use crate::records::{Record, RecordKey};
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many epochs a shard can use on one timeline.
const EPOCHS_PER_TIMELINE: u64 = 1 << 32;

/// The identity and the timeline that a PostgreSQL primary reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerTimeline {
    /// PostgreSQL's system identifier, which a primary shares with its replicas. 0 if the server refuses to say.
    pub system: u64,
    /// The timeline's number. It rises each time a replica is promoted.
    pub number: u32,
}

impl ServerTimeline {
    pub(crate) const fn is_later_than(self, other: Self) -> bool {
        self.system == other.system && self.number > other.number
    }
}

/// The timeline on which a leader grants. Executors and managers remember it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timeline {
    /// The leader's server.
    pub server: ServerTimeline,
    /// Rises when an operator accepts an earlier timeline.
    pub era: u32,
    /// Every epoch that is granted on this timeline is greater than this value.
    pub epoch_base: ShardEpoch,
    /// Whether this timeline forbids grants on earlier timelines. False if `leadership.demotion_time` is empty.
    pub is_binding: bool,
}

impl Timeline {
    /// Whether this one is later than `other`. Timelines of different systems have no order.
    #[must_use]
    pub fn outranks(&self, other: &Self) -> bool {
        self.server.system == other.server.system && (self.era, self.server.number) > (other.era, other.server.number)
    }

    /// Combines two timelines of one system. The result is the later timeline, with the higher of the two epoch bases.
    #[must_use]
    pub(crate) fn merge(self, other: Self) -> Self {
        let later = if other.outranks(&self) { other } else { self };
        Self { epoch_base: self.epoch_base.max(other.epoch_base), ..later }
    }

    /// The era after this timeline's era. Its epoch base is above every epoch that this timeline can have granted.
    pub(crate) fn next_era(&self) -> Era {
        Era { number: self.era.saturating_add(1), epoch_base: raise(self.epoch_base, 1) }
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timeline {}", self.server.number)?;
        if self.era > 0 { write!(f, " of era {}", self.era) } else { Ok(()) }
    }
}

/// Raises an epoch base above all epochs that this many `timelines` can have used.
fn raise(base: ShardEpoch, timelines: u32) -> ShardEpoch {
    let base = base.get().saturating_add(u64::from(timelines) * EPOCHS_PER_TIMELINE);
    ShardEpoch::new(base).unwrap_or(ShardEpoch::MAX).min(ShardEpoch::GREATEST_FLOOR)
}

/// The timeline on which the stored state is known to be complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct StoredTimeline {
    number: u32,
    /// Every new epoch is greater than this value, and so greater than any epoch that a lost commit may have granted.
    epoch_base: ShardEpoch,
    #[serde(default, skip_serializing_if = "is_zero")]
    era: u32,
}

const fn is_zero(era: &u32) -> bool {
    *era == 0
}

/// Stored when an operator goes back to an earlier timeline.
///
/// It is a record of its own, so that an older manager, which does not know eras, leaves it untouched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Era {
    number: u32,
    /// Above all epochs of the timelines that were given up.
    epoch_base: ShardEpoch,
}

/// The key of the only record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Current;

impl RecordKey for Current {
    fn to_text(&self) -> String {
        "current".to_owned()
    }

    fn from_text(_: &str) -> Option<Self> {
        Some(Self)
    }
}

impl Record for StoredTimeline {
    type Key = Current;
    const TABLE: &'static str = "timeline";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl Record for Era {
    type Key = Current;
    const TABLE: &'static str = "era";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl ClusterState {
    /// The same state, as read from a server on this timeline.
    #[must_use]
    pub fn read_from_server(self, server_timeline: Option<ServerTimeline>) -> Self {
        Self { server_timeline, ..self }
    }

    fn stored_timeline(&self) -> Option<&StoredTimeline> {
        self.records.timeline.get(&Current)
    }

    fn era(&self) -> Era {
        self.records.era.get(&Current).copied().unwrap_or_default()
    }

    pub(crate) fn epoch_base(&self) -> ShardEpoch {
        self.stored_timeline().map_or(ShardEpoch::NEVER_OWNED, |stored| stored.epoch_base).max(self.era().epoch_base)
    }

    /// The timeline that this state was read on. Its epoch base allows for failovers that are not stored yet.
    pub(crate) fn timeline(&self, is_binding: bool) -> Option<Timeline> {
        let server = self.server_timeline?;
        // `pg_upgrade` resets the timeline's number, so the epoch base cannot be computed from that number. Instead,
        // the stored base is raised once for each failover since it was stored.
        let failovers = self.stored_timeline().map_or(0, |stored| server.number.saturating_sub(stored.number));
        Some(Timeline { server, era: self.era().number, epoch_base: raise(self.epoch_base(), failovers), is_binding })
    }

    pub(crate) fn has_stored(&self, timeline: &Timeline) -> bool {
        self.stored_timeline()
            .is_some_and(|stored| stored.era == timeline.era && stored.number == timeline.server.number)
    }

    /// Whether this state may lack commits that gave shards to executors. That is possible after a failover, and at the
    /// start of a new era.
    pub(crate) fn may_lack_commits(&self, timeline: &Timeline) -> bool {
        self.stored_timeline().map_or(0, |stored| stored.era) < timeline.era || self.has_failed_over(timeline)
    }

    pub(crate) fn has_failed_over(&self, timeline: &Timeline) -> bool {
        self.stored_timeline().is_some_and(|stored| stored.number < timeline.server.number)
    }

    /// Returns whether anything changed.
    pub(crate) fn store_timeline(&mut self, Timeline { server, era, epoch_base, .. }: Timeline) -> bool {
        self.records.timeline.insert(Current, StoredTimeline { number: server.number, epoch_base, era })
    }

    /// Returns whether anything changed.
    pub(crate) fn store_era(&mut self, era: Era) -> bool {
        self.records.era.insert(Current, era)
    }
}
