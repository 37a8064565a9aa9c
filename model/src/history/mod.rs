//! The history of ownership, which tells operators what moved, why, and for how long it was not served.
//!
//! There is one [`Entry`] for each commit that moved shards, removed an executor or took an operator's request. The
//! [`Recorder`] writes the entries, and a [`Query`] selects them. No decision of the protocol depends on the history.

mod awaited;
mod facts;
mod recorder;
mod replacements;

pub use facts::{Lapse, LastWord, Motive, Remark};
pub use recorder::{History, HistoryWrite, Prepared, Recorder};

use crate::ids::{ExecutorName, Revision, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many entries are kept.
pub const KEPT: usize = 10_000;
/// The most transfers that an entry lists separately, and the most names that it lists as gone.
pub const MAX_TRANSFERS: usize = 256;
/// The most runs of consecutive shards that an entry lists. Further shards are only counted.
pub const MAX_RUNS: usize = 8192;
/// A page of entries ends once its estimated size reaches this many bytes.
const PAGE_BYTES: usize = 2 << 20;

/// What one commit did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The commit.
    pub revision: Revision,
    /// Unix milliseconds, by the leader's wall clock.
    pub at_ms: i64,
    /// Its changes of ownership.
    pub transfers: Vec<Transfer>,
    /// The names that left the cluster.
    pub left: Vec<ExecutorName>,
}

/// Consecutive shards at one epoch: the first, the last, the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run(pub u32, pub u32, pub u64);

/// Shards that went from one owner to another for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Transfer {
    /// The number of shards. It is 0 for an operator's request, which moves nothing by itself.
    pub count: u32,
    /// The shards, ascending. The list is incomplete if the entry has reached [`MAX_RUNS`].
    pub shards: Vec<Run>,
    /// The last owner, if one is known.
    pub from: Option<ExecutorName>,
    /// The new owner, if any.
    pub to: Option<ExecutorName>,
    /// Why, for people.
    pub cause: String,
    /// The operator who asked, with the reason given.
    pub asked_by: Option<String>,
    /// When the last owner was last known to serve them, in Unix milliseconds.
    pub since_ms: Option<i64>,
    /// The time from `since_ms` until the new owner served the shards. `None` if that is unknown.
    pub not_served_ms: Option<u64>,
}

/// Selects entries, and transfers within them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Query {
    /// Only later commits.
    pub after: Revision,
    /// Only this shard.
    pub shard: Option<ShardId>,
    /// Only what came from this executor or went to it.
    pub executor: Option<ExecutorName>,
    /// Only from this time on, in Unix milliseconds.
    pub since_ms: Option<i64>,
}

impl Query {
    /// The part of `entry` that is asked for, if any.
    #[must_use]
    pub fn select(&self, entry: &Entry) -> Option<Entry> {
        if entry.revision <= self.after || Some(entry.at_ms) < self.since_ms {
            return None;
        }
        let transfers: Vec<_> = entry.transfers.iter().filter_map(|transfer| self.narrow(transfer)).collect();
        let wanted = |name: &&ExecutorName| self.shard.is_none() && self.executor.as_ref().is_none_or(|it| it == *name);
        let left: Vec<_> = entry.left.iter().filter(wanted).cloned().collect();
        if transfers.is_empty() && left.is_empty() {
            return None;
        }
        Some(Entry { transfers, left, ..*entry })
    }

    fn narrow(&self, transfer: &Transfer) -> Option<Transfer> {
        if self.executor.is_some() && self.executor != transfer.from && self.executor != transfer.to {
            return None;
        }
        let Some(ShardId(shard)) = self.shard else { return Some(transfer.clone()) };
        let Run(.., epoch) = transfer.shards.iter().find(|Run(first, last, _)| (*first..=*last).contains(&shard))?;
        Some(Transfer { count: transfer.count.min(1), shards: vec![Run(shard, shard, *epoch)], ..transfer.clone() })
    }

    /// The first selected entries that fit into one answer. Empty when there are no more.
    #[must_use]
    pub fn page(&self, entries: &[Arc<Entry>]) -> Vec<Entry> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for entry in entries.iter().filter_map(|entry| self.select(entry)) {
            if bytes >= PAGE_BYTES {
                break;
            }
            // This is a generous estimate of the entry's encoded size.
            bytes += entry.transfers.iter().map(|it| 4096 + 24 * it.shards.len()).sum::<usize>();
            bytes += 160 * entry.left.len();
            page.push(entry);
        }
        page
    }
}

/// For each executor, how many milliseconds the shards that it lost were not served. Only the time after `since_ms`
/// counts, and gaps that overlap count once.
#[must_use]
pub fn not_served(entries: &[Arc<Entry>], since_ms: i64) -> BTreeMap<&ExecutorName, u64> {
    let transfers = entries.iter().flat_map(|entry| &entry.transfers);
    let mut gaps: Vec<_> =
        transfers.filter_map(|it| Some((it.since_ms?, it.not_served_ms?, it.from.as_ref()?))).collect();
    gaps.sort_unstable();

    let mut sums = BTreeMap::new();
    for (start, length, name) in gaps {
        let (sum, counted_until) = sums.entry(name).or_insert((0, since_ms));
        let end = start.saturating_add_unsigned(length);
        if end > *counted_until {
            *sum += end.abs_diff(start.max(*counted_until));
            *counted_until = end;
        }
    }
    sums.into_iter().filter(|(_, (sum, _))| *sum > 0).map(|(name, (sum, _))| (name, sum)).collect()
}

/// The executors whose sum in [`not_served`] is incomplete, because the length of one of their gaps is unknown.
#[must_use]
pub fn with_unknown_gaps(entries: &[Arc<Entry>], since_ms: i64) -> BTreeSet<&ExecutorName> {
    let transfers = entries.iter().filter(|entry| entry.at_ms >= since_ms).flat_map(|entry| &entry.transfers);
    transfers.filter(|it| it.to.is_some() && it.not_served_ms.is_none()).filter_map(|it| it.from.as_ref()).collect()
}
