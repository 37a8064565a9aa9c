//! Decodes the answer to `GetClusterStatus`.

use super::lease::{oplog_store, program};
use super::{Decoded, Path, at_most, condition, executor_id, membership, millis, zone};
use crate::bounds::MAX_LIST;
use crate::wire;
use leasehold_model::follower_mark::kind_of;
use leasehold_model::message::{ShardTotals, Weight};
use leasehold_model::report::{
    Level, ManagerRole, ManagerStatus, MemberState, MissingExecutor, ProgramStatus, StoreMember, Summary,
};
use leasehold_model::status::{ClusterStatus, ExecutorStatus};
use leasehold_model::{Address, ClusterName, ExecutorName, InvalidValue, ManagerId, Revision, ShardCount, Version};

pub(crate) fn status(wire: wire::GetClusterStatusResponse) -> Decoded<ClusterStatus> {
    Ok(ClusterStatus {
        troubles: list("troubles", wire.troubles, Ok)?,
        problems: list("problems", wire.problems, super::problem::status)?,
        executors: list("executors", wire.executors, executor)?,
        cluster: ClusterName::new(wire.cluster)?,
        manager: ManagerId::from_slice("manager_id", &wire.manager_id)?,
        revision: Revision::new(wire.revision)?,
        shard_count: ShardCount::new(wire.shard_count)?,
        totals: ShardTotals { owned: wire.owned, releasing: wire.releasing, unassigned: wire.unassigned },
        unassigned_because: wire.unassigned_because,
        set_aside: wire.set_aside,
        leading_ms: millis("leading_ms", wire.leading_ms)?,
        summary: wire.summary.map(summary),
        oplog_store: wire.oplog_store.as_ref().map(oplog_store).transpose()?,
        missing_executors: list("missing_executors", wire.missing_executors, missing)?,
        gateways: list("gateways", wire.gateways, membership::gateway_status)?,
        presence: list("presence", wire.presence, membership::presence)?,
        managers: list("managers", wire.managers, manager)?,
        store_members: list("store_members", wire.store_members, |wire| Ok(member(wire)))?,
        version: wire.version.map(Version::new).transpose()?,
        programs: list("programs", wire.programs, program_status)?,
        notes: list("notes", wire.notes, Ok)?,
        placement: wire.placement.map(super::placement::status).transpose().within("placement")?,
        only_taker: None,
    })
}

fn executor(wire: wire::ExecutorStatus) -> Decoded<ExecutorStatus> {
    let id = executor_id(&wire.executor_id)?;
    Ok(ExecutorStatus {
        id,
        kind: kind_of(id),
        objection: wire.objection,
        name: ExecutorName::new(wire.name)?,
        address: Address::new(wire.address)?,
        zone: zone(wire.zone)?,
        weight: Weight::new(wire.weight)?,
        owned: wire.owned,
        releasing: wire.releasing,
        loading: wire.loading,
        preparing: wire.preparing,
        load_per_min: wire.load_per_min,
        lease_remaining_ms: millis("lease_remaining_ms", wire.lease_remaining_ms)?,
        draining: wire.draining,
        superseded: wire.superseded,
        lagging_ms: wire.lagging_ms.map(|ms| millis("lagging_ms", ms)).transpose()?,
        condition: condition(wire.condition)?,
        registered_at_ms: wire.registered_at_ms,
    })
}

fn program_status(wire: wire::ProgramStatus) -> Decoded<ProgramStatus> {
    let executors = list("executors", wire.executors, ExecutorName::new)?;
    Ok(ProgramStatus { program: program(wire.program)?, executors })
}

/// Decodes each entry of a list of at most [`MAX_LIST`]. An error names the entry's index.
pub(super) fn list<W, T>(field: &str, list: Vec<W>, decode: fn(W) -> Decoded<T>) -> Decoded<Vec<T>> {
    at_most(field, list.len(), MAX_LIST)?;
    list.into_iter().enumerate().map(|(at, wire)| decode(wire).within(&format!("{field}[{at}]"))).collect()
}

fn missing(wire: wire::MissingExecutor) -> Decoded<MissingExecutor> {
    Ok(MissingExecutor {
        name: ExecutorName::new(wire.name)?,
        address: Address::new(wire.address)?,
        missing_ms: millis("missing_ms", wire.missing_ms)?,
    })
}

fn manager(wire: wire::ManagerStatus) -> Decoded<ManagerStatus> {
    let role = match wire.role() {
        wire::ManagerRole::Leader => ManagerRole::Leader,
        wire::ManagerRole::Standby => ManagerRole::Standby,
        wire::ManagerRole::Missing => ManagerRole::Missing,
        wire::ManagerRole::Unspecified => {
            return Err(InvalidValue::new("role", wire.role, "1 (leader), 2 (standby), 3 (missing)"));
        }
    };
    Ok(ManagerStatus { address: Address::new(wire.address)?, role })
}

fn member(wire: wire::StoreMember) -> StoreMember {
    let state = match wire.state() {
        wire::MemberState::Healthy => MemberState::Healthy,
        wire::MemberState::NoLeader => MemberState::NoLeader,
        wire::MemberState::Unavailable => MemberState::Unavailable,
        wire::MemberState::Unspecified => MemberState::Unchecked,
    };
    StoreMember { name: wire.name, endpoint: wire.endpoint, state }
}

fn summary(wire: wire::Summary) -> Summary {
    let level = match wire.level() {
        wire::ServiceLevel::Served => Level::Served,
        wire::ServiceLevel::Moving => Level::Moving,
        wire::ServiceLevel::InDoubt | wire::ServiceLevel::Unspecified => Level::InDoubt,
        wire::ServiceLevel::NotServed => Level::NotServed,
    };
    Summary { sentence: wire.sentence, level, restart_blocker: wire.restart_blocker }
}
