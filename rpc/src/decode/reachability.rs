//! Decodes a gateway's report of which executors it reaches, and the leader's answer.

use super::membership::gateway_id;
use super::status::list;
use super::{Decoded, at_most, executor_id, text};
use crate::wire;
use leasehold_model::host_report::MAX_REASON;
use leasehold_model::reachability::{Cause, Fault, Finding, MAX_HOSTS, Report, ReportAnswer};
use leasehold_model::{ClusterName, ExecutorId};
use std::collections::BTreeMap;
use std::net::IpAddr;

fn ids(field: &str, ids: Vec<Vec<u8>>) -> Decoded<Vec<ExecutorId>> {
    at_most(field, ids.len(), MAX_HOSTS)?;
    list(field, ids, |id| executor_id(&id))
}

fn fault(wire: wire::UnreachableHost) -> Decoded<(ExecutorId, Fault)> {
    let cause = match wire.cause() {
        wire::UnreachableCause::Unspecified => Cause::Unreachable,
        wire::UnreachableCause::Full => Cause::Full,
        wire::UnreachableCause::Hanging => Cause::Hanging,
    };
    let wire::UnreachableHost { executor_id: id, why, fails_calls, fails_probes, .. } = wire;
    Ok((executor_id(&id)?, Fault { cause, why: text("why", why, MAX_REASON)?, fails_calls, fails_probes }))
}

pub(crate) fn report(wire: wire::ReportReachabilityRequest, from: Option<IpAddr>) -> Decoded<Report> {
    at_most("unreachable", wire.unreachable.len(), MAX_HOSTS)?;

    let mut findings = BTreeMap::new();
    for (field, hosts, finding) in [
        ("identified", wire.identified, Finding::Identified),
        ("answered", wire.answered, Finding::Answered),
        ("skipped", wire.skipped, Finding::Skipped),
    ] {
        findings.extend(ids(field, hosts)?.into_iter().map(|id| (id, finding)));
    }

    Ok(Report {
        cluster: ClusterName::new(wire.cluster)?,
        gateway: gateway_id(&wire.gateway_id)?,
        from,
        reaches_some: wire.reaches_some,
        unreachable: list("unreachable", wire.unreachable, fault)?.into_iter().collect(),
        findings,
    })
}

pub(crate) fn answer(wire: wire::ReportReachabilityResponse) -> Decoded<ReportAnswer> {
    let wanted = ids("wanted", wire.wanted)?;
    let mistaken = ids("mistaken", wire.mistaken)?;
    Ok(ReportAnswer { is_first: wire.is_first, wanted, mistaken })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::reachability as encode;
    use leasehold_model::ids::GatewayId;

    #[test]
    fn a_reachability_report_crosses_the_wire_and_a_bad_one_is_refused_by_field() {
        let id = ExecutorId::from_u128;
        let sent = Report {
            cluster: "test".parse().unwrap(),
            gateway: GatewayId::from_u128(1),
            from: None,
            reaches_some: true,
            unreachable: [(id(1), Fault::new(Cause::Hanging, &"refused\n".repeat(100), false, true))].into(),
            findings: [(id(2), Finding::Identified), (id(3), Finding::Answered), (id(4), Finding::Skipped)].into(),
        };
        assert_eq!(report(encode::report(sent.clone()), None).unwrap(), sent);
        let told = ReportAnswer { is_first: true, wanted: vec![id(1)], mistaken: vec![id(3)] };
        assert_eq!(answer(encode::answer(told.clone())).unwrap(), told);
        let refuses = |field: &str, spoil: fn(&mut wire::ReportReachabilityRequest)| {
            let mut wire = encode::report(sent.clone());
            spoil(&mut wire);
            let error = report(wire, None).unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
        };
        refuses("gateway_id", |it| it.gateway_id.clear());
        refuses("why", |it| it.unreachable[0].why.push('\n'));
        refuses("answered", |it| it.answered[0].push(0));
        refuses("skipped", |it| it.skipped = vec![vec![1; 16]; MAX_HOSTS + 1]);
    }
}
