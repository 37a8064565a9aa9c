//! Encodes the messages of `GetHistory`.

use crate::wire;
use leasehold_model::history::{Entry, Query, Run, Transfer};

pub(crate) fn history_query(Query { after, shard, executor, since_ms }: Query) -> wire::GetHistoryRequest {
    let shard = shard.map(|shard| shard.0);
    let executor = executor.map(String::from);
    wire::GetHistoryRequest { after_revision: after.0, shard, executor, since_ms }
}

pub(crate) fn history(entries: Vec<Entry>) -> wire::GetHistoryResponse {
    let entry = |entry: Entry| wire::HistoryEntry {
        revision: entry.revision.0,
        at_ms: entry.at_ms,
        transfers: entry.transfers.into_iter().map(transfer).collect(),
        left: entry.left.into_iter().map(String::from).collect(),
    };
    wire::GetHistoryResponse { entries: entries.into_iter().map(entry).collect() }
}

fn transfer(transfer: Transfer) -> wire::Transfer {
    let Transfer { count, shards, from, to, cause, asked_by, since_ms, not_served_ms } = transfer;
    let shards = shards.into_iter().map(|Run(first, last, epoch)| wire::ShardRun { first, last, epoch }).collect();
    let last_owner = from.map(String::from);
    let new_owner = to.map(String::from);
    wire::Transfer { count, shards, last_owner, new_owner, cause, asked_by, since_ms, not_served_ms }
}
