//! Encodes the answer to `GetClusterStatus`.

use super::condition;
use super::lease::{oplog_store, program};
use crate::wire;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::report::{
    Level, ManagerRole, ManagerStatus, MemberState, MissingExecutor, ProgramStatus, StoreMember, Summary,
};
use leasehold_model::status::{ClusterStatus, ExecutorStatus};

pub(crate) fn status(status: ClusterStatus) -> wire::GetClusterStatusResponse {
    wire::GetClusterStatusResponse {
        cluster: status.cluster.into(),
        manager_id: status.manager.as_bytes().to_vec(),
        revision: status.revision.0,
        shard_count: status.shard_count.get(),
        owned: status.totals.owned,
        releasing: status.totals.releasing,
        unassigned: status.totals.unassigned,
        set_aside: status.set_aside,
        unassigned_because: status.unassigned_because,
        troubles: status.troubles,
        problems: status.problems.into_iter().map(super::problem::status).collect(),
        executors: status.executors.into_iter().map(executor).collect(),
        leading_ms: status.leading_ms,
        oplog_store: status.oplog_store.as_ref().map(oplog_store),
        missing_executors: status.missing_executors.into_iter().map(missing).collect(),
        gateways: status.gateways.into_iter().map(super::membership::gateway_status).collect(),
        presence: status.presence.into_iter().map(super::membership::presence).collect(),
        managers: status.managers.into_iter().map(manager).collect(),
        store_members: status.store_members.into_iter().map(member).collect(),
        summary: status.summary.map(summary),
        version: status.version.map(Into::into),
        programs: status.programs.into_iter().map(program_status).collect(),
        notes: status.notes,
        placement: status.placement.map(super::placement::status),
    }
}

fn executor(executor: ExecutorStatus) -> wire::ExecutorStatus {
    wire::ExecutorStatus {
        executor_id: executor.id.as_bytes().to_vec(),
        name: executor.name.into(),
        address: executor.address.into(),
        follower: Some(executor.kind == ExecutorKind::Follower),
        objection: executor.objection,
        zone: executor.zone,
        weight: executor.weight.get(),
        owned: executor.owned,
        releasing: executor.releasing,
        loading: executor.loading,
        preparing: executor.preparing,
        load_per_min: executor.load_per_min,
        lease_remaining_ms: executor.lease_remaining_ms,
        draining: executor.draining,
        superseded: executor.superseded,
        lagging_ms: executor.lagging_ms,
        condition: condition(executor.condition),
        registered_at_ms: executor.registered_at_ms,
    }
}

fn program_status(status: ProgramStatus) -> wire::ProgramStatus {
    wire::ProgramStatus {
        program: program(status.program),
        executors: status.executors.into_iter().map(Into::into).collect(),
    }
}

fn missing(MissingExecutor { name, address, missing_ms }: MissingExecutor) -> wire::MissingExecutor {
    wire::MissingExecutor { name: name.into(), address: address.into(), missing_ms }
}

fn manager(manager: ManagerStatus) -> wire::ManagerStatus {
    let role = match manager.role {
        ManagerRole::Leader => wire::ManagerRole::Leader,
        ManagerRole::Standby => wire::ManagerRole::Standby,
        ManagerRole::Missing => wire::ManagerRole::Missing,
    };
    wire::ManagerStatus { address: manager.address.into(), role: role.into() }
}

fn member(member: StoreMember) -> wire::StoreMember {
    let state = match member.state {
        MemberState::Healthy => wire::MemberState::Healthy,
        MemberState::NoLeader => wire::MemberState::NoLeader,
        MemberState::Unavailable => wire::MemberState::Unavailable,
        MemberState::Unchecked => wire::MemberState::Unspecified,
    };
    wire::StoreMember { name: member.name, endpoint: member.endpoint, state: state.into() }
}

fn summary(Summary { sentence, level, restart_blocker }: Summary) -> wire::Summary {
    let level = match level {
        Level::Served => wire::ServiceLevel::Served,
        Level::Moving => wire::ServiceLevel::Moving,
        Level::InDoubt => wire::ServiceLevel::InDoubt,
        Level::NotServed => wire::ServiceLevel::NotServed,
    };
    wire::Summary { sentence, level: level.into(), restart_blocker }
}
