//! The schedule at scale. `forward::tests::reachability` has the tests with hosts.

use super::MAX_PROBES;
use super::probes::Way;
use super::schedule::Schedule;
use crate::router::Host;
use leasehold_model::ExecutorId;
use leasehold_model::host_verdict::Outcome;
use leasehold_model::ids::GatewayId;
use leasehold_model::message::Owner;
use leasehold_model::reachability::{MAX_HOSTS, ReportAnswer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn c3_probes_and_reports_stay_bounded_with_ten_thousand_hosts_and_a_newcomer_comes_first() {
    let owner =
        |n| Owner { executor: ExecutorId::from_u128(n), name: "h".parse().unwrap(), address: "h:1".parse().unwrap() };
    let (owners, mut schedule) = (Vec::from_iter((0..10_000).map(owner)), Schedule::default());
    schedule.follow(owners.iter().map(|it| (it, Some(Way::Http))), |id| Arc::new(Host::new(id)));
    let report = |schedule: &Schedule| schedule.report("test".parse().unwrap(), GatewayId::from_u128(1));
    schedule.hear(&report(&schedule), &ReportAnswer { wanted: vec![owners[9999].executor], ..ReportAnswer::default() });
    let first = schedule.begin(MAX_PROBES);
    assert_eq!((first.len(), &first[0].owner), (MAX_PROBES, &owners[9999]));
    first
        .iter()
        .chain(&schedule.begin(usize::MAX))
        .for_each(|probe| schedule.note(probe, Outcome::Reached, String::new()));
    for told in (0..10_000).step_by(MAX_HOSTS).chain([10_000]) {
        let report = report(&schedule);
        assert_eq!(report.findings.len(), MAX_HOSTS.min(10_000 - told));
        schedule.hear(&report, &ReportAnswer::default());
    }
    for due in [0, 10_000, 10_000] {
        sleep(Duration::from_secs(199)).await;
        let probes = schedule.begin(usize::MAX);
        assert_eq!(probes.len(), due);
        probes.iter().for_each(|probe| schedule.note(probe, Outcome::Other, String::new()));
    }
    assert_eq!(report(&schedule).unreachable.len(), MAX_HOSTS);
}

#[tokio::test(start_paused = true)]
async fn c3_a_gateway_keeps_its_vote_until_the_last_host_that_it_reached_has_failed_for_five_seconds() {
    let owner =
        Owner { executor: ExecutorId::from_u128(1), name: "h".parse().unwrap(), address: "h:1".parse().unwrap() };
    let mut schedule = Schedule::default();
    schedule.follow([(&owner, Some(Way::Http))].into_iter(), |id| Arc::new(Host::new(id)));

    for (pause, passes, votes) in
        [(0, false, false), (1, true, true), (10, false, true), (4, false, true), (1, false, false)]
    {
        sleep(Duration::from_secs(pause)).await;
        let probe = schedule.begin(1).pop().unwrap();
        schedule.note(&probe, if passes { Outcome::Reached } else { Outcome::Slow }, String::new());
        assert_eq!(schedule.report("test".parse().unwrap(), GatewayId::from_u128(1)).reaches_some, votes);
    }
}
