//! Encodes the messages about leases: registrations, renewals, grants, pushes and deregistrations.

use super::{condition, holdings, host_report, pairs, placement, quota, witness};
use crate::wire;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::message::{Push, PushAnswer};
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::program::Program;
use leasehold_model::protocol::{Deregistration, Ending, Grant, Registration, Renewal};
use leasehold_model::{Address, Claim, ExecutorId, ShardSet, StoreMark};

fn set(set: &ShardSet) -> wire::ShardSet {
    let (shards, epochs) = holdings(&set.shards);
    wire::ShardSet {
        manager_id: set.manager.as_bytes().to_vec(),
        revision: set.revision.0,
        shard_count: set.shard_count.get(),
        shards,
        epochs,
    }
}

fn claim(claim: &Claim) -> wire::Claim {
    let (shards, epochs) = holdings(&claim.shards);
    wire::Claim { manager_id: claim.manager.as_bytes().to_vec(), applied_revision: claim.applied.0, shards, epochs }
}

/// The answer to a registration or a renewal.
pub(crate) fn grant(grant: &Grant) -> Option<wire::Grant> {
    let ttl_ms = i64::try_from(grant.ttl.as_ms()).expect("a ttl is at most 24 h");
    Some(wire::Grant {
        set: Some(set(&grant.set)),
        ttl_ms,
        renew_after_ms: u32::try_from(grant.renew_after.unwrap_or_default().as_millis()).unwrap_or(u32::MAX),
        seq: grant.seq.0,
        advice: grant.advice.as_ref().map(placement::advice),
        retries: grant.retries.clone(),
        quotas: grant.quotas.as_ref().map(quota::grant),
        witnessing: Some(witness::witnessing(&grant.witnessing)),
        keep_only: grant.keep_only,
        timeline: grant.timeline.map(witness::timeline),
    })
}

/// `Register`.
pub(crate) fn registration(registration: Registration) -> wire::RegisterRequest {
    wire::RegisterRequest {
        cluster: registration.cluster.into(),
        shard_count: registration.shard_count.map(|count| count.get()),
        asks_witnesses: registration.asks_witnesses,
        timeline: registration.timeline.map(witness::timeline),
        hash_scheme: registration.hash_scheme,
        executor_id: registration.executor.as_bytes().to_vec(),
        name: registration.name.into(),
        address: registration.address.into(),
        zone: registration.zone,
        follower: Some(registration.kind == ExecutorKind::Follower),
        weight: registration.weight.get(),
        lease_key: registration.lease_key.0.to_vec(),
        oplog_store: registration.oplog_store.as_ref().map(oplog_store),
        tunnel_hash: registration.tunnel_hash.map(|hash| hash.0.to_vec()),
        previous_executor_id: registration.previous_life.map(|id| id.as_bytes().to_vec()),
        report: host_report(registration.report),
        program: program(registration.program),
        progress: registration.progress.map(placement::progress),
    }
}

/// The service and version that an executor runs. `None` if nothing is known of them.
pub(super) fn program(program: Program) -> Option<wire::Program> {
    if program == Program::default() {
        return None;
    }
    Some(wire::Program {
        service: program.service.map(Into::into),
        version: program.version.map(Into::into),
        partitions: program.partitions.map_or(0, Into::into),
    })
}

pub(super) fn oplog_store(store: &OplogStoreRef) -> wire::OplogStore {
    wire::OplogStore { mark: store.mark().as_bytes().to_vec(), location: store.location().to_owned() }
}

/// `RenewShardLease`: the hot path.
pub(crate) fn renewal(renewal: Renewal) -> wire::RenewShardLeaseRequest {
    let (floor_shards, floor_epochs) = pairs(renewal.epoch_floors.iter().copied());
    wire::RenewShardLeaseRequest {
        executor_id: renewal.executor.as_bytes().to_vec(),
        lease_key: renewal.lease_key.0.to_vec(),
        claim: Some(claim(&renewal.claim)),
        heard_grant: renewal.heard.0,
        condition: condition(renewal.condition),
        asks_witnesses: renewal.asks_witnesses,
        timeline: renewal.timeline.map(witness::timeline),
        floor_shards,
        floor_epochs,
        report: host_report(renewal.report),
        problems: super::problem::problems(renewal.problems),
        program: program(renewal.program),
        progress: renewal.progress.map(placement::progress),
        quotas: renewal.quotas.as_ref().map(quota::report),
    }
}

/// `Deregister`.
pub(crate) fn deregistration(deregistration: &Deregistration) -> wire::DeregisterRequest {
    wire::DeregisterRequest {
        executor_id: deregistration.executor.as_bytes().to_vec(),
        lease_key: deregistration.lease_key.0.to_vec(),
        quotas: deregistration.quotas.as_ref().map(quota::report),
        crashed: Some(deregistration.ending != Ending::Stop),
        interrupted: match &deregistration.ending {
            Ending::Crash { interrupted } => interrupted.as_ref().map(placement::shards),
            Ending::Stop => None,
        },
    }
}

/// `AssignShards`.
pub(crate) fn push(push: &Push) -> wire::AssignShardsRequest {
    wire::AssignShardsRequest {
        executor_id: push.executor.as_bytes().to_vec(),
        key_hash: push.key_hash.0.to_vec(),
        set: Some(set(&push.set)),
        renew_now: false,
    }
}

/// The answer to `AssignShards`.
pub(crate) fn push_answer(answer: &PushAnswer) -> wire::AssignShardsResponse {
    wire::AssignShardsResponse { applied: answer.applied, claim: answer.claim.as_ref().map(claim) }
}

/// The answer to `ListManagers`.
pub(crate) fn managers(addresses: Vec<Address>) -> wire::ListManagersResponse {
    wire::ListManagersResponse { addresses: addresses.into_iter().map(Into::into).collect() }
}

/// The mark in `AgreeOnDatabase` or in its answer.
pub(crate) fn mark(mark: Option<StoreMark>) -> Option<Vec<u8>> {
    mark.map(|mark| mark.as_bytes().to_vec())
}

/// The answer to `ListCrashes`.
pub(crate) fn crashes(executors: Vec<ExecutorId>) -> wire::ListCrashesResponse {
    wire::ListCrashesResponse { executor_ids: executors.into_iter().map(|id| id.as_bytes().to_vec()).collect() }
}
