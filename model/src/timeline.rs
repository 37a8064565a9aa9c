//! PostgreSQL's timeline. A later one than the stored shows that the database has failed over, and may have lost commits.

use crate::ids::ShardEpoch;
use crate::records::{Record, RecordKey};
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};

/// The epochs that a shard can use on one timeline.
const EPOCHS_PER_TIMELINE: u64 = 1 << 32;

/// The timeline on which the stored state is known to be complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Timeline {
    pub number: u32,
    /// New epochs are above this one, and so above all that lost commits may have minted.
    epoch_base: ShardEpoch,
}

/// The key of the only record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Current;

impl RecordKey for Current {
    fn to_text(&self) -> String {
        "current".to_owned()
    }

    fn from_text(_: &str) -> Option<Self> {
        Some(Self)
    }
}

impl Record for Timeline {
    type Key = Current;
    const TABLE: &'static str = "timeline";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl ClusterState {
    /// The same state, as read from a server on this timeline.
    #[must_use]
    pub fn read_on_timeline(self, server_timeline: Option<u32>) -> Self {
        Self { server_timeline, ..self }
    }

    pub(crate) fn stored_timeline(&self) -> Option<u32> {
        self.records.timeline.get(&Current).map(|timeline| timeline.number)
    }

    pub(crate) fn epoch_base(&self) -> ShardEpoch {
        self.records.timeline.get(&Current).map_or(ShardEpoch::NEVER_OWNED, |timeline| timeline.epoch_base)
    }

    /// The base rises by the difference, because `pg_upgrade` starts the numbers again. Returns whether anything changed.
    pub(crate) fn store_timeline(&mut self, number: u32) -> bool {
        let failovers = self.stored_timeline().map_or(0, |stored| number.saturating_sub(stored));
        let base = self.epoch_base().get().saturating_add(u64::from(failovers) * EPOCHS_PER_TIMELINE);
        let epoch_base = ShardEpoch::new(base).unwrap_or(ShardEpoch::MAX).min(ShardEpoch::GREATEST_FLOOR);
        self.records.timeline.insert(Current, Timeline { number, epoch_base })
    }
}
