//! Decodes an executor's report of whether it can serve, and the messages of `FollowShards`.

use super::{Decoded, Path, any_shard, at_most, executor_id, text};
use crate::bounds::MAX_LIST;
use crate::wire;
use leasehold_model::follow::Subscription;
use leasehold_model::host_report::{HostReport, MAX_REASON, ShardRefusal};
use leasehold_model::message::{LeaseKey, Push};
use leasehold_model::{InvalidValue, ShardEpoch, ShardId};
use std::collections::BTreeMap;

/// An absent report means that the executor is fit and refuses no shard.
pub(crate) fn host_report(wire: Option<wire::HostReport>) -> Decoded<HostReport> {
    let wire = wire.unwrap_or_default();
    let unfit = wire.unfit.map(|reason| text("report.unfit", reason, MAX_REASON)).transpose()?;

    at_most("report.refusals", wire.refusals.len(), MAX_LIST)?;
    let mut refusals = BTreeMap::new();
    for (at, wire) in wire.refusals.into_iter().enumerate() {
        let (shard, refusal) = refusal(wire).map_err(|invalid| invalid.within(&format!("report.refusals[{at}]")))?;
        if refusals.insert(shard, refusal).is_some() {
            return Err(InvalidValue::new("report.refusals", format!("shard {shard} twice"), "each shard once"));
        }
    }
    Ok(HostReport { number: wire.number, unfit, refusals })
}

fn refusal(wire: wire::ShardRefusal) -> Decoded<(ShardId, ShardRefusal)> {
    let epoch = ShardEpoch::owned(wire.epoch).called("epoch")?;
    Ok((any_shard(wire.shard)?, ShardRefusal { epoch, reason: text("reason", wire.reason, MAX_REASON)? }))
}

/// `FollowShards`.
pub(crate) fn subscription(wire: &wire::FollowShardsRequest) -> Decoded<Subscription> {
    Ok(Subscription { executor: executor_id(&wire.executor_id)?, lease_key: LeaseKey::from_slice(&wire.lease_key)? })
}

/// One item of the stream of `FollowShards`.
pub(crate) fn followed(wire: wire::FollowShardsResponse) -> Decoded<Push> {
    let wire::FollowShardsResponse { executor_id, key_hash, set } = wire;
    super::push(wire::AssignShardsRequest { executor_id, key_hash, set, renew_now: false })
}
