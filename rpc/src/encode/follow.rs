//! Encodes an executor's report of whether it can serve, and the messages of `FollowShards`.

use crate::wire;
use leasehold_model::follow::Subscription;
use leasehold_model::host_report::HostReport;
use leasehold_model::message::Push;

/// `None` for an executor that has never had anything to report.
pub(crate) fn host_report(report: HostReport) -> Option<wire::HostReport> {
    if report == HostReport::default() {
        return None;
    }
    let refusals = report.refusals.into_iter().map(|(shard, refusal)| wire::ShardRefusal {
        shard: shard.0,
        epoch: refusal.epoch.get(),
        reason: refusal.reason,
    });
    Some(wire::HostReport { number: report.number, unfit: report.unfit, refusals: refusals.collect() })
}

/// `FollowShards`.
pub(crate) fn subscription(Subscription { executor, lease_key }: &Subscription) -> wire::FollowShardsRequest {
    wire::FollowShardsRequest { executor_id: executor.as_bytes().to_vec(), lease_key: lease_key.0.to_vec() }
}

/// One item of the stream of `FollowShards`.
pub(crate) fn followed(push: &Push) -> wire::FollowShardsResponse {
    let wire::AssignShardsRequest { executor_id, key_hash, set, .. } = super::push(push);
    wire::FollowShardsResponse { executor_id, key_hash, set }
}
