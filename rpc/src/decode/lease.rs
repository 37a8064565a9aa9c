//! Decodes the messages about leases: registrations, renewals, grants, pushes and deregistrations.

use super::{
    Decoded, Path, bytes32, committed, condition, executor_id, holdings, host_report, membership, pairs, placement,
    quota, required, text, witness, zone,
};
use crate::bounds::MAX_HASH_SCHEME;
use crate::wire;
use leasehold_model::follower_mark::kind_of;
use leasehold_model::message::{LeaseKey, Push, PushAnswer, Weight};
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::program::Program;
use leasehold_model::protocol::{Deregistration, Ending, Grant, Registration, Renewal};
use leasehold_model::{
    Address, Claim, ClusterName, ExecutorId, ExecutorName, GrantSeq, InvalidValue, LeaseKeyHash, ManagerId, Revision,
    ServiceName, ShardCount, ShardSet, StoreMark, Ttl, Version,
};
use std::time::Duration;

fn set(wire: &wire::ShardSet) -> Decoded<ShardSet> {
    let manager = ManagerId::from_slice("manager_id", &wire.manager_id)?;
    let revision = committed(wire.revision)?;
    let shard_count = ShardCount::new(wire.shard_count)?;
    let shards = holdings(&wire.shards, &wire.epochs, shard_count.get())?;
    Ok(ShardSet { manager, revision, shard_count, shards })
}

fn claim(wire: &wire::Claim) -> Decoded<Claim> {
    let manager = ManagerId::from_slice("manager_id", &wire.manager_id)?;
    let applied = Revision::new(wire.applied_revision).called("applied_revision")?;
    Ok(Claim { manager, applied, shards: holdings(&wire.shards, &wire.epochs, ShardCount::MAX)? })
}

/// The length of a lease. Zero, a negative value and more than 24 h are errors.
fn ttl(ms: i64) -> Decoded<Ttl> {
    match u64::try_from(ms) {
        Ok(ms) => Ttl::from_ms(ms),
        Err(_) => Err(InvalidValue::new("ttl_ms", ms, "1 to 86400000 (24 h)")),
    }
}

fn seq(seq: u64) -> Decoded<GrantSeq> {
    match GrantSeq::new(seq).called("seq")? {
        GrantSeq(0) => Err(InvalidValue::new("seq", 0, "1 to 9223372036854775807")),
        seq => Ok(seq),
    }
}

/// The answer to a registration or a renewal.
pub(crate) fn grant(wire: Option<wire::Grant>) -> Decoded<Grant> {
    grant_fields(required("grant", wire)?).within("grant")
}

fn grant_fields(wire: wire::Grant) -> Decoded<Grant> {
    let set = set(&required("set", wire.set)?).within("set")?;
    let quotas = wire.quotas.map(quota::grant).transpose().within("quotas")?;
    let advice = wire.advice.map(placement::advice).transpose().within("advice")?;
    let ttl = ttl(wire.ttl_ms)?;
    let witnessing = witness::witnessing(wire.witnessing, ttl).within("witnessing")?;
    let timeline = witness::optional_timeline(wire.timeline)?;
    let seq = seq(wire.seq)?;
    let renew_after = match wire.renew_after_ms {
        0 => None,
        ms => Some(Duration::from_millis(ms.into())),
    };

    let wire::Grant { retries, keep_only, .. } = wire;
    Ok(Grant { set, ttl, renew_after, seq, quotas, advice, retries, witnessing, keep_only, timeline })
}

/// `Register`.
pub(crate) fn registration(wire: wire::RegisterRequest) -> Decoded<Registration> {
    let executor = executor_id(&wire.executor_id)?;
    let previous = wire.previous_executor_id.as_deref();

    Ok(Registration {
        cluster: ClusterName::new(wire.cluster)?,
        shard_count: wire.shard_count.map(ShardCount::new).transpose()?,
        hash_scheme: text("hash_scheme", wire.hash_scheme, MAX_HASH_SCHEME)?,
        executor,
        name: ExecutorName::new(wire.name)?,
        address: Address::new(wire.address)?,
        asks_witnesses: wire.asks_witnesses,
        timeline: witness::optional_timeline(wire.timeline)?,
        zone: zone(wire.zone)?,
        weight: Weight::new(wire.weight)?,
        lease_key: LeaseKey::from_slice(&wire.lease_key)?,
        kind: kind_of(executor),
        oplog_store: wire.oplog_store.as_ref().map(oplog_store).transpose()?,
        previous_life: previous.map(|id| ExecutorId::from_slice("previous_executor_id", id)).transpose()?,
        report: host_report(wire.report)?,
        program: program(wire.program)?,
        progress: wire.progress.map(|it| placement::progress(it, 0)).transpose().within("progress")?,
        tunnel_hash: wire.tunnel_hash.as_deref().map(|hash| membership::hash("tunnel_hash", hash)).transpose()?,
    })
}

