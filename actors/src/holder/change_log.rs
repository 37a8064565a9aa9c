//! Logs the shards that an executor gains and loses.
//!
//! One change can affect thousands of shards. So the shards of a change share one log line. Each shard gets a line of
//! its own only at debug level.

use crate::shard_log::ShardSummary;
use leasehold_model::{ExecutorId, Revision, ShardEpoch, ShardId};
use std::collections::BTreeMap;

/// What happened to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    /// The fence no longer admits it, since this revision and for this cause.
    Closed(Revision, &'static str),
    /// The host has ended its work on it.
    LetGo,
    Gained(Revision),
}

/// The changes that have not been logged yet.
#[derive(Debug, Default)]
pub(super) struct ChangeLog(BTreeMap<(Change, ExecutorId), ShardSummary>);

impl ChangeLog {
    pub(super) fn add(&mut self, executor: ExecutorId, change: Change, shard: ShardId, epoch: ShardEpoch) {
        self.0.entry((change, executor)).or_default().add(shard, epoch);

        let shard = shard.0;
        let epoch = epoch.get();
        match change {
            Change::Closed(Revision(revision), cause) => {
                tracing::debug!(shard, epoch, %executor, revision, cause, "shard not admitted any more");
            }
            Change::LetGo => tracing::debug!(shard, epoch, %executor, "shard let go of"),
            Change::Gained(Revision(revision)) => tracing::debug!(shard, epoch, %executor, revision, "shard gained"),
        }
    }

    pub(super) fn flush(&mut self) {
        for ((change, executor), summary) in std::mem::take(&mut self.0) {
            let shards = summary.count();
            let shard_ids = summary.ids();
            let epochs = summary.epochs();
            match change {
                Change::Closed(Revision(revision), cause) => {
                    tracing::info!(shards, shard_ids, epochs, %executor, revision, cause, "shards not admitted any more");
                }
                Change::LetGo => tracing::info!(shards, shard_ids, epochs, %executor, "shards let go of"),
                Change::Gained(Revision(revision)) => {
                    tracing::info!(shards, shard_ids, epochs, %executor, revision, "shards gained");
                }
            }
        }
    }
}
