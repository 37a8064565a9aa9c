//! The optional parts of a registration and of a status.

use super::{Decoded, Path, at_most, membership, millis};
use crate::bounds::MAX_LIST;
use crate::wire;
use leasehold_model::extras::RegistrationExtras;
use leasehold_model::message::Registration;
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::program::Program;
use leasehold_model::report::{
    ClusterReport, Level, ManagerRole, ManagerStatus, MemberState, MissingExecutor, ProgramStatus, StoreMember, Summary,
};
use leasehold_model::{Address, ExecutorId, ExecutorName, InvalidValue, ServiceName, StoreMark, Version};
use std::mem::take;

/// `Register` with its optional parts.
pub(crate) fn registration_with(mut wire: wire::RegisterRequest) -> Decoded<(Registration, RegistrationExtras)> {
    let mut extras = RegistrationExtras::default();
    extras.oplog_store = wire.oplog_store.as_ref().map(oplog_store).transpose()?;
    extras.tunnel_hash = wire.tunnel_hash.as_deref().map(|hash| membership::hash("tunnel_hash", hash)).transpose()?;
    let previous = wire.previous_executor_id.as_deref();
    extras.previous_life = previous.map(|id| ExecutorId::from_slice("previous_executor_id", id)).transpose()?;
    extras.report = super::host_report(wire.report.take())?;
    extras.program = program(wire.program.take())?;
    Ok((super::registration(wire)?, extras))
}

/// What a host runs.
pub(crate) fn program(wire: Option<wire::Program>) -> Decoded<Program> {
    let wire::Program { service, version } = wire.unwrap_or_default();
    let service = service.map(ServiceName::new).transpose().within("program")?;
    Ok(Program::new(service, version.map(Version::new).transpose().within("program")?))
}

fn program_status(wire: wire::ProgramStatus) -> Decoded<ProgramStatus> {
    Ok(ProgramStatus::new(program(wire.program)?, list("executors", wire.executors, ExecutorName::new)?))
}

fn oplog_store(wire: &wire::OplogStore) -> Decoded<OplogStoreRef> {
    Ok(OplogStoreRef::new(StoreMark::from_slice("oplog_store.mark", &wire.mark)?, &wire.location))
}

/// The answer to `GetClusterStatus` with details.
pub(crate) fn report(mut wire: wire::GetClusterStatusResponse) -> Decoded<ClusterReport> {
    let store = wire.oplog_store.as_ref().map(oplog_store).transpose()?;
    let missing = list("missing_executors", take(&mut wire.missing_executors), missing)?;
    let gateways = list("gateways", take(&mut wire.gateways), membership::gateway_status)?;
    let presence = list("presence", take(&mut wire.presence), membership::presence)?;
    let managers = list("managers", take(&mut wire.managers), manager)?;
    let members = list("store_members", take(&mut wire.store_members), |wire| Ok(member(wire)))?;
    let summary = wire.summary.take().map(summary);
    let version = wire.version.take().map(Version::new).transpose()?;
    let programs = list("programs", take(&mut wire.programs), program_status)?;
    let notes = list("notes", take(&mut wire.notes), Ok)?;
    let mut report = ClusterReport::from(super::status(wire)?);
    report.summary = summary;
    report.oplog_store = store;
    report.missing_executors = missing;
    report.gateways = gateways;
    report.presence = presence;
    report.managers = managers;
    report.store_members = members;
    report.version = version;
    report.programs = programs;
    report.notes = notes;
    Ok(report)
}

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
