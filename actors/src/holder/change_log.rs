//! Logs the shards that a holder gains and loses: one line for each change, single shards at debug level.

use crate::shard_log::ShardSummary;
use leasehold_model::{ExecutorId, Revision, ShardEpoch, ShardId};
use std::collections::BTreeMap;

/// What happened to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Closed(Revision, &'static str),
    LetGo,
    Gained(Revision),
}

/// The changes that have not been logged yet.
#[derive(Debug, Default)]
pub(super) struct ChangeLog(BTreeMap<(Change, ExecutorId), ShardSummary>);

impl ChangeLog {
    pub(super) fn add(&mut self, executor: ExecutorId, change: Change, shard: ShardId, epoch: ShardEpoch) {
        self.0.entry((change, executor)).or_default().add(shard, epoch);
        let (shard, epoch) = (shard.0, epoch.get());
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
            let (shards, shard_ids, epochs) = (summary.count(), summary.ids(), summary.epochs());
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
