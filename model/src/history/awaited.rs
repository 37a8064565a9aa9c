//! Measures how long the shards of a transfer were not served.
//!
//! The entry is written when the shards are assigned, but the gap ends only when the new owner serves them. So the
//! entry is completed later. If some shards take much longer than others, the transfer is split.

use super::recorder::runs;
use super::{Entry, MAX_RUNS, MAX_TRANSFERS, Transfer};
use crate::ids::{Revision, ShardEpoch, ShardId};
use crate::leader::millis;
use crate::time::Tick;
use std::time::Duration;

/// Shards that come into service within this time of each other stay in one transfer. The gap recorded for that
/// transfer ends when the last of them is served.
const TOGETHER: Duration = Duration::from_millis(500);

/// A transfer whose shards are not all served yet.
#[derive(Debug)]
pub(super) struct Awaited {
    pub revision: Revision,
    /// The index of the transfer in its entry.
    transfer: usize,
    /// When its shards were last served.
    pub since: Tick,
    /// The shards that are not served yet, ascending.
    pending: Vec<(ShardId, ShardEpoch)>,
    /// The shards that are served by now, and still belong to this transfer. `first` and `last` are when the first and
    /// the last of them came into service.
    served: Vec<(ShardId, ShardEpoch)>,
    first: Tick,
    last: Tick,
}

impl Awaited {
    pub const fn new(revision: Revision, transfer: usize, since: Tick, pending: Vec<(ShardId, ShardEpoch)>) -> Self {
        Self { revision, transfer, since, pending, served: Vec::new(), first: since, last: since }
    }

    pub fn awaits(&self, shard: ShardId) -> bool {
        self.pending.binary_search_by_key(&shard, |(pending, _)| *pending).is_ok()
    }

    pub const fn is_over(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether `ended` selects any shard that this transfer still waits for.
    pub fn concerns(&self, ended: impl Fn(ShardId) -> bool) -> bool {
        self.pending.iter().any(|(shard, _)| ended(*shard))
    }

    /// Ends the wait for the shards that `ended` selects, and updates `entry`. Returns the transfer that lists them.
    pub fn end<'a>(&mut self, now: Tick, entry: &'a mut Entry, ended: impl Fn(ShardId) -> bool) -> &'a Transfer {
        let runs_listed: usize = entry.transfers.iter().map(|it| it.shards.len()).sum();
        let has_room = entry.transfers.len() < MAX_TRANSFERS && runs_listed + self.served.len() * 2 <= MAX_RUNS;
        if !self.served.is_empty() && now.since(self.first) > TOGETHER && has_room {
            self.split(entry);
        }

        if self.served.is_empty() {
            self.first = now;
        }
        self.last = now;
        self.served.extend(self.pending.extract_if(.., |(shard, _)| ended(*shard)));

        let transfer = &mut entry.transfers[self.transfer];
        transfer.not_served_ms = self.pending.is_empty().then(|| millis(now.since(self.since)));
        transfer
    }

    /// Closes the transfer with the shards that are served, and gives the others a new one.
    fn split(&mut self, entry: &mut Entry) {
        let with = |shards: &[(ShardId, ShardEpoch)], not_served_ms| {
            let count = u32::try_from(shards.len()).expect("at most 65,536 shards");
            Transfer { count, shards: runs(shards).collect(), not_served_ms, ..entry.transfers[self.transfer].clone() }
        };
        self.served.sort_unstable();
        let closed = with(&self.served, Some(millis(self.last.since(self.since))));
        let rest = with(&self.pending, None);

        entry.transfers[self.transfer] = closed;
        self.transfer = entry.transfers.len();
        entry.transfers.push(rest);
        self.served.clear();
    }
}
