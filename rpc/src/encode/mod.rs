//! Converts the model's values to protobuf messages.
//!
//! Nothing is checked here. Apart from texts, the model's types cannot hold an invalid value, and the
//! receiver checks the texts.

mod agent;
mod cluster;
mod follow;
mod history;
mod lease;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod problem;
pub(crate) mod quota;
pub(crate) mod reachability;
pub(crate) mod routing;
mod status;
pub(crate) mod witness;

pub(crate) use agent::{
    answer, batched_call, batched_outcome, deletion, deletion_answer, inspection, invocation, shards_page, shards_query,
};
pub(crate) use cluster::{draining, explanation, routing_table, shard};
pub(crate) use follow::{followed, host_report, subscription};
pub(crate) use history::{history, history_query};
pub(crate) use lease::{crashes, deregistration, grant, managers, mark, push, push_answer, registration, renewal};
pub(crate) use status::status;

use crate::wire;
use leasehold_model::message::{Condition, Owner};
use leasehold_model::set::Holdings;
use leasehold_model::{ShardEpoch, ShardId};

/// Splits shards with their epochs into the two parallel lists that messages have.
fn pairs(pairs: impl ExactSizeIterator<Item = (ShardId, ShardEpoch)>) -> (Vec<u32>, Vec<u64>) {
    let mut shards = Vec::with_capacity(pairs.len());
    let mut epochs = Vec::with_capacity(pairs.len());
    for (shard, epoch) in pairs {
        shards.push(shard.0);
        epochs.push(epoch.get());
    }
    (shards, epochs)
}

fn holdings(holdings: &Holdings) -> (Vec<u32>, Vec<u64>) {
    pairs(holdings.iter())
}

/// The default condition, that of an idle and healthy executor, is left out of the message.
fn condition(condition: Condition) -> Option<wire::Condition> {
    let Condition { agents, running, oldest_running_ms, oplog_failing_ms, oplog_store } = condition;
    (condition != Condition::default()).then_some(wire::Condition {
        agents,
        running,
        oldest_running_ms,
        oplog_failing_ms,
        oplog_store,
    })
}

fn owner(owner: &Owner) -> wire::Owner {
    wire::Owner {
        executor_id: owner.executor.as_bytes().to_vec(),
        name: owner.name.as_str().to_owned(),
        address: owner.address.as_str().to_owned(),
    }
}
