//! Served means reachable (C3).

use super::deployment::Deployment;
use super::world::executor;
use leasehold_model::Revision;
use leasehold_model::leader::Note;
use leasehold_model::membership::MAX_GATEWAYS;
use leasehold_model::reachability::{Cause, Fault, Finding, Report};
use leasehold_model::report::Level;
use std::time::Duration;

/// Two hosts serve, and the gateway cannot reach the third.
fn with_unreachable_newcomer() -> Deployment {
    let mut s = Deployment::new(2, 1);
    s.gateways.insert(1, vec![3]);
    s.start(3);
    s
}

#[test]
fn c3_a_newcomer_gains_nothing_and_does_not_settle_until_a_probe_reaches_it() {
    let mut s = with_unreachable_newcomer();
    s.run(30);
    assert_eq!((s.owned(), s.settled.contains(&3)), (vec![6, 6, 0], false));
    assert!(s.w.epochs().iter().all(|epoch| epoch.get() <= 2), "no shard went there and back");
    assert!(s.troubles().starts_with("e3 is unreachable from a gateway (refused)"), "{}", s.troubles());
    s.gateways.insert(1, vec![]);
    s.run(1);
    assert_eq!((s.owned(), s.settled.contains(&3), &*s.troubles()), (vec![4, 4, 4], true, ""));
}

#[test]
fn c3_shards_without_an_owner_go_to_an_unprobed_newcomer_only_as_a_last_resort() {
    let mut s = Deployment::new(2, 1);
    s.gateways.clear();
    s.start(3);
    for (gone, owned) in [(1, vec![12, 0]), (2, vec![12])] {
        s.hosts.remove(&gone);
        s.w.deregister(gone);
        s.run(2);
        assert_eq!(s.owned(), owned);
    }
}

#[test]
fn c3_nothing_waits_once_the_last_probing_gateway_is_gone() {
    let mut s = with_unreachable_newcomer();
    s.gateways.clear();
    s.run(11);
    assert_eq!((s.owned(), s.settled.contains(&3), &*s.troubles()), (vec![4, 4, 4], true, ""));
    s.fail_over();
    s.start(4);
    assert_eq!(s.owned(), [3, 3, 3, 3]);
}

#[test]
fn c3_a_new_leader_waits_for_the_gateways_but_not_for_ever() {
    let mut s = with_unreachable_newcomer();
    s.gateways.clear();
    s.fail_over();
    s.run(9);
    assert_eq!((s.owned(), s.settled.contains(&3)), (vec![6, 6, 0], false));
    s.run(2);
    assert_eq!(s.owned(), [4, 4, 4]);
}

#[test]
fn c3_a_leader_that_stood_still_does_not_take_the_gateways_for_gone() {
    let mut s = with_unreachable_newcomer();
    s.w.now = s.w.now.plus(Duration::from_secs(25));
    s.w.pass_time(Duration::ZERO);
    s.run(5);
    assert!(!s.settled.contains(&3));
}

#[test]
fn c3_a_host_is_emptied_when_every_gateway_that_reaches_others_fails_it() {
    let mut s = Deployment::new(3, 2);
    s.gateways.insert(1, vec![3]);
    s.run(20);
    assert_eq!((s.owned(), s.summary().level), (vec![4, 4, 4], Level::InDoubt));
    assert_eq!(s.summary().sentence, "4 of 12 shards are in doubt: e3 is unreachable from a gateway.");
    assert_eq!(s.send(s.report(2, &[])).unwrap().wanted, [executor(3)]);
    // The second gateway is cut off, so it has no vote.
    s.gateways.insert(2, vec![1, 2, 3]);
    s.run(2);
    assert_eq!((s.owned(), s.w.noted(&Note::Unreachable(1))), (vec![6, 6, 0], 1));
    assert_eq!(
        s.w.core.failures().since(Revision(0))[0].executor,
        executor(3),
        "gateways end the calls that wait there"
    );
    assert_eq!(s.w.history.history().entries().next_back().unwrap().transfers[0].cause, "unfit: unreachable");
}

#[test]
fn c3_the_pause_doubles_with_each_relapse() {
    let mut s = Deployment::new(2, 1);
    for pause in [2, 4, 8] {
        s.gateways.insert(1, vec![2]);
        s.run(2);
        s.gateways.insert(1, vec![]);
        s.run(pause - 1);
        assert_eq!(s.owned(), [12, 0]);
        s.run(2);
        assert_eq!(s.owned(), [6, 6]);
    }
}

#[test]
fn c3_never_more_than_half_of_the_hosts_are_emptied() {
    let mut s = Deployment::new(4, 1);
    s.gateways.insert(1, vec![2, 3, 4, 5, 6]);
    [5, 6].into_iter().for_each(|n| s.start(n));
    s.run(30);
    assert_eq!(s.owned()[..4].iter().filter(|owned| **owned == 0).count(), 2, "{:?}", s.owned());
}

#[test]
fn c3_no_host_is_emptied_without_a_reachable_taker() {
    let mut s = Deployment::new(2, 1);
    s.w.drain("e1", true);
    s.run(2);
    s.gateways.clear();
    s.start(3);
    s.send(Report { findings: [].into(), ..s.report(1, &[2]) });
    s.run(3);
    assert_eq!(s.owned(), [0, 12, 0]);
}

#[test]
fn c3_a_gateway_that_reaches_nobody_moves_nothing_and_holds_back_no_newcomer() {
    let mut s = Deployment::new(2, 0);
    s.gateways.insert(1, vec![1, 2, 3]);
    s.run(1);
    s.start(3);
    assert_eq!((s.owned(), &*s.troubles()), (vec![4, 4, 4], ""));
    assert!(s.w.full_status().notes.concat().contains("no host answers the probes of a gateway"));
}

#[test]
fn c3_failed_calls_alone_are_shown_and_move_nothing() {
    let mut s = Deployment::new(2, 0);
    let unreachable = [(executor(2), Fault::new(Cause::Unreachable, "refused", true, false))].into();
    s.send(Report { unreachable, ..s.report(1, &[1, 2]) });
    s.run(5);
    assert_eq!((s.owned(), &*s.summary().may_restart()), (vec![6, 6], "no: e2 is unreachable from a gateway"));
    s.run(6);
    assert_eq!(s.troubles(), "");
}

#[test]
fn c3_a_newcomer_that_no_gateway_connects_to_does_not_wait() {
    let mut s = Deployment::new(2, 1);
    s.gateways.clear();
    s.start(3);
    s.send(Report { findings: [(executor(3), Finding::Skipped)].into(), ..s.report(1, &[]) });
    s.run(1);
    assert_eq!(s.owned(), [4, 4, 4]);
}

#[test]
fn f7_the_leader_tells_a_new_gateway_that_a_stranger_has_answered() {
    let mut s = Deployment::new(2, 1);
    let answer = s.send(Report { findings: [(executor(2), Finding::Answered)].into(), ..s.report(2, &[]) }).unwrap();
    assert_eq!((answer.is_first, answer.mistaken), (true, vec![executor(2)]));
}

#[test]
fn c3_reports_of_another_cluster_and_of_too_many_gateways_are_refused() {
    let mut s = Deployment::new(1, 0);
    assert_eq!(s.send(Report { cluster: "other".parse().unwrap(), ..s.report(1, &[]) }), None);
    let heard = (0..=MAX_GATEWAYS as u128).filter_map(|n| s.send(s.report(n, &[]))).count();
    assert_eq!((heard, s.send(s.report(0, &[])).is_some()), (MAX_GATEWAYS, true));
}
