//! Decodes the messages of `GetHistory`.

use super::status::list;
use super::{Decoded, Path, any_shard, committed};
use crate::wire;
use leasehold_model::history::{Entry, Query, Run, Transfer};
use leasehold_model::{ExecutorName, Revision};

fn name(field: &str, name: Option<String>) -> Decoded<Option<ExecutorName>> {
    name.map(ExecutorName::new).transpose().called(field)
}

pub(crate) fn history_query(wire: wire::GetHistoryRequest) -> Decoded<Query> {
    Ok(Query {
        after: Revision::new(wire.after_revision).called("after_revision")?,
        shard: wire.shard.map(any_shard).transpose()?,
        executor: name("executor", wire.executor)?,
        since_ms: wire.since_ms,
    })
}

pub(crate) fn history(wire: wire::GetHistoryResponse) -> Decoded<Vec<Entry>> {
    list("entries", wire.entries, |wire| {
        Ok(Entry {
            revision: committed(wire.revision)?,
            at_ms: wire.at_ms,
            transfers: list("transfers", wire.transfers, transfer)?,
            left: list("left", wire.left, ExecutorName::new)?,
        })
    })
}

fn transfer(wire: wire::Transfer) -> Decoded<Transfer> {
    let wire::Transfer { count, shards, last_owner, new_owner, cause, asked_by, since_ms, not_served_ms } = wire;
    let shards = list("shards", shards, |run| Ok(Run(any_shard(run.first)?.0, any_shard(run.last)?.0, run.epoch)))?;
    let from = name("last_owner", last_owner)?;
    let to = name("new_owner", new_owner)?;
    Ok(Transfer { count, shards, from, to, cause, asked_by, since_ms, not_served_ms })
}
