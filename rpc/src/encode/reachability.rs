//! Encodes a gateway's report of which executors it reaches, and the leader's answer.

use crate::wire;
use leasehold_model::ExecutorId;
use leasehold_model::reachability::{Cause, Fault, Finding, Report, ReportAnswer};

fn ids<'a>(ids: impl IntoIterator<Item = &'a ExecutorId>) -> Vec<Vec<u8>> {
    ids.into_iter().map(|id| id.as_bytes().to_vec()).collect()
}

fn fault((id, Fault { cause, why, fails_calls, fails_probes }): (ExecutorId, Fault)) -> wire::UnreachableHost {
    let cause = match cause {
        Cause::Unreachable => wire::UnreachableCause::Unspecified,
        Cause::Full => wire::UnreachableCause::Full,
        Cause::Hanging => wire::UnreachableCause::Hanging,
    };
    wire::UnreachableHost { executor_id: id.as_bytes().to_vec(), why, fails_calls, fails_probes, cause: cause.into() }
}

pub(crate) fn report(report: Report) -> wire::ReportReachabilityRequest {
    let found = |finding| ids(report.findings.iter().filter(|(_, it)| **it == finding).map(|(id, _)| id));
    let unreachable = report.unreachable.into_iter().map(fault);

    wire::ReportReachabilityRequest {
        cluster: report.cluster.into(),
        gateway_id: report.gateway.as_bytes().to_vec(),
        reaches_some: report.reaches_some,
        unreachable: unreachable.collect(),
        identified: found(Finding::Identified),
        answered: found(Finding::Answered),
        skipped: found(Finding::Skipped),
    }
}

pub(crate) fn answer(ReportAnswer { is_first, wanted, mistaken }: ReportAnswer) -> wire::ReportReachabilityResponse {
    wire::ReportReachabilityResponse { is_first, wanted: ids(&wanted), mistaken: ids(&mistaken) }
}
