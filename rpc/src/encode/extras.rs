//! The optional parts of a registration and of a status.

use crate::wire;
use leasehold_model::extras::RegistrationExtras;
use leasehold_model::message::Registration;
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::program::Program;
use leasehold_model::report::{
    ClusterReport, Level, ManagerRole, ManagerStatus, MemberState, MissingExecutor, ProgramStatus, StoreMember, Summary,
};

/// `Register` with its optional parts.
pub(crate) fn registration_with(registration: Registration, extras: &RegistrationExtras) -> wire::RegisterRequest {
    wire::RegisterRequest {
        oplog_store: extras.oplog_store.as_ref().map(oplog_store),
        tunnel_hash: extras.tunnel_hash.map(|hash| hash.0.to_vec()),
        previous_executor_id: extras.previous_life.map(|id| id.as_bytes().to_vec()),
        report: super::host_report(extras.report.clone()),
        program: program(extras.program.clone()),
        ..super::registration(registration)
    }
}

/// Absent if nothing is known.
pub(crate) fn program(program: Program) -> Option<wire::Program> {
    (program != Program::default())
        .then(|| wire::Program { service: program.service.map(Into::into), version: program.version.map(Into::into) })
}

fn program_status(status: ProgramStatus) -> wire::ProgramStatus {
    wire::ProgramStatus {
        program: program(status.program),
        executors: status.executors.into_iter().map(Into::into).collect(),
    }
}

fn oplog_store(store: &OplogStoreRef) -> wire::OplogStore {
    wire::OplogStore { mark: store.mark().as_bytes().to_vec(), location: store.location().to_owned() }
}

/// The answer to `GetClusterStatus` with details.
pub(crate) fn report(report: ClusterReport) -> wire::GetClusterStatusResponse {
    wire::GetClusterStatusResponse {
        oplog_store: report.oplog_store.as_ref().map(oplog_store),
        missing_executors: report.missing_executors.into_iter().map(missing).collect(),
        gateways: report.gateways.into_iter().map(super::membership::gateway_status).collect(),
        presence: report.presence.into_iter().map(super::membership::presence).collect(),
        managers: report.managers.into_iter().map(manager).collect(),
        store_members: report.store_members.into_iter().map(member).collect(),
        summary: report.summary.map(summary),
        version: report.version.map(Into::into),
        programs: report.programs.into_iter().map(program_status).collect(),
        notes: report.notes,
        ..super::status(report.status)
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