/// The service and version that an executor runs.
pub(super) fn program(wire: Option<wire::Program>) -> Decoded<Program> {
    let wire::Program { service, version, partitions } = wire.unwrap_or_default();
    let service = service.map(ServiceName::new).transpose().within("program")?;
    let mut program = Program::new(service, version.map(Version::new).transpose().within("program")?);
    program.partitions = std::num::NonZeroU32::new(partitions);
    Ok(program)
}

pub(super) fn oplog_store(wire: &wire::OplogStore) -> Decoded<OplogStoreRef> {
    Ok(OplogStoreRef::new(StoreMark::from_slice("oplog_store.mark", &wire.mark)?, &wire.location))
}

/// `RenewShardLease`: the hot path.
pub(crate) fn renewal(wire: wire::RenewShardLeaseRequest) -> Decoded<Renewal> {
    let executor = executor_id(&wire.executor_id)?;
    let lease_key = LeaseKey::from_slice(&wire.lease_key)?;
    let claim = claim(&required("claim", wire.claim)?).within("claim")?;
    let heard = GrantSeq::new(wire.heard_grant)?;
    let epoch_floors = pairs(&wire.floor_shards, &wire.floor_epochs, ShardCount::MAX).within("epoch_floors")?;
    let progress =
        wire.progress.map(|it| placement::progress(it, claim.shards.len())).transpose().within("progress")?;

    Ok(Renewal {
        progress,
        executor,
        lease_key,
        claim,
        heard,
        epoch_floors,
        asks_witnesses: wire.asks_witnesses,
        timeline: witness::optional_timeline(wire.timeline)?,
        condition: condition(wire.condition)?,
        problems: super::problem::problems(wire.problems).within("problems")?,
        report: host_report(wire.report)?,
        program: program(wire.program)?,
        quotas: wire.quotas.map(quota::report).transpose()?,
    })
}

/// `Deregister`.
pub(crate) fn deregistration(wire: wire::DeregisterRequest) -> Decoded<Deregistration> {
    let executor = executor_id(&wire.executor_id)?;
    let has_crashed = required("crashed", wire.crashed)?;
    let quotas = wire.quotas.map(quota::report).transpose()?;
    let interrupted = wire.interrupted.map(|it| placement::shards("interrupted", it.shards)).transpose()?;
    let ending = if has_crashed { Ending::Crash { interrupted } } else { Ending::Stop };
    Ok(Deregistration { executor, lease_key: LeaseKey::from_slice(&wire.lease_key)?, quotas, ending })
}

/// `AssignShards`.
pub(crate) fn push(wire: wire::AssignShardsRequest) -> Decoded<Push> {
    let executor = executor_id(&wire.executor_id)?;
    let key_hash = LeaseKeyHash(bytes32("key_hash", &wire.key_hash)?);
    Ok(Push { executor, key_hash, set: set(&required("set", wire.set)?).within("set")? })
}

/// The answer to `AssignShards`.
pub(crate) fn push_answer(wire: &wire::AssignShardsResponse) -> Decoded<PushAnswer> {
    let claim = wire.claim.as_ref().map(|wire| claim(wire).within("claim")).transpose()?;
    Ok(PushAnswer { applied: wire.applied, claim })
}

/// The answer to `ListManagers`.
pub(crate) fn managers(wire: wire::ListManagersResponse) -> Decoded<Vec<Address>> {
    wire.addresses.into_iter().map(|address| Address::new(address).called("addresses")).collect()
}

/// The mark in `field` of `AgreeOnDatabase` or of its answer.
pub(crate) fn mark(field: &str, wire: Option<&[u8]>) -> Decoded<Option<StoreMark>> {
    wire.map(|bytes| StoreMark::from_slice(field, bytes)).transpose()
}

/// The answer to `ListCrashes`.
pub(crate) fn crashes(wire: wire::ListCrashesResponse) -> Decoded<Vec<ExecutorId>> {
    wire.executor_ids.into_iter().map(|id| ExecutorId::from_slice("executor_ids", &id)).collect()
}
