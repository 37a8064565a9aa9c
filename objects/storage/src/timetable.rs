//! Keeps the time at which each shard must be read next, and finds the shards whose time has come.

use std::collections::{BTreeMap, BTreeSet};

/// One time for each shard, in Unix milliseconds.
#[derive(Debug, Default)]
pub struct Timetable {
    by_shard: BTreeMap<u32, i64>,
    by_time: BTreeSet<(i64, u32)>,
}

impl Timetable {
    /// Schedules a read of `shard` for the time `at`, unless one is scheduled for that time or earlier. Returns whether
    /// the shard's time has changed.
    pub fn note(&mut self, shard: u32, at: i64) -> bool {
        let is_earlier = self.by_shard.get(&shard).is_none_or(|known| at < *known);
        if is_earlier {
            if let Some(known) = self.by_shard.insert(shard, at) {
                self.by_time.remove(&(known, shard));
            }
            self.by_time.insert((at, shard));
        }
        is_earlier
    }

    /// The earliest time, or `i64::MAX`.
    #[must_use]
    pub fn first(&self) -> i64 {
        self.by_time.first().map_or(i64::MAX, |(at, _)| *at)
    }

    /// Removes the earliest time and its shard, if that has come.
    pub fn take_due(&mut self, now: i64) -> Option<(i64, u32)> {
        if self.first() > now {
            return None;
        }
        let (at, shard) = self.by_time.pop_first()?;
        self.by_shard.remove(&shard);
        Some((at, shard))
    }

    /// The shards whose time has come.
    pub fn due(&self, now: i64) -> impl Iterator<Item = u32> {
        self.by_time.range(..=(now, u32::MAX)).map(|(_, shard)| *shard)
    }
}
