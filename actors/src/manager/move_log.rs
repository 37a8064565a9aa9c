//! Logs the changes of ownership of one commit.

use crate::shard_log::{ShardSummary, short_list};
use leasehold_model::ExecutorId;
use leasehold_model::command::Move;
use leasehold_model::state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Change {
    shards: ShardSummary,
    from: BTreeSet<ExecutorId>,
    to: BTreeSet<ExecutorId>,
}

/// Logs one line for each cause among `moves`, and at debug level also one for each shard.
pub(super) fn log_moves(state: &ClusterState, moves: &[Move]) {
    let name = |id: ExecutorId| state.executor(id).map_or_else(|| id.to_string(), |row| row.name.to_string());
    let names = |ids: &BTreeSet<_>| (!ids.is_empty()).then(|| short_list(ids.iter().copied().map(name)));
    let revision = state.revision.0;

    let mut changes = BTreeMap::<_, Change>::new();
    for Move { shard, from, to, cause } in moves {
        let epoch = to.epoch;
        let from = from.state.executor();
        let to = to.state.owner();
        let cause = cause.as_str();
        tracing::debug!(
            shard = shard.0,
            epoch = epoch.get(),
            from = from.map(name),
            to = to.map(name),
            cause,
            revision,
            "ownership changed"
        );

        let change = changes.entry(cause).or_default();
        change.shards.add(*shard, epoch);
        change.from.extend(from);
        change.to.extend(to);
    }

    for (cause, Change { shards, from, to }) in changes {
        tracing::info!(
            shards = shards.count(),
            shard_ids = shards.ids(),
            epochs = shards.epochs(),
            from = names(&from),
            to = names(&to),
            cause,
            revision,
            "ownership changed"
        );
    }
}
